"""The Put and Append commands."""

import pytest

from kvorum.kv.clerk.op import append, put
from kvorum.kv.commands.command import Rejected
from kvorum.messages.client import VALUE_BYTES_LIMIT
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, values_of


def test_put_replaces_the_value(model):
    for value in (b"long", b"", b"v"):
        do(model, put("k", value))
        assert values_of(model) == {b"k": value}


def test_append_creates_a_missing_key_and_extends_an_existing_one(model):
    revisions = [do(model, append("k", value)) for value in ("a", "", "bc")]

    assert values_of(model) == {b"k": b"abc"}
    assert revisions == [2, 3, 4]


def test_append_beyond_the_value_limit_is_rejected(model):
    full = bytes(VALUE_BYTES_LIMIT - 1)
    do(model, put("k", full))

    with pytest.raises(Rejected) as rejected:
        do(model, append("k", "xx"))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, VALUE_BYTES_LIMIT)
    assert values_of(model) == {b"k": full}
    do(model, append("k", "x"))
    assert len(values_of(model)[b"k"]) == VALUE_BYTES_LIMIT
