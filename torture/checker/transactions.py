"""Strict serializability: every result matches the replay, whose order agrees with real time."""

from bisect import bisect_right
from itertools import zip_longest

from ..history import Operation, Version
from .findings import Findings, Rule
from .model import Store, show
from .replay import Replay


def check_results(replay: Replay, findings: Findings) -> None:
    """Compare each operation's reads and conditions with the state that it ran in."""
    writes = [(each.start, revision) for revision, each in sorted(replay.writers.items())]
    for operation in replay.operations:
        if written := replay.applied_at(operation):
            revision = written - 1
        elif not operation.is_ok or operation.watch or operation.has_written:
            continue
        elif operation.at or operation.revision:
            revision = operation.at or operation.revision
        elif _read_keys(operation, replay.store) and operation.end < replay.horizon_time:
            revision = _locate(operation, replay, writes)
        else:
            continue
        if revision <= replay.horizon:
            _check_condition(operation, revision, replay, findings)
            if operation.is_ok:
                _check_reads(operation, revision, replay, findings)


def check_real_time(replay: Replay, findings: Findings) -> None:
    """Check that no operation is ordered before a revision that was seen before it began."""
    for operation in replay.operations:
        written = operation.revision if operation.has_written else 0
        if written := written or replay.applied_at(operation):
            _check_write_time(operation, written, replay, findings)
        elif operation.is_ok and operation.revision and not (operation.watch or operation.at):
            _check_read_time(operation, replay, findings)


def check_client_order(replay: Replay, findings: Findings) -> None:
    latest: dict[str, Operation] = {}
    for operation in replay.completed:
        if operation.has_written and operation.revision:
            earlier = latest.get(operation.client)
            latest[operation.client] = operation
            if earlier and operation.start < earlier.end:
                findings.count(Rule.CLIENT_ORDER)
                if operation.revision < earlier.revision:
                    message = f"a write of {operation.client} overtook an earlier one"
                    findings.fail(Rule.CLIENT_ORDER, message, operation, earlier)


def _check_write_time(write: Operation, revision: int, replay: Replay, findings: Findings) -> None:
    findings.count(Rule.REAL_TIME)
    if witness := replay.sightings.first(revision, before=write.start):
        newer = replay.seen_by(witness)
        message = f"a write got revision {revision} after a client had seen {newer}"
        findings.fail(Rule.REAL_TIME, message, write, witness)


def _check_read_time(read: Operation, replay: Replay, findings: Findings) -> None:
    findings.count(Rule.REAL_TIME)
    findings.count(Rule.FRESH_READS)
    witness = replay.sightings.first(read.revision + 1, before=read.start)
    if not witness:
        return
    for key in _read_keys(read, replay.store):
        new = replay.store.following(key, read.revision)
        if new and (seen := replay.sightings.first(new.revision, before=read.start)):
            old, writer = replay.store.get(key, read.revision), replay.source(new.revision)
            if writer and writer.is_ok and writer.end < read.start:
                seen = writer
            message = (
                f"stale read: it saw {show(old)}, but {show(new)} was committed at least"
                f" {1000 * (read.start - seen.end):.1f} ms before it began"
            )
            findings.fail(
                Rule.FRESH_READS, message, read, replay.source(old.revision), writer, seen
            )
            return
    newer = replay.seen_by(witness)
    message = f"a call ran at revision {read.revision} after a client had seen {newer}"
    findings.fail(Rule.REAL_TIME, message, read, witness)


def _check_condition(call: Operation, revision: int, replay: Replay, findings: Findings) -> None:
    if call.kind == "delete":
        actual = [replay.store.get(each.key, revision) for each in call.writes]
        holds = any(each.value is not None for each in actual)
    elif call.when:
        actual = [replay.store.get(each.key, revision) for each in call.when]
        holds = [each.value for each in actual] == [each.value for each in call.when]
    else:
        return
    findings.count(Rule.SERIALIZABLE)
    if holds != bool(replay.applied_at(call)):
        result = "was skipped" if holds else "was applied"
        message = f"a conditional write {result} although {', '.join(map(show, actual))}"
        sources = [replay.source(each.revision) for each in actual]
        findings.fail(Rule.SERIALIZABLE, message, call, *sources)


def _check_reads(call: Operation, revision: int, replay: Replay, findings: Findings) -> None:
    rule = Rule.DURABILITY if call.kind == "final scan" else Rule.SERIALIZABLE
    findings.count(rule, bool(call.keys) or call.prefix is not None)
    if difference := _difference(call, revision, replay.store):
        read, stored = difference
        describe = repr if show(read) == show(stored) else show
        message = (
            f"a read returned {describe(read)}, but revision {revision} has {describe(stored)}"
        )
        sources = replay.source(stored.revision), replay.source(read.revision)
        findings.fail(rule, message, call, *sources)


def _difference(call: Operation, revision: int, store: Store) -> tuple[Version, Version] | None:
    """Return the first version that a call read and the model does not have, and the model's."""
    expected = [store.get(key, revision) for key in _read_keys(call, store)]
    if call.prefix is not None:
        expected = [each for each in expected if each.value is not None]
    for read, stored in zip_longest(call.reads, expected):
        if read is None or (stored and stored.key < read.key):
            return Version(stored.key, None), stored
        if stored is None or stored.key != read.key:
            return read, store.get(read.key, revision)
        if read not in (stored, Version(stored.key, stored.value)):
            return read, stored
    return None


def _locate(read: Operation, replay: Replay, writes: list[tuple[float, int]]) -> int:
    """Place a read that returned no revision among the states that existed while it ran."""
    first, last = replay.sightings.highest(before=read.start), replay.horizon
    for index in range(bisect_right(writes, first, key=lambda each: each[1]), len(writes)):
        start, revision = writes[index]
        if start > read.end:
            last = revision - 1
            break
    candidates = [first, *(each.revision for each in replay.store.changes(first, last))]
    return next((each for each in candidates if not _difference(read, each, replay.store)), first)


def _read_keys(call: Operation, store: Store) -> list[str]:
    return list(call.keys) if call.prefix is None else store.keys(call.prefix)
