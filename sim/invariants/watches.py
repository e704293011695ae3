"""Checks the nine watch guarantees, named as in etcd's robustness tests.

The simulation and the tests of real clusters both use this checker.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from ...kv.clerk.op.results import Event


@dataclass
class WatchReport:
    """The options of one watch, and the events that it received."""

    start: bytes
    end: bytes
    after: int
    previous: bool = True
    puts: bool = True
    deletes: bool = True
    responses: list[list[Event]] = field(default_factory=list)  # including progress notifications

    def matches(self, event: Event) -> bool:
        """Return whether an event matches this watch's key range and event filters."""
        is_inside = self.start <= event.key and (not self.end or event.key < self.end)
        return is_inside and (self.deletes if event.is_delete else self.puts)


def check_watch(report: WatchReport, written: Iterable[Event], revision: int) -> None:
    """Check that a watch received exactly the expected events, at least through `revision`.

    `written` is the store's full history: one event per change, in the order of execution, each
    with the key's previous value.
    """
    stream = [event for response in report.responses for event in response]
    received = [event for event in stream if not event.is_progress]
    for event in received:
        assert report.matches(event), f"watch filter: unexpected {event}"
    _check_order(received, stream)
    _check_atomic(report.responses)
    revision = max([revision, *(event.revision for event in stream)])
    expected = [e for e in written if report.after < e.revision <= revision and report.matches(e)]
    _check_complete(report, received, expected)


def _check_order(received: Sequence[Event], stream: Sequence[Event]) -> None:
    for before, event in pairwise(received):
        assert before.revision <= event.revision, f"watch ordered: {event} follows {before}"
    identities = {(event.revision, event.key) for event in received}
    assert len(identities) == len(received), "watch unique: an event was delivered twice"
    for before, event in pairwise(stream):
        lowest = before.revision + (before.is_progress and not event.is_progress)
        assert event.revision >= lowest, f"watch bookmarkable: {event} follows {before}"


def _check_atomic(responses: Iterable[Sequence[Event]]) -> None:
    revisions = [[e.revision for e in response if not e.is_progress] for response in responses]
    for before, response in pairwise(filter(None, revisions)):
        assert before[-1] != response[0], (
            f"watch atomic: revision {response[0]} was split across responses"
        )


def _check_complete(
    report: WatchReport, received: Sequence[Event], expected: Sequence[Event]
) -> None:
    actual, expected_changes = (
        [(e.revision, e.key, e.value) for e in events] for events in (received, expected)
    )
    assert actual[:1] == expected_changes[:1], (
        f"watch resumable: started with {actual[:1]}, not {expected_changes[:1]}"
    )
    assert actual == expected_changes, (
        f"watch reliable: missing or unexpected events {set(actual) ^ set(expected_changes)}"
    )
    for event, original in zip(received, expected, strict=True):
        assert event.version == original.version, f"watch is-create: {event}, not {original}"
        previous = original.previous if report.previous else None
        assert event.previous == previous, f"watch previous value: {event}, not {original}"
