"""The Get and Lookup commands."""

import pytest

from kvorum.kv.clerk.op import Item, delete, get, lookup
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill


def test_default_distinguishes_a_missing_key_from_an_empty_value(model):
    fill(model, {"empty": ""})

    assert do(model, get("empty", None)) == b""
    assert do(model, get("missing", None)) is None
    assert do(model, get("missing")) == b""
    assert do(model, lookup("missing")) is None


def test_lookup_returns_revisions_that_restart_after_a_delete(model):
    fill(model, {"k": "a", "other": "b"})
    fill(model, {"k": "c"})
    assert do(model, lookup("k")) == Item(b"k", b"c", version=2, create_revision=2, mod_revision=4)

    do(model, delete("k"))
    fill(model, {"k": "d"})

    assert do(model, lookup("k")) == Item(b"k", b"d", version=1, create_revision=6, mod_revision=6)


def test_key_can_be_read_at_an_earlier_revision(model):
    fill(model, {"k\0": "neighbour", "k": "a"})
    fill(model, {"k": "b"})
    do(model, delete("k"))

    assert [do(model, get("k", None, revision=revision)) for revision in (1, 2, 3, 4, 5)] == [
        None,
        None,
        b"a",
        b"b",
        None,
    ]
    assert do(model, lookup("k", revision=4)) == Item(
        b"k", b"b", version=2, create_revision=3, mod_revision=4
    )
    assert do(model, lookup("k", revision=5)) is None


@pytest.mark.parametrize("read", [get, lookup])
def test_compacted_and_future_revisions_are_rejected(model, read):
    fill(model, {"a": "1", "b": "2", "c": "3"})
    do(model, compact(3))
    do(model, read("a", revision=3))

    for revision, code, limit in ((2, ErrorCode.COMPACTED, 3), (5, ErrorCode.FUTURE_REVISION, 4)):
        with pytest.raises(Rejected) as rejected:
            do(model, read("a", revision=revision))
        assert (rejected.value.code, rejected.value.limit) == (code, limit)
