"""What a node's disk has room for, and what it takes when it is full (O1).

A full disk takes only requests that make room, as their entries fit into the reserve. LMDB gives no
space back to the system, but reuses its own: so writes are taken again once enough was deleted. The
history of the keys would keep the room of what is deleted, so a full disk keeps none.
"""

from ...messages.local import DiskSpace
from ...messages.payload import LogRequest, SessionOpen
from ..commands import fits_reserve


class DiskRoom:
    """Room for the log, as the LogWriter tells, and for the state."""

    def __init__(self) -> None:
        self.log = DiskSpace(has_space=True)
        self.state_has_room = True  # for what is in memory, and for some more

    @property
    def has_space(self) -> bool:
        """Whether there is room for every request."""
        return self.log.has_space and self.state_has_room

    @property
    def has_space_for_deletions(self) -> bool:
        """Whether requests that make room fit into the reserve: that has a bound, for votes."""
        return self.log.has_space_for_deletions

    def takes(self, request: LogRequest) -> bool:
        """Whether a request may enter the log; opening a session may, as deletions need one."""
        if self.has_space:
            return True
        is_small = isinstance(request, SessionOpen) or all(map(fits_reserve, request.operations))
        return is_small and self.has_space_for_deletions
