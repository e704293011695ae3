"""Finds the write behind each revision of one shard key, and applies it to the model.

An acknowledged write usually returns its revision. Any other write is located by its unique value
in the watch events, which also reveal the expiries.
"""

from collections import defaultdict

from ..history import RECIPES, Operation, Version
from .findings import Findings, Rule
from .model import Sightings, Store, show


class Replay:
    """The operations that share a revision counter, and the states that their writes produce.

    Attributes:
        operations: All of them, in the order of their start.
        horizon: The revision up to which a watch has reported all changes. Later states are not
            known, because they may include expiries and writes with unknown outcomes.
        horizon_time: A time at which the store had not passed the horizon yet.
        writers: The operation that wrote each revision.
        deadlines: For each value with a TTL, the earliest time at which it may expire.
        expiries: The deletions that only a TTL or a lease explains.
    """

    def __init__(self, operations: list[Operation], findings: Findings) -> None:
        self.operations = sorted(operations, key=lambda each: (each.start, each.id))
        self.completed = [each for each in self.operations if each.is_ok]
        audits = [each for each in self.completed if each.watch and not (each.prefix or each.at)]
        self.horizon = max(map(reached, audits), default=0)
        acknowledged = [
            each
            for each in self.completed
            if each.has_written and 0 < each.revision <= self.horizon
        ]
        self.horizon_time = max((each.start for each in acknowledged), default=0.0)
        self.store = Store()
        self.writers: dict[int, Operation] = {}
        self.deadlines: dict[str | None, float] = {}
        self.expiries: list[Version] = []
        self._findings = findings
        self._applied_at: dict[int, int] = {}  # by the identity of the operation
        self._by_value: dict[str, Operation] = {}
        self._unknown_deletes: dict[str, list[Operation]] = defaultdict(list)
        self._events: dict[int, dict[str, Version]] = defaultdict(dict)
        self._watches: dict[int, Operation] = {}
        for operation in self.operations:
            self._index(operation)
        for operation in acknowledged:
            self._place_acknowledged(operation)
        for revision in sorted(self.writers.keys() | self._events.keys()):
            if revision <= self.horizon:
                self._apply(revision)
        self._check_none_is_lost()
        self.sightings = Sightings((self.seen_by(each), each) for each in self.completed)

    def applied_at(self, operation: Operation) -> int:
        """Return the revision that an operation wrote, or 0 if there is none up to the horizon."""
        return self._applied_at.get(id(operation), 0)

    def seen_by(self, operation: Operation) -> int:
        """Return a revision that was committed by the time that a call succeeded."""
        return max(reached(operation), self.applied_at(operation))

    def source(self, revision: int) -> Operation | None:
        """Return the operation that wrote a revision, or else one that reported it."""
        return self.writers.get(revision) or self._watches.get(revision)

    def _index(self, operation: Operation) -> None:
        for write in operation.writes:
            if write.value:
                self._by_value[_last_part(write.value)] = operation
            if write.ttl:
                self.deadlines[write.value] = operation.start + write.ttl
        if operation.kind == "delete" and operation.outcome == "unknown":
            self._unknown_deletes[operation.writes[0].key].append(operation)
        if operation.writes and _was_refused(operation):
            self._findings.count(Rule.NOT_APPLIED)
        for event in operation.events:
            self._events[event.revision].setdefault(event.key, event)
            self._watches.setdefault(event.revision, operation)

    def _place_acknowledged(self, operation: Operation) -> None:
        self._applied_at[id(operation)] = operation.revision
        other = self.writers.setdefault(operation.revision, operation)
        if other is not operation:
            message = f"two writes were acknowledged with revision {operation.revision}"
            self._findings.fail(Rule.DURABILITY, message, operation, other)

    def _apply(self, revision: int) -> None:
        events = self._events.get(revision, {})
        writer = self.writers.get(revision) or self._find_writer(list(events.values()))
        written = set()
        if writer:
            self.writers[revision] = writer
            self._check_writer(writer, revision)
            for write in writer.writes:
                self.store.apply(write, revision)
                written.add(write.key)
        self._findings.count(Rule.INTEGRITY, len(events))
        for key, event in events.items():
            if key not in written:
                self._check_unrequested(event)
                self.store.add(event)

    def _find_writer(self, events: list[Version]) -> Operation | None:
        for event in events:
            if event.value and (writer := self._by_value.get(_last_part(event.value))):
                return writer
        # Deletes of one key are interchangeable, and the oldest one fits wherever another does.
        if events[0].value is None and (deletes := self._unknown_deletes[events[0].key]):
            return deletes.pop(0)
        return None

    def _check_writer(self, writer: Operation, revision: int) -> None:
        watch = self._watches.get(revision)
        self._findings.count(Rule.EXACTLY_ONCE)
        other = self._applied_at.setdefault(id(writer), revision)
        if other != revision:
            message = f"one write was applied at both revision {revision} and revision {other}"
            self._findings.fail(Rule.EXACTLY_ONCE, message, writer, watch, self._watches.get(other))
        if _was_refused(writer):
            message = f"a write was reported as not applied, but it created revision {revision}"
            self._findings.fail(Rule.NOT_APPLIED, message, writer, watch)

    def _check_unrequested(self, event: Version) -> None:
        if event.key.startswith(RECIPES):
            return
        old = self.store.get(event.key, event.revision)
        if event.value is None and (old.lease or old.value in self.deadlines):
            self.expiries.append(event)
        else:
            proof = self._watches[event.revision], self.source(old.revision)
            self._findings.fail(Rule.INTEGRITY, f"no write explains {show(event)}", *proof)

    def _check_none_is_lost(self) -> None:
        for operation in self.completed:
            if operation.has_written and operation.end < self.horizon_time:
                self._findings.count(Rule.DURABILITY)
                if not self.applied_at(operation):
                    message = f"an acknowledged write is in no revision up to {self.horizon}"
                    proof = operation, self.source(self.horizon)
                    self._findings.fail(Rule.DURABILITY, message, *proof)


def reached(operation: Operation) -> int:
    """Return the highest revision in an operation's result."""
    versions = operation.events or operation.reads
    return max([operation.revision, *(each.revision for each in versions)])


def _was_refused(operation: Operation) -> bool:
    return operation.outcome == "not-applied" or (operation.is_ok and not operation.succeeded)


def _last_part(value: str) -> str:
    return value.rpartition("+")[2]
