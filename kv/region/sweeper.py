"""Has the leader of a sharded region delete the keys whose leases have ended."""

from ...messages.access import OPERATOR
from ..commands import encode
from ..containment import Containment
from .replica import Replica
from .writes import Writes

PAUSE_MS = 50
"""The time between two proposals, in which notices and seals can be proposed instead."""

RETRY_MS = 1_000
"""The pause after the search has hit a bug."""


class Sweeper:
    """Compares a region's leases with the node's replica of the system region."""

    def __init__(self, replica: Replica, writes: Writes, containment: Containment) -> None:
        self._replica = replica
        self._containment = containment
        self._writes = writes
        self._has_proposed = False
        self._resume_at_ms = 0

    def turn(self, now_ms: int) -> bool:
        """Propose the deletions that are due. Return whether another turn is needed soon."""
        machine = self._replica.machine
        if not self._replica.is_leader or machine.is_sealed:
            machine.pinned.reset()
            return False
        if self._writes.has_internal_operations or now_ms < self._resume_at_ms:
            return True
        if self._has_proposed:
            self._has_proposed, self._resume_at_ms = False, now_ms + PAUSE_MS
            return True
        try:
            views = machine.read_view(OPERATOR), self._replica.system.machine.read_view(OPERATOR)
            ended = machine.pinned.find_ended(*views)
        except Exception as error:  # noqa: BLE001
            self._containment.contain("placement", error)
            machine.pinned.reset()  # the search may have dropped a lease without checking it
            self._resume_at_ms = now_ms + RETRY_MS
            return True
        if ended:
            self._writes.submit_internal(list(map(encode, ended)))
            self._has_proposed = True
        return machine.pinned.has_work
