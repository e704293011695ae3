"""Applies committed log entries a slice per turn, so that long commands do not block the node."""

from collections import deque
from collections.abc import Callable, Iterable

from ...messages.local import Applied
from ...messages.peer import Entry
from ..commands.command import Sliced
from ..state.machine import Response, StateMachine

APPLIED_REPORT_BYTES, APPLIED_REPORT_MS = 1_048_576, 10
"""Raft is told the applied index after this many bytes or milliseconds. It needs the index only for
limits measured in megabytes, so a message per entry would be wasted."""

OPERATION_STEPS = 3
"""The work of applying a plain put."""

GRACE_MS_MIN = 1_000
"""A grace period for leases lasts at least this long, so that delayed clients can catch up."""


class Applier:
    """The committed entries of one region that have not been applied yet.

    Args:
        region: The region's ID.
        machine: The state machine.
        slice_steps: The work to do per turn.
        on_applied: Called after each entry with its index, the entry, its responses, and the bytes
            that it added to the history.
    """

    def __init__(
        self,
        region: int,
        machine: StateMachine,
        slice_steps: int,
        on_applied: Callable[[int, Entry, list[Response], int], None],
    ) -> None:
        self._region = region
        self._slice_steps = self._steps_left = slice_steps
        self._on_applied = on_applied
        self._reported_at_ms = 0
        self.restart(machine)

    def restart(self, machine: StateMachine) -> None:
        """Switch to a state machine that was loaded from a snapshot, and drop all queued entries.

        The snapshot includes them, and Raft learns the new applied index from its installation.
        """
        self._machine = machine
        self._entries: deque[tuple[int, Entry]] = deque()
        self._slices: Sliced[list[Response]] | None = None  # of the first entry, once it has begun
        self._stored_bytes_before = 0
        self._unreported_bytes: int | None = None  # None if Raft knows the applied index

    @property
    def has_work(self) -> bool:
        """Whether any committed entry is not fully applied."""
        return bool(self._entries)

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied. The state must not be flushed then."""
        return self._slices is not None

    def add(self, first_index: int, entries: Iterable[Entry]) -> None:
        """Queue committed entries, and apply as much as this turn allows."""
        self._entries += enumerate(entries, first_index)
        self._run()

    def turn(self, now_ms: int) -> list[Applied]:
        """Continue applying, end the turn, and return a progress report for Raft if one is due."""
        if self._entries:
            self._run()
        self._steps_left = self._slice_steps
        unreported = self._unreported_bytes
        if unreported is None or (
            unreported < APPLIED_REPORT_BYTES and now_ms - self._reported_at_ms < APPLIED_REPORT_MS
        ):
            return []
        self._unreported_bytes, self._reported_at_ms = None, now_ms
        return [Applied(self._region, self._machine.applied_index)]

    def _run(self) -> None:
        machine = self._machine
        while self._entries and self._steps_left > 0:
            index, entry = self._entries[0]
            if self._slices is None:
                self._slices = machine.apply_in_slices(index, entry)
                self._stored_bytes_before = machine.keyspaces.stored_bytes
            executed_before = machine.operations_executed
            try:
                while self._steps_left > 0:
                    self._steps_left -= next(self._slices)
            except StopIteration as stop:
                self._slices = None
                self._entries.popleft()
                self._steps_left -= OPERATION_STEPS * (
                    machine.operations_executed - executed_before
                )
                self._unreported_bytes = (self._unreported_bytes or 0) + len(entry.payload)
                stored_bytes = machine.keyspaces.stored_bytes - self._stored_bytes_before
                self._on_applied(index, entry, stop.value, stored_bytes)


class LeaseGrace:
    """Decides how long a leader postpones the expiry of leases after it has delayed writes.

    A renewal waits like any other write while a long command is applied or a flush frees memory. It
    may wait once before it is logged, and once more for its response, before the client sends the
    next. The grace period is therefore twice the longest recent delay. It does not add up, so the
    leases of dead clients expire even if long commands keep coming.

    Attributes:
        ms: The current grace period.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._until_ms = 0
        self._unblocked_at_ms: int | None = None  # the last time that writes could be proposed
        self._was_blocked = False

    def update(self, now_ms: int, *, is_blocked: bool) -> None:
        """Record whether writes have to wait in this turn."""
        if self._was_blocked and not is_blocked and self._unblocked_at_ms is not None:
            grace_ms = 2 * (now_ms - self._unblocked_at_ms)
            # A shorter delay must not shorten the period that a longer one is still owed.
            if grace_ms >= self.ms or now_ms >= self._until_ms:
                self.ms, self._until_ms = grace_ms, now_ms + max(GRACE_MS_MIN, grace_ms)
        elif self.ms and not is_blocked and now_ms >= self._until_ms:
            self.ms = 0
        if not is_blocked or self._unblocked_at_ms is None:
            self._unblocked_at_ms = now_ms
        self._was_blocked = is_blocked
