"""The wire format of each command, and the validation of requests."""

import pytest

from kvorum.kv.clerk.op.values import encode_key, to_bytes
from kvorum.kv.commands import COMMANDS, FEATURE_LEVEL, LARGE_RESULTS_MAX, decode, encode
from kvorum.kv.commands.command import Bound, Key, Value
from kvorum.kv.commands.sequences import PutStamped
from kvorum.kv.commands.transaction import PutMany
from kvorum.kv.commands.validate import SizeLimits, UnknownOperation, Validator
from kvorum.messages.client import Operation
from kvorum.messages.codec import INTEGER_MAX, CodecError
from tests.kv.commands.examples import GOLDEN

NOOP, PUT, GET = (0,), (1, b"k", b"v", None), (20, b"k", 0, 0, None)
DELETE_RANGE = (17, b"a", b"b", None)
UNKNOWN = (126, b"k")


@pytest.mark.parametrize(("example", "operation"), GOLDEN)
def test_encoding_is_stable(example, operation):
    assert encode(example.command) == operation
    is_short_form = isinstance(example.command, PutMany)
    assert decode(operation) == (
        example.command.as_transaction() if is_short_form else example.command
    )


def test_every_command_has_a_golden_example():
    assert {operation[0] for _, operation in GOLDEN} == COMMANDS.keys()


def test_no_command_exceeds_the_supported_feature_level():
    assert all(1 <= spec.feature_level <= FEATURE_LEVEL for spec in COMMANDS.values())


@pytest.fixture
def validator():
    return Validator(SizeLimits(key_bytes_max=3, value_bytes_max=5))


def test_reports_the_first_operation_over_a_size_limit(validator):
    fits = (1, b"kkk", b"vvvvv", None)

    assert validator.first_too_large((fits, NOOP, fits)) is None
    assert validator.first_too_large(()) is None
    assert validator.first_too_large((fits, (1, b"kkkk", b"", None), fits)) == 1
    assert validator.first_too_large((fits, fits, (2, b"k", b"vvvvvv", None))) == 2


def test_a_transaction_cannot_multiply_its_size_by_repeating_prefixes():
    put = encode(
        PutStamped(Key(bytes(10_000)), ((Bound(b""), Bound(b""), Value(b""), 0),) * 150, Bound(b""))
    )
    validator = Validator(SizeLimits(value_bytes_max=2**20))

    assert validator.first_too_large(((16, (), (put, put), ()),)) == 0
    assert validator.first_too_large(((16, (), (put,), ()),)) is None


@pytest.mark.slow
def test_a_huge_transaction_is_refused_by_its_count_before_all_of_it_is_checked(validator):
    malformed = (1, "text key", b"v", None)
    wide = (16, (), (NOOP,) * 1_000, ())

    assert validator.first_too_large(((16, (), (wide,) * 90, (malformed,)),)) == 0
    assert validator.first_too_large(((16, (), (wide,) * 80, ()),)) is None


INVALID_WRITES: dict[str, Operation] = {
    "unknown opcode": (126, b"k", b"v", None),
    "negative opcode": (-1, b"k", b"v", None),
    "missing field": (1, b"k", b"v"),
    "extra field": (1, b"k", b"v", None, None),
    "noop with a key": (0, b"k"),
    "text key": (1, "k", b"v", None),
    "text value": (1, b"k", "v", None),
    "text value that is valid base64": (1, b"k", "dnZ2", None),
    "nil value": (1, b"k", None, None),
    "empty key": (1, b"", b"v", None),
    "integer space": (1, b"k", b"v", 1),
    "bytes amount": (4, b"k", b"5", 0, None),
    "boolean amount": (4, b"k", True, 0, None),
    "amount out of range": (4, b"k", -INTEGER_MAX - 1, 0, None),
    "negative revision": (5, -1),
    "lease ID that is not an integer": (9, (b"7",)),
    "more keys than values": (100, (b"k", b"l"), (b"v",), None),
    "empty key among many": (100, (b"k", b""), (b"v", b"v"), None),
    "text value among many": (100, (b"k", b"l"), (b"v", "dnZ2"), None),
    "read": GET,
    "part that is no transaction": (70, 9, 2, 1, (), PUT),
    "two-phase command in a transaction": (16, (), ((72, 9, 1),), ()),
    "import in a transaction, which could not roll it back": (16, (), ((51, 5, 7),), ()),
}


@pytest.mark.parametrize("name", INVALID_WRITES)
def test_invalid_write_is_rejected_before_it_reaches_the_log(name, validator):
    with pytest.raises(CodecError):
        validator.first_too_large((PUT, INVALID_WRITES[name]))


def test_heavy_operation_must_be_alone_in_its_request(validator):
    heavy = DELETE_RANGE

    assert validator.first_too_large((heavy,)) is None
    for operations in ((heavy, heavy), (heavy, NOOP), (NOOP, heavy)):
        with pytest.raises(CodecError, match="its own request"):
            validator.first_too_large(operations)


def test_operations_with_large_results_are_limited_per_request(validator):
    reading = (16, (), (GET,), ())

    assert validator.first_too_large((reading,) * LARGE_RESULTS_MAX + (NOOP,) * 100) is None
    with pytest.raises(CodecError, match="transactions that read keys"):
        validator.first_too_large((reading,) * (LARGE_RESULTS_MAX + 1))


INVALID_READS = [
    PUT,
    DELETE_RANGE,
    (16, (), (GET,), ((16, (), (PUT,), ()),)),
    (20, 5, 0, 0, None),
    (20, b"", 0, 0, None),
    (20, "k", 0, 0, None),
    (20, b"k", 0, 0),
    (20, b"k", 0, 0, None, None),
    (20, b"k", -1, 0, None),
    (20, b"k", 1, -1, None),
    (22, b"", b"", 0, 5),
]


@pytest.mark.parametrize("operation", INVALID_READS)
def test_invalid_read_is_rejected(operation):
    """A write that was accepted as a read would change only one replica."""
    validator = Validator(SizeLimits(), reads=True)

    assert validator.first_too_large((GET, (21, b"k", 9, 0, b"space"))) is None
    with pytest.raises(CodecError):
        validator.first_too_large((operation,))


def test_unknown_read_does_not_fail_the_other_reads_in_its_request():
    assert Validator(SizeLimits(), reads=True).first_too_large((GET, UNKNOWN)) is None


@pytest.mark.parametrize("operation", [UNKNOWN, (16, (), (NOOP, UNKNOWN), ())])
def test_unknown_write_is_reported_with_its_index_in_the_request(validator, operation):
    with pytest.raises(UnknownOperation) as unknown:
        validator.first_too_large((NOOP, operation))

    assert unknown.value.index == 1


@pytest.mark.parametrize("text", ["grün", "grün".encode(), bytearray("grün".encode())])
def test_keys_and_values_may_be_text_or_bytes(text):
    for encoded in (encode_key(text), to_bytes(text)):
        assert encoded == "grün".encode()
        assert type(encoded) is bytes


def test_empty_keys_and_other_types_are_rejected():
    with pytest.raises(ValueError, match="must not be empty"):
        encode_key("")
    with pytest.raises(TypeError, match="bytes or str, not int"):
        to_bytes(5)
