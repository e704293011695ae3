"""kv/commands/delete.py."""

import pytest

from kvorum.kv.client.op import delete, delete_range
from kvorum.kv.commands import command as definition
from kvorum.kv.commands import delete as delete_file
from kvorum.kv.commands.command import Bound, Key, Rejected
from kvorum.kv.commands.delete import Delete, DeleteRange
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill, values_of

GOLDEN = [(Delete(Key(b"k")), (3, b"k")), (DeleteRange(Bound(b"a"), Bound(b"b")), (32, b"a", b"b"))]
"""Each operation as it travels; test_definition.py checks it."""


def test_a_deleted_key_is_missing(keys):
    """An empty value is a value, so it was there."""
    fill(keys, {"k": "", "other": "v"})

    assert do(keys, delete("k")) is True

    assert values_of(keys) == {b"other": b"v"}


def test_a_missing_key_cannot_be_deleted(keys):
    """And nothing is changed, so there is no revision of it."""
    fill(keys, {"other": "v"})

    assert do(keys, delete("k")) is False

    assert values_of(keys) == {b"other": b"v"}
    assert keys.revision == 2


def test_a_range_is_deleted_in_one_revision(keys):
    """By its prefix, or from the first key up to the last, without that one."""
    fill(keys, {"a/1": "", "a/2": "", "b": "", "c": "", "d": ""})

    assert do(keys, delete_range("a/")) == 2
    assert keys.revision == 7
    assert do(keys, delete_range(first="b", last="d")) == 2

    assert values_of(keys) == {b"d": b""}


def test_of_an_empty_range_there_is_no_revision(keys):
    """Nothing has changed."""
    fill(keys, {"a": ""})

    assert do(keys, delete_range("b")) == 0
    assert keys.revision == 2


def test_a_range_with_too_many_keys_stays_whole(keys, monkeypatch):
    """K6: everybody else waits meanwhile. As many as the bound can be deleted."""
    monkeypatch.setattr(delete_file, "DELETED_KEYS_MAX", 2)
    fill(keys, {"a": "1", "b": "2", "c": "3"})

    with pytest.raises(Rejected) as rejected:
        do(keys, delete_range(""))

    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_MANY_KEYS, 2)
    assert values_of(keys) == {b"a": b"1", b"b": b"2", b"c": b"3"}
    assert do(keys, delete_range(last="c")) == 2


def test_long_values_count_as_several_keys(keys, monkeypatch):
    """K6: the rejection tells how many of these would be few enough."""
    monkeypatch.setattr(definition, "STEP_BYTES", 10)
    monkeypatch.setattr(delete_file, "DELETED_KEYS_MAX", 4)
    fill(keys, {"a": "x" * 10, "b": "x" * 10, "c": ""})

    with pytest.raises(Rejected) as rejected:
        do(keys, delete_range(""))

    assert rejected.value.limit == 2
    assert do(keys, delete_range(last="c")) == 2


def test_every_key_is_deleted_only_if_that_is_said():
    """A caller that forgot the range must not lose everything."""
    with pytest.raises(ValueError, match="prefix='' is every key"):
        delete_range()
