"""kv/commands/get.py."""

import pytest

from kvorum.kv.client.op import Item, compact, delete, get, lookup
from kvorum.kv.commands.command import Key, Rejected
from kvorum.kv.commands.get import Get, Lookup
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill

GOLDEN = [(Get(Key(b"k"), 5), (64, b"k", 5)), (Lookup(Key(b"k"), 5), (65, b"k", 5))]
"""Each operation as it travels; test_definition.py checks it."""


def test_a_missing_value_is_not_the_empty_one(keys):
    """Only the caller's function makes one of the other, and a default tells them apart."""
    fill(keys, {"empty": ""})

    assert do(keys, get("empty", None)) == b""
    assert do(keys, get("missing", None)) is None
    assert do(keys, get("missing")) == b""
    assert do(keys, lookup("missing")) is None


def test_a_lookup_tells_when_a_key_changed(keys):
    """The revisions of its creation and last change; deleted and set again, it begins anew."""
    fill(keys, {"k": "a", "other": "b"})
    fill(keys, {"k": "c"})
    assert do(keys, lookup("k")) == Item(b"k", b"c", version=2, create_revision=2, mod_revision=4)

    do(keys, delete("k"))
    fill(keys, {"k": "d"})

    assert do(keys, lookup("k")) == Item(b"k", b"d", version=1, create_revision=6, mod_revision=6)


def test_a_key_is_read_as_it_was(keys):
    """At each revision since it was created, and the neighbours are not mistaken for it."""
    fill(keys, {"k\0": "neighbour", "k": "a"})
    fill(keys, {"k": "b"})
    do(keys, delete("k"))

    assert [do(keys, get("k", None, at)) for at in (1, 2, 3, 4, 5)] == [
        None,
        None,
        b"a",
        b"b",
        None,
    ]
    assert do(keys, lookup("k", 4)) == Item(
        b"k", b"b", version=2, create_revision=3, mod_revision=4
    )
    assert do(keys, lookup("k", 5)) is None


@pytest.mark.parametrize("read", [get, lookup])
def test_what_is_forgotten_or_to_come_cannot_be_read(keys, read):
    """The rejection names the oldest revision, or the latest."""
    fill(keys, {"a": "1", "b": "2", "c": "3"})
    do(keys, compact(3))
    do(keys, read("a", revision=3))

    for revision, reason, limit in ((2, ErrorCode.COMPACTED, 3), (5, ErrorCode.FUTURE_REVISION, 4)):
        with pytest.raises(Rejected) as rejected:
            do(keys, read("a", revision=revision))
        assert (rejected.value.code, rejected.value.limit) == (reason, limit)
