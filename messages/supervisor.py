"""What a supervisor reports about its nodes' processes."""

from collections.abc import Mapping
from dataclasses import dataclass, field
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


@dataclass(frozen=True, kw_only=True)
class ProcessReport:
    """A supervisor's report on one node's process.

    The fields' names are sent as JSON, also to commands and nodes of other versions.
    """

    state: ChildState
    since_ms: int = 0  # the Unix time at which `state` began
    pid: int | None
    reason: str  # why the process last exited unexpectedly
    responds: bool = False  # to the supervisor's status requests
    waiting_reason: str = ""  # why the node cannot form or join the cluster yet
    is_starting_or_stopping: bool = False


Processes = Mapping[str, ProcessReport]
"""The supervisor's report on each of its processes, by node name."""


@dataclass(frozen=True)
class SupervisorResponse:
    """Either why a supervisor refused a request, or its processes after the request."""

    error: str = ""
    nodes: Processes = field(default_factory=dict)
