"""The states in which a supervisor reports the processes of its nodes."""

from enum import Enum


class ChildState(Enum):
    """The state of a node's process, as shown by `kvorum status`."""

    STOPPED = "stopped"  # stays down until it is started explicitly
    KILLED = "killed"  # stopped with SIGKILL; also stays down until it is started
    RUNNING = "running"
    PARTITIONED = "partitioned"  # running, but dropping all traffic to and from its peers
    PAUSED = "paused"
    STOPPING = "stopping"
    WAITING = "waiting"  # crashed, and will be restarted after a delay
    REFUSED = "refused"  # exited with REFUSED_CODE, and is not restarted automatically


SERVING_STATES = {ChildState.RUNNING, ChildState.PARTITIONED}
"""States in which a node should respond to clients."""
