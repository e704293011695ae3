"""kv/commands/put.py."""

import pytest

from kvorum.kv.client.op import append, put
from kvorum.kv.commands.command import Key, Rejected, Value
from kvorum.kv.commands.put import Append, Put
from kvorum.messages.client import VALUE_BYTES_LIMIT
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, values_of

GOLDEN = [
    (Put(Key(b"k"), Value(b"v")), (1, b"k", b"v")),
    (Append(Key(b"k"), Value(b"v")), (2, b"k", b"v")),
]
"""Each operation as it travels; test_definition.py checks it."""


def test_a_put_replaces_the_value(keys):
    """Whatever was there, if anything."""
    for value in (b"long", b"", b"v"):
        do(keys, put("k", value))
        assert values_of(keys) == {b"k": value}


def test_an_append_adds_to_the_end(keys):
    """Mission row 2: a missing key has the empty value to append to."""
    revisions = [do(keys, append("k", value)) for value in ("a", "", "bc")]

    assert values_of(keys) == {b"k": b"abc"}
    assert revisions == [2, 3, 4]


def test_an_append_past_the_limit_is_rejected(keys):
    """The limit is one constant for all servers: it decides what the state is."""
    full = bytes(VALUE_BYTES_LIMIT - 1)
    do(keys, put("k", full))

    with pytest.raises(Rejected) as rejected:
        do(keys, append("k", "xx"))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT)
    assert values_of(keys) == {b"k": full}
    do(keys, append("k", "x"))
    assert len(values_of(keys)[b"k"]) == VALUE_BYTES_LIMIT
