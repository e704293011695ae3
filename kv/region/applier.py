"""Applies committed log entries a little per turn, so the node stays responsive."""

from collections import deque
from collections.abc import Callable, Iterable

from msgspec import Struct, field

from ...messages.local import Applied
from ...messages.payload import SessionWrite
from ...messages.peer import Entry
from ..commands.command import Sliced
from ..state.machine import Response
from .replica import Replica

APPLIED_REPORT_BYTES = 1_048_576
"""The applied index is reported to Raft after this many applied bytes, and on a timer.

Raft uses the index only to enforce limits of several megabytes, so it does not need a report after
every entry.
"""

OPERATION_STEPS = 3
"""The cost of applying a plain put, in steps. One step is the cost of visiting one key."""


class EntryCost(Struct):
    """What applying one log entry has taken on this node. It differs between replicas."""

    duration_ms: int = 0
    steps: int = 0  # of all sessions
    # By each request's session and first sequence number.
    steps_by_request: dict[tuple[int, int], int] = field(default_factory=dict)
    history_bytes: int = 0  # of the old key versions that it left behind
    stored_bytes: int = 0  # of the new ones

    def add_steps(self, steps: int, request: SessionWrite | None) -> None:
        """Record a slice of work, if a client's request has caused it."""
        if request is not None:
            self.steps += steps
            key = request.session, request.first_sequence
            self.steps_by_request[key] = self.steps_by_request.get(key, 0) + steps


class Applier:
    """Queues the committed entries of one region, and applies a limited amount at a time.

    Args:
        slice_steps: The work of one turn.
        on_applied: Called after each entry with its index, the entry, the responses to its
            requests, and its cost.
        on_failed: Called with the region, the index and the error if an entry cannot be applied.

    Attributes:
        has_work: Whether any committed entry is not fully applied.
        needs_turn: Whether it has work, or the state has changed since its last turn.
    """

    def __init__(
        self,
        replica: Replica,
        slice_steps: int,
        on_applied: Callable[[int, Entry, list[Response], EntryCost], None],
        on_failed: Callable[[int, int, Exception], None],
    ) -> None:
        self._replica = replica
        self._on_failed = on_failed
        self._on_applied = on_applied
        self._steps_left = self._slice_steps = slice_steps
        self.restart()

    def restart(self) -> None:
        """Drop all queued entries, because the state machine was loaded from a snapshot.

        The snapshot already includes those entries. The new applied index is not reported,
        because Raft learns it when the snapshot is installed.
        """
        self.has_work = False
        self.needs_turn = True
        self._entries: deque[tuple[int, Entry]] = deque()
        self._slices: Sliced[list[Response]] | None = None  # of the first entry, once it has begun
        self._sizes_before = (0, 0)  # `Keyspaces.sizes()` before that entry
        self._started_ms = 0
        self._cost = EntryCost()
        self._unreported_bytes: int | None = None  # None if Raft knows the applied index

    @property
    def is_mid_entry(self) -> bool:
        """Whether an entry is partly applied, in which case the state must not be flushed."""
        return self._slices is not None

    def add(self, first_index: int, entries: Iterable[Entry]) -> None:
        """Queue committed entries, and apply as many as this turn has time for."""
        self.needs_turn = True
        self._entries += enumerate(entries, first_index)
        self._run()

    def turn(self) -> None:
        """Apply more of the queued entries, and renew the budget for the next turn."""
        if self._entries:
            self._run()
        self.needs_turn = self.has_work
        self._steps_left = self._slice_steps
        if (self._unreported_bytes or 0) >= APPLIED_REPORT_BYTES:
            self.report()

    def report(self) -> None:
        """Tell Raft the applied index, if it has changed."""
        if self._unreported_bytes is not None:
            self._unreported_bytes = None
            applied = Applied(self._replica.id, self._replica.machine.applied_index)
            self._replica.outbox.to_raft.append(applied)

    def _run(self) -> None:
        while self._entries and self._steps_left > 0:
            index, entry = self._entries[0]
            try:
                self._continue_entry(index, entry)
            except Exception as error:  # the state is half changed, so the node must stop
                self._on_failed(self._replica.id, index, error)
                raise
        self.has_work = bool(self._entries)

    def _continue_entry(self, index: int, entry: Entry) -> None:
        machine = self._replica.machine
        if self._slices is None:
            self._slices = machine.apply_in_slices(index, entry)
            self._sizes_before = machine.keyspaces.sizes()
            self._started_ms = self._replica.timers.now_ms
            self._cost = EntryCost()
        executed_before = machine.executed.operations
        try:
            while self._steps_left > 0:
                steps = next(self._slices)
                self._steps_left -= steps
                self._cost.add_steps(steps, machine.executor.current_request)
        except StopIteration as stop:
            self._slices = None
            self._entries.popleft()
            self._steps_left -= OPERATION_STEPS * (machine.executed.operations - executed_before)
            self._unreported_bytes = (self._unreported_bytes or 0) + len(entry.payload)
            self._on_applied(index, entry, stop.value, self._final_cost())

    def _final_cost(self) -> EntryCost:
        stored_before, history_before = self._sizes_before
        stored, history = self._replica.machine.keyspaces.sizes()
        cost = self._cost
        cost.history_bytes = max(0, history - history_before)
        cost.stored_bytes = max(0, stored - stored_before)
        cost.duration_ms = self._replica.timers.now_ms - self._started_ms
        return cost
