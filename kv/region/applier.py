"""Applies committed log entries a little per event loop iteration, so the node stays responsive."""

from collections import deque
from collections.abc import Callable, Iterable

from ...messages.local import Applied
from ...messages.peer import Entry
from ..commands.command import Sliced
from ..state.machine import Response, StateMachine

APPLIED_REPORT_BYTES, APPLIED_REPORT_MS = 1_048_576, 10
"""The applied index is reported to Raft after this many applied bytes or this many milliseconds.

Raft uses the index only to enforce limits of several megabytes, so it does not need a report after
every entry.
"""

OPERATION_STEPS = 3
"""The cost of applying a plain put, in steps. One step is the cost of visiting one key."""

GRACE_DELAYS = 3
"""After delaying writes, a leader postpones lease expiry by this multiple of the longest delay.

If a new lease is first renewed in a transaction, a long command can delay each of three steps: the
response to the grant, proposing the renewal, and applying the renewal.
"""

GRACE_MS_MIN = 1_000
"""After a leader has delayed writes, it postpones lease expiry for at least this long."""


class Applier:
    """Queues the committed entries of one region, and applies a limited amount at a time.

    Args:
        region: The region's ID.
        machine: The state machine.
        slice_steps: The most work to do in one event loop iteration, roughly in keys visited.
        on_applied: Called after each entry with its index, the entry, the responses to its
            requests, and the number of bytes by which it grew the MVCC history.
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

        The snapshot already includes those entries. The new applied index is not reported,
        because Raft learns it when the snapshot is installed.
        """
        self._machine = machine
        self._entries: deque[tuple[int, Entry]] = deque()
        self._slices: Sliced[list[Response]] | None = None  # of the first entry, once it has begun
        self._sizes_before = (0, 0)  # `Keyspaces.sizes()` before that entry
        self._unreported_bytes: int | None = None  # None if Raft knows the applied index

    @property
    def has_work(self) -> bool:
        """Whether any committed entry is not fully applied."""
        return bool(self._entries)

    @property
    def is_idle(self) -> bool:
        """Whether all committed entries are applied, and Raft has been told the applied index."""
        return not self._entries and self._unreported_bytes is None

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied, in which case the state must not be flushed."""
        return self._slices is not None

    def add(self, first_index: int, entries: Iterable[Entry]) -> None:
        """Queue committed entries, and apply as many as this event loop iteration has time for."""
        self._entries += enumerate(entries, first_index)
        self._run()

    def turn(self, now_ms: int) -> list[Applied]:
        """Apply more of the queued entries. Call this once per event loop iteration.

        Return a message that tells Raft the applied index, if one is due.
        """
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
                self._sizes_before = machine.keyspaces.sizes()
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
                self._on_applied(index, entry, stop.value, self._history_growth(entry))

    def _history_growth(self, entry: Entry) -> int:
        """Estimate how many bytes of old key versions an applied entry added to the history."""
        stored_before, live_before = self._sizes_before
        stored, live = self._machine.keyspaces.sizes()
        return max(0, max(len(entry.payload), stored - stored_before) - max(0, live - live_before))


class LeaseGrace:
    """Computes the grace period by which the leader postpones lease expiry after a write stall.

    A long command or a flush stalls all writes, so a new lease could expire before its client even
    receives the grant. The grace period is a multiple of the longest recent stall. Grace periods do
    not add up, so the leases of dead clients still expire if stalls keep occurring.

    Attributes:
        ms: The current grace period.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._until_ms = 0
        self._unblocked_at_ms: int | None = None  # the last time that writes could be proposed
        self._was_blocked = False

    def blocked_ms(self, now_ms: int) -> int:
        """Return for how many ms this region has been unable to propose writes, or 0 if it can."""
        return now_ms - (self._unblocked_at_ms or 0) if self._was_blocked else 0

    def update(self, now_ms: int, *, is_blocked: bool) -> None:
        """Start a grace period for leases when a write stall ends, and end it once it has passed.

        `is_blocked` says whether writes are stalled now.
        """
        if self._was_blocked and not is_blocked and self._unblocked_at_ms is not None:
            grace_ms = GRACE_DELAYS * (now_ms - self._unblocked_at_ms)
            # A shorter delay must not shorten the period that a longer one is still owed.
            if grace_ms >= self.ms or now_ms >= self._until_ms:
                self.ms, self._until_ms = grace_ms, now_ms + max(GRACE_MS_MIN, grace_ms)
        elif self.ms and not is_blocked and now_ms >= self._until_ms:
            self.ms = 0
        if not is_blocked or self._unblocked_at_ms is None:
            self._unblocked_at_ms = now_ms
        self._was_blocked = is_blocked
