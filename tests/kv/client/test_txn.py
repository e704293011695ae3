"""kv/client/txn.py: a transaction reads one state, sees its own writes, may be overtaken."""

from typing import Any, TypeVar

import pytest

from kvorum.kv.client.op import Request, compact, create_space, delete, get, in_space, put
from kvorum.kv.client.txn import Steps, TxnBuffer
from kvorum.kv.commands.command import Key, Rejected, Signed, Value
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.increment import Increment
from kvorum.kv.commands.put import Append, Put
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill, values_of

T = TypeVar("T")


@pytest.fixture
def draft() -> TxnBuffer:
    """One that has read and written nothing."""
    return TxnBuffer(timeout=None)


def ask(keys: Model, dialogue: Steps[T], questions: int | None = None) -> T:
    """Answer all that it asks the cluster, which must be so many questions, if that is told."""
    asked = 0
    try:
        request = next(dialogue)
        while True:
            asked += 1
            request = dialogue.send(do(keys, request))
    except StopIteration as end:
        assert questions in (None, asked)
        found: T = end.value
        return found


def test_a_transaction_reads_one_state(keys, draft):
    """That of its first read, whatever others write meanwhile."""
    fill(keys, {"a": "1", "b": "1"})
    assert ask(keys, draft.get(b"a")) == b"1"
    fill(keys, {"a": "2", "b": "2", "c": "2"})

    assert ask(keys, draft.get(b"a"), questions=0) == b"1"
    assert ask(keys, draft.get(b"b")) == b"1"
    assert ask(keys, draft.get(b"c")) is None
    assert ask(keys, draft.scan("", "", "")) == [(b"a", b"1"), (b"b", b"1")]


def test_a_transaction_sees_its_own_writes(keys, draft):
    """Each kind of them, in their order, for a key and in a range; nobody else sees any."""
    fill(keys, {"a": "1", "b": "1", "n": "5", "x": "1"})
    before = values_of(keys)
    for command in (
        Put(Key(b"a"), Value(b"2")),
        Append(Key(b"a"), Value(b"3")),
        Delete(Key(b"b")),
        Increment(Key(b"n"), Signed(2)),
        Append(Key(b"new"), Value(b"4")),
        Put(Key(b"y"), Value(b"outside of the range")),
    ):
        draft.write(command)

    found = {key: ask(keys, draft.get(key.encode())) for key in ("a", "b", "n", "new", "x")}
    assert found == {"a": b"23", "b": None, "n": b"7", "new": b"4", "x": b"1"}
    everything = [(b"a", b"23"), (b"n", b"7"), (b"new", b"4"), (b"x", b"1")]
    assert ask(keys, draft.scan(None, "a", "y")) == everything
    assert values_of(keys) == before

    assert ask(keys, draft.commit(), questions=1)
    assert values_of(keys) == dict([*everything, (b"y", b"outside of the range")])


def test_a_write_that_is_impossible_is_found_by_reading(keys, draft):
    """The program hears of it before it relies on it."""
    fill(keys, {"a": "text"})
    draft.write(Increment(Key(b"a"), Signed(1)))

    with pytest.raises(Rejected) as rejected:
        ask(keys, draft.get(b"a"))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER


def test_without_writes_nothing_is_sent_at_the_end(keys, draft):
    """What was read was true at one moment, so it cannot be overtaken."""
    fill(keys, {"a": "1"})
    ask(keys, draft.get(b"a"))
    fill(keys, {"a": "2"})

    assert ask(keys, draft.commit(), questions=0)


CONFLICTS: dict[str, list[Request[Any]]] = {
    "a key is set again, to the same value": [put("a", "1")],
    "a key is deleted": [delete("a")],
    "a missing key is set": [put("missing", "1")],
    "a key of a range is set": [put("r/1", "2")],
    "a range gets another key": [put("r/0", "1")],
    "a key of a range is deleted": [delete("r/1")],
    "a key of a range comes and goes": [put("r/0", "1"), delete("r/0")],
}


@pytest.mark.parametrize("name", CONFLICTS)
def test_a_transaction_whose_reads_have_changed_writes_nothing(keys, draft, name):
    """It would be based on what is not true any more."""
    fill(keys, {"a": "1", "r/1": "1"})
    for key in ("a", "missing"):
        ask(keys, draft.get(key.encode()))
    ask(keys, draft.scan("r/", "", ""))
    draft.write(Put(Key(b"result"), Value(b"1")))
    for request in CONFLICTS[name]:
        do(keys, request)

    assert not ask(keys, draft.commit(), questions=1)
    assert b"result" not in values_of(keys)


def test_what_was_not_read_may_change(keys, draft):
    """Also a key that is only written; one that is missing again is as it was read."""
    fill(keys, {"a": "1", "only written": "1"})
    for key in ("a", "missing"):
        ask(keys, draft.get(key.encode()))
    ask(keys, draft.scan("r/", "", ""))
    draft.write(Append(Key(b"only written"), Value(b"3")))
    fill(keys, {"only written": "2", "other": "2", "r": "2", "missing": "2"})
    do(keys, delete("missing"))

    assert ask(keys, draft.commit())
    assert values_of(keys)[b"only written"] == b"23"


def test_a_transaction_that_takes_too_long_hears_that_its_state_is_forgotten(keys, draft):
    """At its next read, or at its end if it has read a range."""
    fill(keys, {"a": "1", "b": "1"})
    ask(keys, draft.scan("a", "", ""))
    draft.write(Put(Key(b"result"), Value(b"1")))
    fill(keys, {"c": "1", "d": "1"})
    do(keys, compact(5))

    for dialogue in (draft.get(b"b"), draft.commit()):
        with pytest.raises(Rejected) as rejected:
            ask(keys, dialogue)
        assert rejected.value.code == ErrorCode.COMPACTED


def test_a_transaction_reaches_into_spaces(keys, draft):
    """It is overtaken there as anywhere else."""
    do(keys, create_space("jobs"))
    do(keys, in_space(b"jobs", put("a", "1")))
    other = TxnBuffer(timeout=None)
    for each in (draft, other):
        assert ask(keys, each.get(b"a", b"jobs")) == b"1"
        assert ask(keys, each.get(b"a")) is None
        assert ask(keys, each.scan("", "", "", b"jobs")) == [(b"a", b"1")]
        each.write(Put(Key(b"a"), Value(b"2")), b"jobs")
        each.write(Put(Key(b"a"), Value(b"home")))
        assert ask(keys, each.get(b"a", b"jobs")) == b"2"

    assert ask(keys, draft.commit())
    assert not ask(keys, other.commit())

    assert do(keys, in_space(b"jobs", get("a"))) == b"2"
    assert do(keys, get("a")) == b"home"
