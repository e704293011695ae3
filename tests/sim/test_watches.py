"""The watch checker detects a violation of each of the nine watch guarantees."""

import pytest

from kvorum import Event
from kvorum.sim.invariants.watches import WatchReport, check_watch

A, B = Event(b"a", b"1", 2, 1, None), Event(b"b", b"1", 2, 1, None)
LATER, OUTSIDE = Event(b"a", b"2", 3, 2, A.item), Event(b"z", b"1", 4, 1, None)

VIOLATIONS = {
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


@pytest.mark.parametrize("guarantee", VIOLATIONS)
def test_violation_of_each_guarantee_is_detected(guarantee):
    report = WatchReport(b"a", b"c", 1, responses=VIOLATIONS[guarantee])

    with pytest.raises(AssertionError, match=f"watch {guarantee}:"):
        check_watch(report, [A, B, LATER, OUTSIDE], 4)
