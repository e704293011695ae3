"""The command behind watches: read the changes to a range since a revision."""

from typing import NamedTuple

from ...messages.codec import INTEGER_MAX
from ...messages.errors import ErrorCode
from ...messages.history import Transition
from .command import Bound, Rejected, SpaceName, View

PAGE_EVENTS, PAGE_BYTES = 1_000, 524_288
"""A response ends once it reaches either limit, but never in the middle of a revision."""

PAGE_STEPS = 10_000
"""A response also ends after this much work, even if the filters dropped every event."""

REVISION_BYTES_MAX = 8_388_608
"""If the events of one revision exceed this size, the watch fails with TOO_LARGE."""

PREVIOUS, NO_PUTS, NO_DELETES = 1, 2, 4
"""The option bits: include each key's previous record, omit puts, omit deletes."""

NOW = INTEGER_MAX
"""Passed as `after`, requests only the current revision."""


class Changes(NamedTuple):
    """Read the changes to the keys in `[start, end)` that happened after revision `after`.

    Returns (revision, events). The events include every change up to the returned revision.
    """

    start: Bound
    end: Bound
    after: int
    options: int
    space: SpaceName = None

    def apply(self, view: View) -> tuple[int, tuple[Transition, ...]]:
        start, end, after, options, space = self
        keys = view.keys(space)
        if after == NOW:
            return view.revision, ()
        events: list[Transition] = []
        current = after
        size = size_before_current = 0
        steps_before = view.steps
        for event in keys.transitions(start, end, after):
            revision, key, record, previous = event
            if revision > current:
                is_over_budget = current > after and view.steps - steps_before > PAGE_STEPS
                if len(events) >= PAGE_EVENTS or size >= PAGE_BYTES or is_over_budget:
                    return current, tuple(events)
                current, size_before_current = revision, size
            if options & (NO_PUTS if record else NO_DELETES):
                continue
            previous = previous if options & PREVIOUS else None
            size += len(key) + sum(len(each.value) for each in (record, previous) if each)
            if size - size_before_current > REVISION_BYTES_MAX:
                raise Rejected(ErrorCode.TOO_LARGE, REVISION_BYTES_MAX)
            events.append(Transition(revision, key, record, previous))
        return view.revision, tuple(events)
