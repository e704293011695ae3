"""kv/commands/: which numbers operations have, and what is taken for an operation."""

from pathlib import Path
from runpy import run_path

import pytest

from kvorum.kv.client.op import Request, in_space, key_of, value_of
from kvorum.kv.commands import FEATURE_LEVEL, OPERATIONS, SINCE, WRITES, encode
from kvorum.kv.commands.command import (
    LARGE_RESULTS_MAX,
    READ,
    Bound,
    Command,
    Key,
    Name,
    Noop,
    Parts,
    Value,
)
from kvorum.kv.commands.delete import DeleteRange
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.members import MoveLeader, RemoveMember, SetLearner, SetMember
from kvorum.kv.commands.put import Put
from kvorum.kv.commands.scan import Count
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.validate import SizeLimits, UnknownOperation, Validator
from kvorum.messages.client import Operation
from kvorum.messages.codec import INTEGER_MAX, CodecError

KEY, VALUE, NAME = Key(b"k"), Value(b"v"), Name(b"s")
FIRST, LAST = Bound(b"a"), Bound(b"b")


def inside(command: Command) -> Command:
    """The same in a space."""
    return in_space(NAME, Request(command)).command


def examples_of_other_files() -> list[tuple[Command, Operation]]:
    """The test file of an operation has its examples, in its own GOLDEN."""
    here = Path(__file__)
    files = sorted(set(here.parent.rglob("test_*.py")) - {here})
    return [example for file in files for example in run_path(str(file))["GOLDEN"]]


GOLDEN = [
    (Noop(), (0,)),
    (SetMember(4, VALUE, VALUE, VALUE), (11, 4, b"v", b"v", b"v")),
    (RemoveMember(4), (12, 4)),
    (SetLearner(4, VALUE, VALUE, VALUE), (15, 4, b"v", b"v", b"v")),
    (MoveLeader(4), (13, 4)),
    (inside(Put(KEY, VALUE)), (31, b"s", (1, b"k", b"v"))),
    (inside(DeleteRange(FIRST, LAST)), (63, b"s", (32, b"a", b"b"))),
    (
        inside(Transaction(Parts(()), Parts((Get(KEY),)), Parts(()))),
        (159, b"s", (144, (), ((64, b"k", 0),), ())),
    ),
    (inside(Get(KEY, 5)), (95, b"s", (64, b"k", 5))),
    (inside(Count(FIRST, LAST, 5)), (127, b"s", (97, b"a", b"b", 5))),
    *examples_of_other_files(),
]


@pytest.mark.parametrize(("command", "operation"), GOLDEN)
def test_an_operation_travels_as_it_always_did(command, operation):
    """Logs on disk and clerks in other languages rely on numbers and fields."""
    assert encode(command) == operation


def test_every_operation_has_an_example():
    """A number that is not in GOLDEN could change, and nobody would notice."""
    assert {operation[0] for _, operation in GOLDEN} == OPERATIONS.keys()


def test_no_operation_is_newer_than_the_program():
    """An operation that is not in SINCE is as old as the first level."""
    assert SINCE.keys() <= WRITES.keys()
    assert all(1 < level <= FEATURE_LEVEL for level in SINCE.values())


@pytest.fixture
def inspector():
    """Of replicated operations, in a cluster with small limits."""
    return Validator(OPERATIONS, SizeLimits(key_bytes_max=3, value_bytes_max=5))


def test_the_first_operation_over_a_limit_is_named(inspector):
    """Of a key, or of a value; what is exactly as long as its limit passes."""
    fits = (1, b"kkk", b"vvvvv")

    assert inspector.first_too_large((fits, (0,), fits)) is None
    assert inspector.first_too_large(()) is None
    assert inspector.first_too_large((fits, (1, b"kkkk", b""), fits)) == 1
    assert inspector.first_too_large((fits, fits, (2, b"k", b"vvvvvv"))) == 2


NO_WRITES = {
    "an unknown number": (126, b"k", b"v"),
    "a negative number": (-1, b"k", b"v"),
    "a field too few": (1, b"k"),
    "a field too many": (1, b"k", b"v", b"w"),
    "a key for nothing": (0, b"k"),
    "a key that is text": (1, "k", b"v"),
    "a value that is text": (1, b"k", "v"),
    "a value that is missing": (1, b"k", None),
    "an empty key": (1, b"", b"v"),
    "an amount that is bytes": (4, b"k", b"5"),
    "an amount that is a truth value": (4, b"k", True),
    "an amount below every number": (4, b"k", -INTEGER_MAX - 1),
    "a revision below 0": (5, -1),
    "a read": (64, b"k", 0),
}


@pytest.mark.parametrize("name", NO_WRITES)
def test_what_is_no_operation_is_a_clients_fault(name, inspector):
    """C5: wherever it stands, it must not come into the log."""
    with pytest.raises(CodecError):
        inspector.first_too_large(((1, b"k", b"v"), NO_WRITES[name]))


def test_a_heavy_operation_is_a_request_of_its_own(inspector):
    """K6: the work of a request has a bound, so it holds one of them and nothing else."""
    heavy = (32, b"a", b"b")

    assert inspector.first_too_large((heavy,)) is None
    for operations in ((heavy, heavy), (heavy, (0,)), ((0,), heavy)):
        with pytest.raises(CodecError):
            inspector.first_too_large(operations)


def test_a_request_has_few_operations_that_return_values(inspector):
    """O3: its session has to keep their results."""
    reading = (144, (), ((64, b"k", 0),), ())

    assert inspector.first_too_large((reading,) * LARGE_RESULTS_MAX + ((0,),) * 100) is None
    with pytest.raises(CodecError):
        inspector.first_too_large((reading,) * (LARGE_RESULTS_MAX + 1))


NO_READS = [
    (1, b"k", b"v"),
    (32, b"a", b"b"),
    (64, 5, 0),
    (64, b"", 0),
    (64, "k", 0),
    (64, b"k"),
    (64, b"k", 0, 0),
    (64, b"k", -1),
    (96, b"", b"", 0, 5),
    (63, b"k"),
]


@pytest.mark.parametrize("operation", NO_READS)
def test_what_is_no_read_is_a_clients_fault(operation):
    """Reads have numbers of their own."""
    inspector = Validator(OPERATIONS, SizeLimits(), READ)

    assert inspector.first_too_large(((64, b"k", 0), (65, b"k", 9))) is None
    with pytest.raises(CodecError):
        inspector.first_too_large((operation,))


def test_an_unknown_read_has_an_answer_of_its_own():
    """A clerk of a later version asks for it; the reads beside it must not suffer."""
    inspector = Validator(OPERATIONS, SizeLimits(), READ)

    assert inspector.first_too_large(((64, b"k", 0), (126, b"k"))) is None


@pytest.mark.parametrize(
    "operations",
    [
        ((33, (), ((0,), (126, b"k")), ()),),
        ((0,), (31, b"space", (30, b"k"))),
    ],
)
def test_an_unknown_part_is_the_fault_of_the_whole_operation(inspector, operations):
    """The place is that of the operation that has the number that must be refused."""
    with pytest.raises(UnknownOperation) as unknown:
        inspector.first_too_large(operations)
    assert unknown.value.database == len(operations) - 1


@pytest.mark.parametrize("given", ["grün", "grün".encode(), bytearray("grün".encode())])
def test_callers_give_bytes_or_text(given):
    """Text becomes UTF-8, and bytes stay as they are."""
    for found in (key_of(given), value_of(given)):
        assert found == "grün".encode()
        assert type(found) is bytes


def test_callers_give_nothing_else():
    """A number is no text, and an empty key names nothing."""
    with pytest.raises(ValueError, match="a key is empty"):
        key_of("")
    with pytest.raises(TypeError, match="bytes or str, not int"):
        value_of(5)  # type: ignore[arg-type]
