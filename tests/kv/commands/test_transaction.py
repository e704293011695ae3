"""kv/commands/transaction.py: what is compared, what is done, and what is taken for either."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from kvorum.kv.client.op import (
    Request,
    TxnResult,
    append,
    compact,
    compare_and_set,
    count_page,
    create,
    delete,
    delete_range,
    get,
    increment,
    lookup,
    page,
    put,
)
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.commands import LIGHT, OPERATIONS, encode
from kvorum.kv.commands import transaction as transaction_file
from kvorum.kv.commands.command import (
    HEAVY,
    LONG,
    NAME_BYTES_MAX,
    Bound,
    Key,
    Parts,
    Rejected,
    Value,
    weight,
)
from kvorum.kv.commands.delete import Delete
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.commands.scan import Count
from kvorum.kv.commands.transaction import (
    CREATE_REVISION,
    LIGHT_TXN_SIZE_MAX,
    MOD_REVISION,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    Transaction,
)
from kvorum.kv.commands.validate import LIST_LENGTH_MAX, NESTING_MAX, SizeLimits, Validator
from kvorum.messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT, Operation, WriteRequest
from kvorum.messages.client_codec import encode as encode_message
from kvorum.messages.codec import INTEGER_MAX, CodecError
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill, values_of

GOLDEN = [
    (
        Transaction(
            Parts((Compare(1, 0, b"k", b"k\0", 0),)),
            Parts((Put(Key(b"k"), Value(b"v")),)),
            Parts((Count(Bound(b"a"), Bound(b"b"), 5),)),
        ),
        (33, ((1, 0, b"k", b"k\0", 0, None),), ((1, b"k", b"v"),), ((97, b"a", b"b", 5),)),
    ),
    (
        Transaction(
            Parts((Compare(1, 0, b"k", b"k\0", 0),)),
            Parts((Put(Key(b"k"), Value(b"v")),)),
            Parts((Get(Key(b"k")),)),
        ),
        (144, ((1, 0, b"k", b"k\0", 0, None),), ((1, b"k", b"v"),), ((64, b"k", 0),)),
    ),
    (Transaction(Parts(()), Parts((Delete(Key(b"k")),)), Parts(())), (16, (), ((3, b"k"),), ())),
]
"""Each operation as it travels; test_definition.py checks it."""

Requests = list[Request[Any]]

EQUAL, DIFFERENT, LESS, GREATER = range(4)


def holds(keys, what, relation, operand, first=b"k", last=None):
    """Whether that is true of a key, or of a range."""
    compare = Compare(what, relation, first, first + b"\0" if last is None else last, operand)
    return do(keys, transaction([compare])).succeeded


@pytest.mark.parametrize(
    ("what", "less", "equal", "more"),
    [
        (VALUE, b"a", b"m", b"ma"),
        (VERSION, 1, 2, 3),
        (CREATE_REVISION, 2, 3, 4),
        (MOD_REVISION, 3, 4, 5),
    ],
)
def test_a_key_is_compared_by_its_value_or_its_revisions(keys, what, less, equal, more):
    """Each of the four relations."""
    fill(keys, {"other": "x", "k": "a"})
    fill(keys, {"k": "m"})

    found = {
        relation: [holds(keys, what, relation, operand) for operand in (less, equal, more)]
        for relation in range(4)
    }

    assert found == {
        EQUAL: [False, True, False],
        DIFFERENT: [True, False, True],
        LESS: [False, False, True],
        GREATER: [True, False, False],
    }


@pytest.mark.parametrize("last", [None, b"l"], ids=["a key", "a range"])
def test_what_is_missing_has_version_0_and_no_value(keys, last):
    """As in etcd: no compare with its value holds, not even that it is different."""
    fill(keys, {"j": "1", "l": "1"})

    for what in (VERSION, CREATE_REVISION, MOD_REVISION):
        assert holds(keys, what, EQUAL, 0, last=last)
        assert not holds(keys, what, GREATER, 0, last=last)
    for relation in range(4):
        assert not holds(keys, VALUE, relation, b"", last=last)


def test_a_compare_of_a_range_holds_for_every_key_in_it(keys):
    """The last key is not in it; an empty bound is none."""
    fill(keys, {"a": "1", "b": "1", "c": "2"})

    assert holds(keys, VALUE, EQUAL, b"1", b"a", b"c")
    assert not holds(keys, VALUE, EQUAL, b"1", b"a", b"c\0")
    assert not holds(keys, VALUE, EQUAL, b"1", b"", b"")
    assert holds(keys, VERSION, EQUAL, 1, b"", b"")


def test_a_range_is_unchanged_until_a_key_of_it_is_set_or_deleted(keys):
    """A key that came and went has changed it too, though nothing is left to see."""
    fill(keys, {"a": "1", "b": "1", "c": "1"})

    assert holds(keys, UNCHANGED, EQUAL, 2, b"a", b"b")
    assert not holds(keys, UNCHANGED, EQUAL, 2, b"a", b"c")
    fill(keys, {"aa": "1"})
    do(keys, delete("aa"))
    assert not holds(keys, UNCHANGED, EQUAL, 4, b"a", b"b")
    assert holds(keys, UNCHANGED, EQUAL, 6, b"", b"")


def test_a_range_counts_as_changed_when_nobody_can_know(keys, monkeypatch):
    """At level 1 after very many revisions; of forgotten ones the caller is told that they are."""
    keys.level = 1
    monkeypatch.setattr(transaction_file, "UNCHANGED_REVISIONS_MAX", 2)
    fill(keys, {"a": "1", "b": "1", "c": "1"})

    assert holds(keys, UNCHANGED, EQUAL, 2, b"x", b"y")
    assert not holds(keys, UNCHANGED, EQUAL, 1, b"x", b"y")
    do(keys, compact(3))
    for revision, reason in ((2, ErrorCode.COMPACTED), (5, ErrorCode.FUTURE_REVISION)):
        with pytest.raises(Rejected) as rejected:
            holds(keys, UNCHANGED, EQUAL, revision, b"x", b"y")
        assert rejected.value.code == reason


ALL = Compare(VERSION, EQUAL, b"", b"", 1)
WORK: dict[str, tuple[list[Compare], Requests]] = {
    "a compare of many keys": ([ALL], []),
    "compares of some keys": ([ALL._replace(last=b"d")] * 2, []),
    "ranges that have not changed": ([Compare(UNCHANGED, EQUAL, b"x", b"y", 5)] * 6, []),
    "counts of some keys": ([], [count_page(last="d")] * 2),
    "pages of some keys": ([], [page(last="d")] * 2),
    "deletions of some keys": ([], [delete_range(last="d"), delete_range("d")]),
    "many parts": ([], [get("a")] * 6),
    "parts of parts": ([], [transaction(then=[get("a")] * 2)] * 2),
}


@pytest.mark.parametrize("name", WORK)
def test_the_work_of_a_transaction_has_a_bound(keys, monkeypatch, name):
    """K6: of all its parts together, as everybody else waits; beyond it nothing is done."""
    monkeypatch.setattr(transaction_file, "STEPS_MAX", 5)
    fill(keys, {"a": "1", "b": "1", "c": "1", "d": "1"})
    do(keys, transaction([ALL], [put("e", "1")]))  # as much as it may do
    fill(keys, {"f": "1"})
    before = values_of(keys)
    when, then = WORK[name]

    with pytest.raises(Rejected) as rejected:
        do(keys, transaction(when, then))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_MANY_KEYS, 5)
    assert values_of(keys) == before


def test_if_one_compare_does_not_hold_the_others_operations_are_done(keys):
    """And each result is what its own function makes of it."""
    fill(keys, {"k": "1"})
    yes, no = (Compare(VALUE, EQUAL, b"k", b"k\0", value) for value in (b"1", b"2"))
    then: Requests = [put("k", "2"), get("k"), get("missing"), increment("k", 5)]
    otherwise: Requests = [lookup("missing"), delete("k")]

    assert do(keys, transaction([yes], then, otherwise)) == TxnResult(True, [3, b"2", b"", 7])
    assert do(keys, transaction([no, yes], then, otherwise)) == TxnResult(False, [None, True])


def test_a_transaction_is_one_revision(keys):
    """However much it changes, and however often one key; one that only reads makes none."""
    fill(keys, {"a": "1"})
    changes: Requests = [put("b", "1"), append("b", "2"), delete("a"), put("b", "3")]

    done = do(keys, transaction(then=[*changes, lookup("b")]))

    assert done.results[:4] == [3, 3, True, 3]
    assert done.results[4] == (b"b", b"3", 1, 3, 3, 0)
    assert keys.revision == 3
    do(keys, transaction(then=[get("b"), delete("a")]))
    assert keys.revision == 3


def test_reads_see_what_was_written_before_them(keys):
    """Of a key and of a range; as of an earlier revision they don't."""
    fill(keys, {"a": "1"})
    reads: Requests = [get("a"), get("a", revision=2), count_page(), page("b")]

    done = do(keys, transaction(then=[put("a", "2"), put("b", "3"), *reads]))

    now, then, counted, found = done.results[2:]
    assert (now, then, counted.found) == (b"2", b"1", 2)
    assert [item.value for item in found.items] == [b"3"]


def test_a_transaction_may_hold_another_one(keys):
    """Its compares see what was written before them, and all of it is one revision."""
    exists = Compare(VERSION, GREATER, b"k", b"k\0", 0)
    inner = transaction([exists], [append("k", "b")], [put("k", "other")])

    done = do(keys, transaction(then=[put("k", "a"), inner, get("k")]))

    assert done.results == [2, TxnResult(True, [2]), b"ab"]
    assert keys.revision == 2


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_part_that_is_rejected_undoes_everything(keys, is_nested):
    """Also what was forgotten, and what a transaction within it has done."""
    fill(keys, {"a": "1", "b": "x"})
    parts: Requests = [put("a", "2"), delete_range("b"), put("b", "x"), compact(3)]
    if is_nested:
        parts = [transaction(then=parts)]

    with pytest.raises(Rejected) as rejected:
        do(keys, transaction(then=[*parts, increment("b")]))

    assert rejected.value.code == ErrorCode.NOT_A_NUMBER
    assert values_of(keys) == {b"a": b"1", b"b": b"x"}
    assert (keys.revision, keys.compacted) == (3, 0)


def test_the_results_of_a_transaction_have_a_bound(keys, monkeypatch):
    """Its session keeps them until the client has them."""
    monkeypatch.setattr(transaction_file, "RESULT_BYTES_MAX", 100)
    fill(keys, {"k": "x" * 60})

    do(keys, transaction(then=[get("k")]))
    with pytest.raises(Rejected) as rejected:
        do(keys, transaction(then=[put("l", "1"), get("k"), get("k")]))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 100)
    assert b"l" not in values_of(keys)


def test_a_value_is_set_if_it_is_the_expected_one(keys):
    """None: if there is none. An empty value is one."""
    assert not do(keys, compare_and_set("k", "", "new"))
    assert do(keys, create("k", ""))
    assert not do(keys, create("k", "other"))
    assert do(keys, compare_and_set("k", "", "new"))
    assert not do(keys, compare_and_set("k", None, "other"))

    assert values_of(keys) == {b"k": b"new"}


PUT: Operation = (1, b"k", b"v")
COMPARE = (VERSION, EQUAL, b"a", b"b", 0, None)


def nested(depth: int) -> Operation:
    """A transaction in so many others."""
    operation = PUT
    for _ in range(depth + 1):
        operation = (33, (), (), (operation,))
    return operation


def compared(**changed: object) -> Operation:
    """A transaction with a compare of which something is as told."""
    fields = Compare(*COMPARE)._asdict() | changed
    return 33, (tuple(fields.values()),), (), ()


GARBAGE: dict[str, Operation] = {
    "parts that are a list of bytes": (33, (), (b"put",), ()),
    "parts that are no array": (33, (), b"", ()),
    "an empty part": (33, (), ((),), ()),
    "a part without a number": (33, (), ((b"k", b"v"),), ()),
    "a truth value for a number": (33, (), ((True, b"k", b"v"),), ()),
    "an unknown part": (33, (), (PUT, (126, b"k")), ()),
    "an unknown part that is not done": (33, (), (), ((126, b"k"),)),
    "a part with a field too many": (33, (), ((*PUT, b""),), ()),
    "a part with an empty key": (33, (), ((3, b""),), ()),
    "too many transactions within each other": nested(NESTING_MAX),
    "a compare that is no array": (33, (5,), (), ()),
    "a short compare": (33, (COMPARE[:4],), (), ()),
    "a long compare": (33, ((*COMPARE, 0),), (), ()),
    "a compare of nothing that is known": compared(what=6),
    "a compare of a truth value": compared(what=True),
    "a compare below all": compared(what=-1),
    "an unknown relation": compared(relation=4),
    "a relation that is a truth value": compared(relation=True),
    "a range that is text": compared(first="a"),
    "a range without an end": compared(last=None),
    "a version that is a value": compared(operand=b""),
    "a version below 0": compared(operand=-1),
    "a revision that cannot be": compared(operand=INTEGER_MAX + 1),
    "a value that is a number": compared(what=VALUE),
    "a value that cannot be": compared(what=VALUE, operand=bytes(VALUE_BYTES_LIMIT + 1)),
    "a space that is a number": compared(space=0),
    "a space with too long a name": compared(space=bytes(NAME_BYTES_MAX + 1)),
}


@pytest.mark.parametrize("name", GARBAGE)
def test_what_is_no_transaction_is_not_let_into_the_log(name):
    """C5, K5: there it would stop every node."""
    with pytest.raises(CodecError):
        Validator(OPERATIONS, SizeLimits()).first_too_large((GARBAGE[name],))


ONE_KEY = (VERSION, EQUAL, b"k", b"k\0", 0, None)
READ_KEY = (64, b"k", 0)

KINDS = {
    "writes of keys": (LIGHT, (ONE_KEY,), (PUT,), (PUT,)),
    "reads of keys": (LONG + LIGHT, (ONE_KEY,), (PUT,), (READ_KEY,)),
    "a range": (HEAVY + 1, (), (PUT, (32, b"a", b"b")), ()),
    "a compare of a range": (HEAVY + 1, (COMPARE,), (PUT,), ()),
    "a search for changes": (HEAVY + 1, ((UNCHANGED, *ONE_KEY[1:]),), (PUT,), ()),
    "many operations": (HEAVY + 1, (), (PUT,) * LIGHT_TXN_SIZE_MAX, (PUT,)),
    "many compares": (HEAVY + 1, (ONE_KEY,) * (LIGHT_TXN_SIZE_MAX + 1), (), ()),
    "a transaction": (HEAVY + 1, (), ((LIGHT, (), (PUT,), ()),), ()),
}
"""What makes a transaction light, long or heavy."""


@pytest.mark.parametrize("name", KINDS)
def test_a_transaction_may_not_pass_for_a_lighter_one(name):
    """K6: a request may hold thousands of light ones; a heavier number than needed does no harm."""
    kind, *parts = KINDS[name]
    inspector = Validator(OPERATIONS, SizeLimits())
    taken = []
    for number in (LIGHT, LONG + LIGHT, HEAVY + 1):
        with suppress(CodecError):
            assert inspector.first_too_large(((number, *parts),)) is None
            taken.append(number)

    assert taken == [LIGHT, LONG + LIGHT, HEAVY + 1][-len(taken) :]
    assert taken[0] == kind


LIMITS = SizeLimits(key_bytes_max=3, value_bytes_max=5)

WITHIN: dict[str, Callable[[int], Operation]] = {
    "a key": lambda more: (33, (), ((3, bytes(3 + more)),), ()),
    "a value": lambda more: (33, (), (), ((1, b"k", bytes(5 + more)),)),
    "a value further in": lambda more: (33, (), ((33, (), ((2, b"k", bytes(5 + more)),), ()),), ()),
    "its operations": lambda more: (33, (), (PUT,) * (LIST_LENGTH_MAX + more), ()),
    "its compares": lambda more: (33, (COMPARE,) * (LIST_LENGTH_MAX + more), (), ()),
}


@pytest.mark.parametrize("name", WITHIN)
def test_the_limits_hold_within_a_transaction(name):
    """What is as long as its limit passes; one byte or one part more is refused as too large."""
    inspector = Validator(OPERATIONS, LIMITS)

    assert inspector.first_too_large((WITHIN[name](0),)) is None
    assert inspector.first_too_large((WITHIN[name](1),)) == 0


def test_a_transaction_fits_into_a_request():
    """A server does not even read a longer one, so its clerk would wait in vain."""
    some = [put(f"{number}", bytes(VALUE_BYTES_LIMIT // 2)) for number in range(4)]
    inspector = Validator(OPERATIONS, SizeLimits())
    wholes = [encode(transaction(then=some[:count]).command) for count in (2, 3)]

    places = [inspector.first_too_large((whole,)) for whole in wholes]

    assert places == [None, 0]
    for operations in (
        (PUT,) * LIST_LENGTH_MAX,
        tuple(encode(found.command) for found in some[:2]),
    ):
        whole = (33, (COMPARE,), operations, ())
        length = len(encode_message(WriteRequest(INTEGER_MAX, INTEGER_MAX, INTEGER_MAX, (whole,))))
        assert length <= weight(whole) + 100


def test_transactions_may_lie_in_each_other_to_a_bound():
    """So deep and no deeper; the next one is among the garbage above."""
    assert Validator(OPERATIONS, SizeLimits()).first_too_large((nested(NESTING_MAX - 1),)) is None


def test_what_callers_make_is_a_transaction():
    """Whatever the functions for callers build passes the inspection."""
    inner = transaction([Compare(*COMPARE)], [put("k", "v"), get("k")], [page(), count_page()])

    operation = encode(transaction(then=[inner, create("k", "v")]).command)

    assert Validator(OPERATIONS, SizeLimits()).first_too_large((operation,)) is None


def test_a_compare_of_too_long_a_key_is_too_large():
    """It does not get into the log, and the caller is told the limit."""
    operation = compared(last=bytes(KEY_BYTES_LIMIT + 2))

    assert Validator(OPERATIONS, SizeLimits()).first_too_large((operation,)) == 0
