"""Compares what each watch delivered with the replay."""

from ..history import Operation
from .findings import Findings, Rule
from .model import show
from .replay import Replay, reached


def check_watches(replay: Replay, findings: Findings) -> None:
    furthest: dict[int, Operation] = {}
    for batch in replay.completed:
        if batch.watch:
            previous = furthest.get(batch.watch)
            after = reached(previous) if previous else batch.at
            if _check_order(batch, previous, after, findings):
                _check_events(batch, previous, after, replay, findings)
            if reached(batch) > after:
                furthest[batch.watch] = batch


def _check_order(
    batch: Operation, previous: Operation | None, after: int, findings: Findings
) -> bool:
    findings.count(Rule.WATCH_ORDER, len(batch.events))
    lowest, delivered = after + 1, set()
    for event in batch.events:
        if event.revision < lowest or event in delivered:
            message = f"a watch delivered {show(event)} twice or out of order"
            findings.fail(Rule.WATCH_ORDER, message, batch, previous)
            return False
        lowest = event.revision
        delivered.add(event)
    return True


def _check_events(
    batch: Operation, previous: Operation | None, after: int, replay: Replay, findings: Findings
) -> None:
    changes = replay.store.changes(after, reached(batch))
    expected = {each for each in changes if each.key.startswith(batch.prefix or "")}
    delivered = {each for each in batch.events if each.revision <= replay.horizon}
    findings.count(Rule.WATCH_COMPLETE)
    if wrong := delivered - expected or expected - delivered:
        event = min(wrong, key=lambda each: (each.revision, each.key))
        if event in expected:
            message = f"a watch reached revision {reached(batch)}, but skipped {show(event)}"
        else:
            message = f"a watch delivered {event}, which is not a change in its range"
        findings.fail(Rule.WATCH_COMPLETE, message, batch, previous, replay.source(event.revision))
