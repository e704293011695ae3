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


def ask(model: Model, dialogue: Steps[T], questions: int | None = None) -> T:
    """Answer all that it asks the cluster, which must be so many questions, if that is told."""
    asked = 0
    try:
        request = next(dialogue)
        while True:
            asked += 1
            request = dialogue.send(do(model, request))
    except StopIteration as end:
        assert questions in (None, asked)
        found: T = end.value
        return found


def test_a_transaction_reads_one_state(model, draft):
    """That of its first read, whatever others write meanwhile."""
    fill(model, {"a": "1", "b": "1"})
    assert ask(model, draft.get(b"a")) == b"1"
    fill(model, {"a": "2", "b": "2", "c": "2"})

    assert ask(model, draft.get(b"a"), questions=0) == b"1"
    assert ask(model, draft.get(b"b")) == b"1"
    assert ask(model, draft.get(b"c")) is None
    assert ask(model, draft.scan("", "", "")) == [(b"a", b"1"), (b"b", b"1")]


def test_a_transaction_sees_its_own_writes(model, draft):
    """Each kind of them, in their order, for a key and in a range; nobody else sees any."""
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
        draft.write(command)

    found = {key: ask(model, draft.get(key.encode())) for key in ("a", "b", "n", "new", "x")}
    assert found == {"a": b"23", "b": None, "n": b"7", "new": b"4", "x": b"1"}
    everything = [(b"a", b"23"), (b"n", b"7"), (b"new", b"4"), (b"x", b"1")]
    assert ask(model, draft.scan(None, "a", "y")) == everything
    assert values_of(model) == before

    assert ask(model, draft.commit(), questions=1)
    assert values_of(model) == dict([*everything, (b"y", b"outside of the range")])


def test_a_write_that_is_impossible_is_found_by_reading(model, draft):
    """The program hears of it before it relies on it."""
    fill(model, {"a": "text"})
    draft.write(Increment(Key(b"a"), Signed(1)))

    with pytest.raises(Rejected) as rejected:
        ask(model, draft.get(b"a"))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER


def test_without_writes_nothing_is_sent_at_the_end(model, draft):
    """What was read was true at one moment, so it cannot be overtaken."""
    fill(model, {"a": "1"})
    ask(model, draft.get(b"a"))
    fill(model, {"a": "2"})

    assert ask(model, draft.commit(), questions=0)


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
def test_a_transaction_whose_reads_have_changed_writes_nothing(model, draft, name):
    """It would be based on what is not true any more."""
    fill(model, {"a": "1", "r/1": "1"})
    for key in ("a", "missing"):
        ask(model, draft.get(key.encode()))
    ask(model, draft.scan("r/", "", ""))
    draft.write(Put(Key(b"result"), Value(b"1")))
    for request in CONFLICTS[name]:
        do(model, request)

    assert not ask(model, draft.commit(), questions=1)
    assert b"result" not in values_of(model)


def test_what_was_not_read_may_change(model, draft):
    """Also a key that is only written; one that is missing again is as it was read."""
    fill(model, {"a": "1", "only written": "1"})
    for key in ("a", "missing"):
        ask(model, draft.get(key.encode()))
    ask(model, draft.scan("r/", "", ""))
    draft.write(Append(Key(b"only written"), Value(b"3")))
    fill(model, {"only written": "2", "other": "2", "r": "2", "missing": "2"})
    do(model, delete("missing"))

    assert ask(model, draft.commit())
    assert values_of(model)[b"only written"] == b"23"


def test_a_transaction_that_takes_too_long_hears_that_its_state_is_forgotten(model, draft):
    """At its next read, or at its end if it has read a range."""
    fill(model, {"a": "1", "b": "1"})
    ask(model, draft.scan("a", "", ""))
    draft.write(Put(Key(b"result"), Value(b"1")))
    fill(model, {"c": "1", "d": "1"})
    do(model, compact(5))

    for dialogue in (draft.get(b"b"), draft.commit()):
        with pytest.raises(Rejected) as rejected:
            ask(model, dialogue)
        assert rejected.value.code == ErrorCode.COMPACTED


def test_a_transaction_reaches_into_spaces(model, draft):
    """It is overtaken there as anywhere else."""
    do(model, create_space("jobs"))
    do(model, in_space(b"jobs", put("a", "1")))
    other = TxnBuffer(timeout=None)
    for each in (draft, other):
        assert ask(model, each.get(b"a", b"jobs")) == b"1"
        assert ask(model, each.get(b"a")) is None
        assert ask(model, each.scan("", "", "", b"jobs")) == [(b"a", b"1")]
        each.write(Put(Key(b"a"), Value(b"2")), b"jobs")
        each.write(Put(Key(b"a"), Value(b"home")))
        assert ask(model, each.get(b"a", b"jobs")) == b"2"

    assert ask(model, draft.commit())
    assert not ask(model, other.commit())

    assert do(model, in_space(b"jobs", get("a"))) == b"2"
    assert do(model, get("a")) == b"home"
