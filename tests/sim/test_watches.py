"""Each of the nine laws of a watch sees its mistake."""

import pytest

from kvorum import Event
from kvorum.sim.invariants.watches import WatchReport, check_watch

A, B = Event(b"a", b"1", 2, 1, None), Event(b"b", b"1", 2, 1, None)
LATER, OUTSIDE = Event(b"a", b"2", 3, 2, A.item), Event(b"z", b"1", 4, 1, None)

MISTAKES = {
    "filter": [[A, B, LATER, OUTSIDE]],
    "ordered": [[LATER, A, B]],
    "unique": [[A, B, B, LATER]],
    "atomic": [[A], [B, LATER]],
    "bookmarkable": [[A, B, Event(b"", None, 3, 0, None)], [LATER]],
    "reliable": [[A, B]],
    "resumable": [[LATER]],
    "is-create": [[A, B, LATER._replace(version=1)]],
    "previous value": [[A, B, LATER._replace(previous=None)]],
}


@pytest.mark.parametrize("law", MISTAKES)
def test_a_law_sees_its_mistake(law):
    """And names itself."""
    report = WatchReport(b"a", b"c", 1, answers=MISTAKES[law])

    with pytest.raises(AssertionError, match=f"watch {law}:"):
        check_watch(report, [A, B, LATER, OUTSIDE], 4)
