"""A `PutMany` cannot be told apart from the transaction of its puts."""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.kv.audit.records import describe_attempt
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.requests import bind
from kvorum.kv.clerk.op.values import BYTES
from kvorum.kv.commands import PUT_MANY, TRANSACTION, encode, long_form
from kvorum.kv.commands.command import approximate_size
from kvorum.kv.commands.validate import SizeLimits, Validator
from kvorum.messages import client_codec
from kvorum.messages.client import Operation, WriteRequest
from kvorum.messages.client_codec import REQUEST_HEADER_BYTES, request_bytes_max
from tests.fuzz.operations import EVE, OPERATOR, SET_UP, AuthNode

KEYS = st.sampled_from([b"a", b"a\0", b"b", b"c", b"k" * 600])
VALUES = st.sampled_from([b"", b"1", bytes(1_000)])  # the last is too large for the space "x"
SPACES = st.sampled_from([None, None, b"x", b"missing"])


@st.composite
def put_many(draw: st.DrawFn, keys=KEYS, values=VALUES) -> Operation:
    pairs = draw(st.lists(st.tuples(keys, values), min_size=1, max_size=8))
    return PUT_MANY, *zip(*pairs, strict=True), draw(SPACES)


def both_forms(batches: list[Operation]) -> tuple[Operation, Operation]:
    """Return the batch in its short and its long form. Several are nested in a transaction."""
    long = tuple(map(long_form, batches))
    if len(batches) == 1:
        return batches[0], long[0]
    return (TRANSACTION, (), tuple(batches), ()), (TRANSACTION, (), long, ())


def state_of(node: AuthNode) -> Any:  # noqa: ANN401 - only compared
    keyspaces = [
        node.machine.keyspaces[each.database] for each in node.machine.catalog.spaces.values()
    ]
    return node.machine.meta(), [each.memtable.versions for each in keyspaces]


@settings(max_examples=60, deadline=None)
@given(
    st.lists(
        st.tuples(st.sampled_from([OPERATOR, EVE]), st.lists(put_many(), min_size=1, max_size=2)),
        max_size=6,
    )
)
def test_has_the_results_errors_and_history_of_its_puts(requests):
    nodes = AuthNode(), AuthNode()
    for sequence, (client, batches) in enumerate(requests, len(SET_UP) + 1):
        short_replies, long_replies = (
            node.handle(client, client_codec.encode(WriteRequest(1, sequence, sequence, (form,))))
            for node, form in zip(nodes, both_forms(batches), strict=True)
        )

        assert short_replies == long_replies
        assert state_of(nodes[0]) == state_of(nodes[1])


@given(st.lists(put_many(), min_size=1, max_size=2), st.integers(-1, 1))
def test_has_the_size_limit_of_its_puts(batches, excess):
    def padded(size: int) -> list[Operation]:
        opcode, keys, values, space = batches[0]
        padding = (bytes(size // 4),) * 3 + (bytes(size - size // 4 * 3),)
        return [(opcode, (*keys, *4 * [b"a"]), values + padding, space), *batches[1:]]

    validator = Validator(SizeLimits(value_bytes_max=2**20))
    _, unpadded = both_forms(padded(0))
    room = request_bytes_max(2**20) - REQUEST_HEADER_BYTES - approximate_size(unpadded)

    for form in both_forms(padded(room + excess)):
        assert validator.first_too_large((form,)) == (0 if excess > 0 else None)


def test_a_refusal_is_audited_as_that_of_a_transaction():
    short, long = both_forms([encode(op.put_many({"key": "value"}).command)])

    assert describe_attempt(short) == describe_attempt(long)


def test_a_mutable_value_is_copied_when_the_request_is_built():
    buffer = bytearray(b"old")
    request = op.put_many({"key": buffer})
    buffer[:] = b"new"

    assert bind(request, b"", BYTES).command == op.put_many({"key": b"old"}).command


def test_keys_that_are_equal_once_encoded_are_both_put():
    request = op.put_many({"key": "first", b"key": "second"})

    puts = op.txn(then=[op.put("key", "first"), op.put("key", "second")])
    assert long_form(encode(request.command)) == encode(puts.command)
