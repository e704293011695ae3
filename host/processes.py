"""The states in which a supervisor reports its nodes' processes, and waiting for a process."""

import time
from collections.abc import Callable
from enum import Enum

POLL_INTERVAL_S = 0.02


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


def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Poll a condition, such as the release of a lock. Return False if it stays false."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True
