"""The buffer of an interactive transaction: snapshot reads, own writes and conflicts."""

from typing import Any

import pytest

from kvorum.kv.clerk.op import Request, create_space, delete, get, in_space, put
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.clerk.txn_buffer import RequestProcedure, TxnBuffer
from kvorum.kv.commands.command import Key, Rejected, Signed, Value
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.put import Append, Put
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill, values_of


@pytest.fixture
def buffer() -> TxnBuffer:
    return TxnBuffer(timeout=None)


def run[T](model: Model, steps: RequestProcedure[T], requests: int | None = None) -> T:
    """Execute the requests of `steps`, optionally checking how many there are."""
    sent = 0
    try:
        request = next(steps)
        while True:
            sent += 1
            request = steps.send(do(model, request))
    except StopIteration as end:
        assert requests in (None, sent)
        result: T = end.value
        return result


def test_all_reads_see_the_revision_of_the_first(model, buffer):
    fill(model, {"a": "1", "b": "1"})
    assert run(model, buffer.get(b"a")) == b"1"
    fill(model, {"a": "2", "b": "2", "c": "2"})

    assert run(model, buffer.get(b"a"), requests=0) == b"1"
    assert run(model, buffer.get(b"b")) == b"1"
    assert run(model, buffer.get(b"c")) is None
    assert run(model, buffer.scan("", "", "")) == [(b"a", b"1"), (b"b", b"1")]


def test_a_transaction_sees_its_own_writes_and_nobody_else_does(model, buffer):
    fill(model, {"a": "1", "b": "1", "n": "5", "x": "1"})
    before = values_of(model)
    for command in (
        Put(Key(b"a"), Value(b"2")),
        Append(Key(b"a"), Value(b"3")),
        Delete(Key(b"b")),
        Increment(Key(b"n"), Signed(2)),
        Append(Key(b"new"), Value(b"4")),
        Put(Key(b"y"), Value(b"outside of the range")),
    ):
        buffer.write(command)

    result = {key: run(model, buffer.get(key.encode())) for key in ("a", "b", "n", "new", "x")}
    assert result == {"a": b"23", "b": None, "n": b"7", "new": b"4", "x": b"1"}
    everything = [(b"a", b"23"), (b"n", b"7"), (b"new", b"4"), (b"x", b"1")]
    assert run(model, buffer.scan(None, "a", "y")) == everything
    assert values_of(model) == before

    assert run(model, buffer.commit(), requests=1)
    assert values_of(model) == dict([*everything, (b"y", b"outside of the range")])


def test_reading_a_key_reveals_an_impossible_buffered_write(model, buffer):
    fill(model, {"a": "text"})
    buffer.write(Increment(Key(b"a"), Signed(1)))

    with pytest.raises(Rejected) as rejected:
        run(model, buffer.get(b"a"))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER


def test_a_read_only_transaction_commits_without_a_request(model, buffer):
    fill(model, {"a": "1"})
    run(model, buffer.get(b"a"))
    fill(model, {"a": "2"})

    assert run(model, buffer.commit(), requests=0)


CONFLICTS: dict[str, list[Request[Any]]] = {
    "a key is set again, to the same value": [put("a", "1")],
    "a key is deleted": [delete("a")],
    "a missing key is set": [put("missing", "1")],
    "a key of a range is set": [put("r/1", "2")],
    "a range gets another key": [put("r/0", "1")],
    "a key of a range is deleted": [delete("r/1")],
    "a key of a range is created and deleted": [put("r/0", "1"), delete("r/0")],
}


@pytest.mark.parametrize("name", CONFLICTS)
def test_a_conflict_writes_nothing(model, buffer, name):
    fill(model, {"a": "1", "r/1": "1"})
    for key in ("a", "missing"):
        run(model, buffer.get(key.encode()))
    run(model, buffer.scan("r/", "", ""))
    buffer.write(Put(Key(b"result"), Value(b"1")))
    for request in CONFLICTS[name]:
        do(model, request)

    assert not run(model, buffer.commit(), requests=1)
    assert b"result" not in values_of(model)


def test_changes_outside_the_read_set_are_not_conflicts(model, buffer):
    fill(model, {"a": "1", "only written": "1"})
    for key in ("a", "missing"):
        run(model, buffer.get(key.encode()))
    run(model, buffer.scan("r/", "", ""))
    buffer.write(Append(Key(b"only written"), Value(b"3")))
    fill(model, {"only written": "2", "other": "2", "r": "2", "missing": "2"})
    do(model, delete("missing"))

    assert run(model, buffer.commit())
    assert values_of(model)[b"only written"] == b"23"


def test_compaction_fails_the_next_read_or_a_commit_with_a_range(model, buffer):
    fill(model, {"a": "1", "b": "1"})
    run(model, buffer.scan("a", "", ""))
    buffer.write(Put(Key(b"result"), Value(b"1")))
    fill(model, {"c": "1", "d": "1"})
    do(model, compact(5))

    for steps in (buffer.get(b"b"), buffer.commit()):
        with pytest.raises(Rejected) as rejected:
            run(model, steps)
        assert rejected.value.code == ErrorCode.COMPACTED


def test_conflicts_are_detected_across_spaces(model, buffer):
    do(model, create_space("jobs"))
    do(model, in_space(b"jobs", put("a", "1")))
    other = TxnBuffer(timeout=None)
    for each in (buffer, other):
        assert run(model, each.get(b"a", b"jobs")) == b"1"
        assert run(model, each.get(b"a")) is None
        assert run(model, each.scan("", "", "", b"jobs")) == [(b"a", b"1")]
        each.write(Put(Key(b"a"), Value(b"2")), b"jobs")
        each.write(Put(Key(b"a"), Value(b"default")))
        assert run(model, each.get(b"a", b"jobs")) == b"2"

    assert run(model, buffer.commit())
    assert not run(model, other.commit())

    assert do(model, in_space(b"jobs", get("a"))) == b"2"
    assert do(model, get("a")) == b"default"
