"""Transactions: compares, execution and validation."""

from collections.abc import Callable
from typing import Any

import pytest

from kvorum.kv.clerk.op import (
    Request,
    TxnResult,
    append,
    compare_and_set,
    count,
    create,
    create_space,
    delete,
    delete_prefix,
    get,
    in_space,
    increment,
    lookup,
    page,
    put,
    txn,
)
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.commands import LIGHT_TXN_SIZE_MAX, cost_of, encode, transaction
from kvorum.kv.commands.command import NAME_BYTES_MAX, Rejected, approximate_size
from kvorum.kv.commands.spec import Cost
from kvorum.kv.commands.transaction import (
    CREATE_REVISION,
    MOD_REVISION,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
)
from kvorum.kv.commands.validate import LIST_LENGTH_MAX, NESTING_MAX, SizeLimits, Validator
from kvorum.messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, Operation, WriteRequest
from kvorum.messages.client_codec import encode as encode_message
from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill, values_of

Requests = list[Request[Any]]

EQUAL, NOT_EQUAL, LESS, GREATER = range(4)


def holds(model, target, relation, operand, start=b"k", end=None):
    """Evaluate one compare of a key or a range."""
    compare = Compare(target, relation, start, start + b"\0" if end is None else end, operand)
    return do(model, txn([compare])).succeeded


@pytest.mark.parametrize(
    ("target", "less", "equal", "greater"),
    [
        (VALUE, b"a", b"m", b"ma"),
        (VERSION, 1, 2, 3),
        (CREATE_REVISION, 2, 3, 4),
        (MOD_REVISION, 3, 4, 5),
    ],
)
def test_every_target_supports_every_relation(model, target, less, equal, greater):
    fill(model, {"other": "x", "k": "a"})
    fill(model, {"k": "m"})

    results = {
        relation: [holds(model, target, relation, operand) for operand in (less, equal, greater)]
        for relation in range(4)
    }

    assert results == {
        EQUAL: [False, True, False],
        NOT_EQUAL: [True, False, True],
        LESS: [False, False, True],
        GREATER: [True, False, False],
    }


@pytest.mark.parametrize("end", [None, b"l"], ids=["a key", "a range"])
def test_missing_key_has_version_0_and_fails_every_value_compare(model, end):
    fill(model, {"j": "1", "l": "1"})

    for target in (VERSION, CREATE_REVISION, MOD_REVISION):
        assert holds(model, target, EQUAL, 0, end=end)
        assert not holds(model, target, GREATER, 0, end=end)
    for relation in range(4):
        assert not holds(model, VALUE, relation, b"", end=end)


def test_range_compare_must_hold_for_every_key(model):
    fill(model, {"a": "1", "b": "1", "c": "2"})

    assert holds(model, VALUE, EQUAL, b"1", b"a", b"c")
    assert not holds(model, VALUE, EQUAL, b"1", b"a", b"c\0")
    assert not holds(model, VALUE, EQUAL, b"1", b"", b"")
    assert holds(model, VERSION, EQUAL, 1, b"", b"")


def test_unchanged_notices_a_key_that_was_created_and_deleted(model):
    fill(model, {"a": "1", "b": "1", "c": "1"})

    assert holds(model, UNCHANGED, EQUAL, 2, b"a", b"b")
    assert not holds(model, UNCHANGED, EQUAL, 2, b"a", b"c")
    fill(model, {"aa": "1"})
    do(model, delete("aa"))
    assert not holds(model, UNCHANGED, EQUAL, 4, b"a", b"b")
    assert holds(model, UNCHANGED, EQUAL, 6, b"", b"")


def test_unchanged_rejects_compacted_and_future_revisions(model):
    fill(model, {"a": "1", "b": "1", "c": "1"})

    do(model, compact(4))
    for revision, code in ((2, ErrorCode.COMPACTED), (5, ErrorCode.FUTURE_REVISION)):
        with pytest.raises(Rejected) as rejected:
            holds(model, UNCHANGED, EQUAL, revision, b"x", b"y")
        assert rejected.value.code == code


def test_failed_compare_runs_the_other_branch(model):
    fill(model, {"k": "1"})
    yes, no = (Compare(VALUE, EQUAL, b"k", b"k\0", value) for value in (b"1", b"2"))
    then: Requests = [put("k", "2"), get("k"), get("missing"), increment("k", 5)]
    otherwise: Requests = [lookup("missing"), delete("k")]

    assert do(model, txn([yes], then, otherwise)) == TxnResult(True, [3, b"2", b"", 7])
    assert do(model, txn([no, yes], then, otherwise)) == TxnResult(False, [None, True])


def test_writes_share_one_revision_and_reads_create_none(model):
    fill(model, {"a": "1"})
    changes: Requests = [put("b", "1"), append("b", "2"), delete("a"), put("b", "3")]

    result = do(model, txn(then=[*changes, lookup("b")]))

    assert result.results[:4] == [3, 3, True, 3]
    assert result.results[4] == (b"b", b"3", 1, 3, 3, 0, 0)
    assert model.revision == 3
    do(model, txn(then=[get("b"), delete("a")]))
    assert model.revision == 3


def test_reads_see_earlier_writes_unless_they_name_a_revision(model):
    fill(model, {"a": "1"})
    reads: Requests = [get("a"), get("a", revision=2), count(), page("b")]

    result = do(model, txn(then=[put("a", "2"), put("b", "3"), *reads]))

    new, old, total, scan = result.results[2:]
    assert (new, old, total) == (b"2", b"1", 2)
    assert [item.value for item in scan.items] == [b"3"]


def test_nested_compares_are_evaluated_before_any_write(model):
    exists = Compare(VERSION, GREATER, b"k", b"k\0", 0)
    inner = txn([exists], [put("k", "other")], [append("k", "b")])

    result = do(model, txn(then=[put("k", "a"), inner, get("k")]))

    assert result.results == [2, TxnResult(False, [2]), b"ab"]
    assert model.revision == 2


@pytest.mark.parametrize("is_nested", [False, True])
def test_rejected_command_rolls_back_the_whole_transaction(model, is_nested):
    fill(model, {"a": "1", "b": "x"})
    parts: Requests = [put("a", "2"), delete_prefix("b"), put("b", "x"), compact(3)]
    if is_nested:
        parts = [txn(then=parts)]

    with pytest.raises(Rejected) as rejected:
        do(model, txn(then=[*parts, increment("b")]))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(model) == {b"a": b"1", b"b": b"x"}
    assert (model.revision, model.compacted) == (3, 0)


def test_large_results_are_limited_only_in_a_space_without_history(model, monkeypatch):
    monkeypatch.setattr(transaction, "RESULT_BYTES_MAX", 100)
    value = b"x" * 120
    reads = txn(then=[put("k", value), get("k"), get("k"), put("k", "later")])
    do(model, create_space("recent", history=0))

    assert do(model, reads).results == [3, value, value, 3]
    with pytest.raises(Rejected) as rejected:
        do(model, in_space("recent", reads))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 200)
    assert do(model, in_space("recent", count())) == 0


def test_create_and_compare_and_set(model):
    assert not do(model, compare_and_set("k", "old", "new"))
    assert do(model, create("k", ""))
    assert not do(model, create("k", "other"))
    assert do(model, compare_and_set("k", "", "new"))
    assert not do(model, compare_and_set("k", None, "other"))

    assert values_of(model) == {b"k": b"new"}


TXN = 16
PUT: Operation = (1, b"k", b"v", None)
COMPARE = (VERSION, EQUAL, b"a", b"b", 0, None)


def nested(depth: int) -> Operation:
    """Build a transaction inside `depth` others."""
    operation = PUT
    for _ in range(depth + 1):
        operation = (TXN, (), (), (operation,))
    return operation


def with_compare(**overrides: object) -> Operation:
    """Build a transaction with one compare, overriding some of its fields."""
    fields = Compare(*COMPARE)._asdict() | overrides
    return TXN, (tuple(fields.values()),), (), ()


INVALID: dict[str, Operation] = {
    "command that is bytes": (TXN, (), (b"put",), ()),
    "branch that is not an array": (TXN, (), b"", ()),
    "empty command": (TXN, (), ((),), ()),
    "command without an opcode": (TXN, (), ((b"k", b"v"),), ()),
    "boolean opcode": (TXN, (), ((True, *PUT[1:]),), ()),
    "unknown opcode": (TXN, (), (PUT, (126, b"k")), ()),
    "unknown opcode in the other branch": (TXN, (), (), ((126, b"k"),)),
    "command with an extra field": (TXN, (), ((*PUT, b""),), ()),
    "command with an empty key": (TXN, (), ((3, b"", None),), ()),
    "watch": (TXN, (), ((24, b"a", b"b", 5, 0, 0, None),), ()),
    "nested too deeply": nested(NESTING_MAX),
    "compare that is not an array": (TXN, (5,), (), ()),
    "compare with missing fields": (TXN, (COMPARE[:4],), (), ()),
    "compare with an extra field": (TXN, ((*COMPARE, 0),), (), ()),
    "unknown target": with_compare(target=7),
    "count beyond a page": with_compare(target=6, operand=1_000),
    "boolean target": with_compare(target=True),
    "negative target": with_compare(target=-1),
    "unknown relation": with_compare(relation=4),
    "boolean relation": with_compare(relation=True),
    "text start": with_compare(start="a"),
    "nil end": with_compare(end=None),
    "bytes version": with_compare(operand=b""),
    "unchanged since a negative revision": with_compare(target=UNCHANGED, operand=-1),
    "operand out of range": with_compare(operand=INTEGER_MAX + 1),
    "integer value": with_compare(target=VALUE),
    "value too large": with_compare(target=VALUE, operand=bytes(VALUE_BYTES_LIMIT + 1)),
    "integer space": with_compare(space=0),
    "space name too long": with_compare(space=bytes(NAME_BYTES_MAX + 1)),
}


@pytest.mark.parametrize("name", INVALID)
def test_invalid_transaction_is_rejected_before_it_reaches_the_log(name):
    with pytest.raises(CodecError):
        Validator(SizeLimits()).first_too_large((INVALID[name],))


ONE_KEY = (VERSION, EQUAL, b"k", b"k\0", 0, None)
GET = (20, b"k", 0, 0, None)

COSTS = {
    "single-key writes": (Cost.LIGHT, (ONE_KEY,), (PUT,), (PUT,)),
    "single-key read": (Cost.LARGE_RESULT, (ONE_KEY,), (PUT,), (GET,)),
    "range delete": (Cost.HEAVY, (), (PUT, (17, b"a", b"b", None)), ()),
    "range compare": (Cost.HEAVY, (COMPARE,), (PUT,), ()),
    "unchanged compare": (Cost.HEAVY, ((UNCHANGED, *ONE_KEY[1:]),), (PUT,), ()),
    "many commands": (Cost.HEAVY, (), (PUT,) * LIGHT_TXN_SIZE_MAX, (PUT,)),
    "many compares": (Cost.HEAVY, (ONE_KEY,) * (LIGHT_TXN_SIZE_MAX + 1), (), ()),
    "nested transaction": (Cost.HEAVY, (), ((TXN, (), (PUT,), ()),), ()),
}


@pytest.mark.parametrize("name", COSTS)
def test_cost_follows_from_the_contents(name):
    cost, *fields = COSTS[name]

    assert cost_of((TXN, *fields)) is cost


LIMITS = SizeLimits(key_bytes_max=3, value_bytes_max=5)

AT_LIMIT: dict[str, Callable[[int], Operation]] = {
    "key": lambda extra: (TXN, (), ((3, bytes(3 + extra), None),), ()),
    "value": lambda extra: (TXN, (), (), ((1, b"k", bytes(5 + extra), None),)),
    "nested value": lambda extra: (TXN, (), (AT_LIMIT["value"](extra),), ()),
    "commands": lambda extra: (TXN, (), (PUT,) * (LIST_LENGTH_MAX + extra), ()),
    "compares": lambda extra: (TXN, (COMPARE,) * (LIST_LENGTH_MAX + extra), (), ()),
}


@pytest.mark.parametrize("name", AT_LIMIT)
def test_size_limits_apply_inside_a_transaction(name):
    validator = Validator(LIMITS)

    assert validator.first_too_large((AT_LIMIT[name](0),)) is None
    assert validator.first_too_large((AT_LIMIT[name](1),)) == 0


def test_accepted_transaction_fits_into_one_request():
    puts = [put(f"{number}", bytes(VALUE_BYTES_LIMIT // 2)) for number in range(4)]
    validator = Validator(SizeLimits())
    txns = [encode(txn(then=puts[:length]).command) for length in (2, 3)]

    indexes = [validator.first_too_large((operation,)) for operation in txns]

    assert indexes == [None, 0]
    for branch in (
        (PUT,) * LIST_LENGTH_MAX,
        tuple(encode(request.command) for request in puts[:2]),
    ):
        operation = (TXN, (COMPARE,), branch, ())
        length = len(
            encode_message(WriteRequest(INTEGER_MAX, INTEGER_MAX, INTEGER_MAX, (operation,)))
        )
        assert length <= approximate_size(operation) + 100


def test_maximum_nesting_is_accepted():
    assert Validator(SizeLimits()).first_too_large((nested(NESTING_MAX - 1),)) is None


def test_transactions_built_by_op_are_valid():
    inner = txn([Compare(*COMPARE)], [put("k", "v"), get("k")], [page(), count()])

    operation = encode(txn(then=[inner, create("k", "v")]).command)

    assert Validator(SizeLimits()).first_too_large((operation,)) is None


def test_compare_of_an_oversized_key_is_too_large():
    operation = with_compare(end=bytes(KEY_BYTES_LIMIT + 2))

    assert Validator(SizeLimits()).first_too_large((operation,)) == 0
