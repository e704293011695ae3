"""Applies committed log entries a little per event loop iteration, so the node stays responsive."""

from collections import deque
from collections.abc import Callable, Iterable

from ...messages.local import Applied
from ...messages.peer import Entry
from ..commands.command import Sliced
from ..state.machine import Response
from .host import Host
from .replica import Replica

APPLIED_REPORT_BYTES = 1_048_576
"""The applied index is reported to Raft after this many applied bytes, and on a timer.

Raft uses the index only to enforce limits of several megabytes, so it does not need a report after
every entry.
"""

OPERATION_STEPS = 3
"""The cost of applying a plain put, in steps. One step is the cost of visiting one key."""


class Applier:
    """Queues the committed entries of one region, and applies a limited amount at a time.

    Args:
        replica: Holds the state machine.
        host: The node's shared services.
        on_applied: Called after each entry with its index, the entry, the responses to its
            requests, the bytes by which it grew the MVCC history, and the bytes that it stored.

    Attributes:
        has_work: Whether any committed entry is not fully applied.
    """

    def __init__(
        self,
        replica: Replica,
        host: Host,
        on_applied: Callable[[int, Entry, list[Response], int, int], None],
    ) -> None:
        self._replica = replica
        self._host = host
        self._on_applied = on_applied
        self._steps_left = host.limits.slice_steps
        self.restart()

    def restart(self) -> None:
        """Drop all queued entries, because the state machine was loaded from a snapshot.

        The snapshot already includes those entries. The new applied index is not reported,
        because Raft learns it when the snapshot is installed.
        """
        self.has_work = False
        self._entries: deque[tuple[int, Entry]] = deque()
        self._slices: Sliced[list[Response]] | None = None  # of the first entry, once it has begun
        self._sizes_before = (0, 0)  # `Keyspaces.sizes()` before that entry
        self._unreported_bytes: int | None = None  # None if Raft knows the applied index

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied, in which case the state must not be flushed."""
        return self._slices is not None

    def add(self, first_index: int, entries: Iterable[Entry]) -> None:
        """Queue committed entries, and apply as many as this event loop iteration has time for."""
        self._entries += enumerate(entries, first_index)
        self._run()

    def turn(self) -> None:
        """Apply more of the queued entries, and renew the budget for the next turn."""
        if self._entries:
            self._run()
        self._steps_left = self._host.limits.slice_steps
        if (self._unreported_bytes or 0) >= APPLIED_REPORT_BYTES:
            self.report()

    def report(self) -> None:
        """Tell Raft the applied index, if it has changed."""
        if self._unreported_bytes is not None:
            self._unreported_bytes = None
            machine = self._replica.machine
            applied = Applied(self._replica.id, machine.applied_index, machine.feature_level)
            self._host.outbox.to_raft.append(applied)

    def _run(self) -> None:
        machine = self._replica.machine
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
                self._on_applied(index, entry, stop.value, *self._growth())
        self.has_work = bool(self._entries)

    def _growth(self) -> tuple[int, int]:
        """Estimate the bytes of old key versions that an entry left behind, and of new ones."""
        stored_before, history_before = self._sizes_before
        stored, history = self._replica.machine.keyspaces.sizes()
        return max(0, history - history_before), max(0, stored - stored_before)
