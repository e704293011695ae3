"""The nine laws of a watch, under the names that etcd's robustness tests give them.

They compare all that a program has heard with all that was written. The simulated world and the
tests of real clusters use the same laws.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise

from ...kv.client.op import Event


@dataclass
class WatchReport:
    """What one watch has asked for, and what it has heard."""

    first: bytes
    last: bytes
    after: int
    previous: bool = True
    puts: bool = True
    deletes: bool = True
    answers: list[list[Event]] = field(default_factory=list)  # progress marks are among the events

    def wants(self, event: Event) -> bool:
        """Whether the event passes the range and the filters."""
        is_inside = self.first <= event.key and (not self.last or event.key < self.last)
        return is_inside and (self.deletes if event.is_delete else self.puts)


def check_watch(report: WatchReport, written: Iterable[Event], revision: int) -> None:
    """Assert all laws of a watch that claims to have heard everything up to a revision.

    `written` has all changes by revision and key, each with its previous value.
    """
    stream = [event for answer in report.answers for event in answer]
    heard = [event for event in stream if not event.is_progress]
    for event in heard:
        assert report.wants(event), f"watch filter: nobody asked for {event}"
    _check_order(heard, stream)
    _check_atomic(report.answers)
    revision = max([revision, *(event.revision for event in stream)])
    due = [e for e in written if report.after < e.revision <= revision and report.wants(e)]
    _check_complete(report, heard, due)


def _check_order(heard: Sequence[Event], stream: Sequence[Event]) -> None:
    for before, event in pairwise(heard):
        assert before.revision <= event.revision, f"watch ordered: {event} follows {before}"
    places = {(event.revision, event.key) for event in heard}
    assert len(places) == len(heard), "watch unique: an event came twice"
    for before, event in pairwise(stream):
        lowest = before.revision + (before.is_progress and not event.is_progress)
        assert event.revision >= lowest, f"watch bookmarkable: {event} follows {before}"


def _check_atomic(answers: Iterable[Sequence[Event]]) -> None:
    revisions = [[e.revision for e in answer if not e.is_progress] for answer in answers]
    for before, answer in pairwise(filter(None, revisions)):
        assert before[-1] != answer[0], f"watch atomic: revision {answer[0]} came in two answers"


def _check_complete(report: WatchReport, heard: Sequence[Event], due: Sequence[Event]) -> None:
    told, made = ([(e.revision, e.key, e.value) for e in events] for events in (heard, due))
    assert told[:1] == made[:1], f"watch resumable: it began with {told[:1]}, not {made[:1]}"
    assert told == made, f"watch reliable: missed or invented {set(told) ^ set(made)}"
    for event, right in zip(heard, due, strict=True):
        assert event.version == right.version, f"watch is-create: {event}, not {right}"
        previous = right.previous if report.previous else None
        assert event.previous == previous, f"watch previous value: {event}, not {right}"
