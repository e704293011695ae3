"""The command behind watches: read the changes to a range since a revision."""

from bisect import bisect_left
from itertools import compress
from operator import itemgetter
from typing import NamedTuple

from ...messages.codec import INTEGER_MAX
from ...messages.history import MOD_REVISION, VERSION, Row, rows_bytes, split_position
from .command import Bound, SpaceName, View
from .scan import PINNED
from .spec import Access, Cost, Kind, Scope, declare

PAGE_EVENTS, PAGE_BYTES = 1_000, 524_288
"""Soft limits on the number of events and bytes in one watch response."""

PAGE_STEPS = 5_000
"""A watch response also ends after visiting about this many rows, even if it has no events."""

PREVIOUS, NO_PUTS, NO_DELETES = 1, 2, 4
"""The option bits: include each key's previous row, omit puts, omit deletes."""

ESTABLISHED = 16
"""An option bit that marks a watch whose starting revision a server has already accepted.

Such a watch also gets the compacted events that the server has not deleted yet, so that a
compaction does not end it just because it is slightly behind.
"""

NOW = INTEGER_MAX
"""A special value for `Changes.after` that requests the current revision and no events."""


class ChangesResult(NamedTuple):
    """The changes to a range up to a revision.

    Attributes:
        rows: The key's new state for each change, oldest first.
        previous: The state before each change, if that was requested.
        offset: Normally 0. If the next revision has too many changes for one response, this is the
            number of them returned so far. The client passes it in its next request.
    """

    revision: int
    rows: tuple[Row, ...] = ()
    previous: tuple[Row | None, ...] = ()
    offset: int = 0


@declare(
    24,
    Kind.WATCH,
    Scope.RANGE,
    cost=Cost.HEAVY,
    is_nestable=False,
    needs_common_revision=lambda changes: not changes.options & PINNED,
    decode_result=ChangesResult._make,
)
class Changes(NamedTuple):
    """Read the changes to the keys in `[start, end)` that happened after revision `after`."""

    start: Bound
    end: Bound
    after: int
    options: int
    offset: int = 0  # skip this many changes of the revision that follows `after`
    space: SpaceName = None

    @property
    def accesses(self) -> tuple[Access, ...]:
        """A watch is not authorized in advance. `KeyReader.events` checks each of its reads."""
        return ()

    def apply(self, view: View) -> ChangesResult:
        start, end, after, options, offset, space = self
        keys = view.keys(space)
        if after == NOW:
            return ChangesResult(keys.revision)
        rows: list[Row] = []
        previous: list[Row | None] = []
        size, steps_max = 0, view.steps + PAGE_STEPS
        has_previous, is_established = bool(options & PREVIOUS), bool(options & ESTABLISHED)
        while len(rows) < PAGE_EVENTS and size < PAGE_BYTES and view.steps < steps_max:
            chunk = keys.events(
                (start, end), after, offset, previous=has_previous, compacted=is_established
            )
            view.steps += chunk.work
            rows += chunk.rows
            previous += chunk.previous
            if chunk.resume is None:
                return self._filtered(keys.revision, rows, previous, 0)
            size += rows_bytes([*chunk.rows, *filter(None, chunk.previous)])
            revision, offset = split_position(chunk.resume)
            after = revision - 1
        if after > self.after:  # leave the incomplete revision to the next response
            count = bisect_left(rows, after + 1, key=itemgetter(MOD_REVISION))
            return self._filtered(after, rows[:count], previous[:count], 0)
        return self._filtered(after, rows, previous, offset)

    def _filtered(
        self, revision: int, rows: list[Row], previous: list[Row | None], offset: int
    ) -> ChangesResult:
        if self.options & (NO_PUTS | NO_DELETES):
            kept = [not self.options & (NO_PUTS if row[VERSION] else NO_DELETES) for row in rows]
            rows = list(compress(rows, kept))
            previous = list(compress(previous, kept))
        return ChangesResult(revision, tuple(rows), tuple(previous), offset)
