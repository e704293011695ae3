"""TinyKV's tests of scans: RawScan of server_test.go, and KvScan of commands4c_test.go."""

from typing import Any

import pytest

from kvorum import Clerk

ABC = {b"a": b"1", b"b": b"2", b"c": b"3"}


@pytest.fixture
def filled(clerk: Clerk):
    """Three keys, set in three revisions."""
    for key, value in ABC.items():
        clerk.put(key, value)
    return clerk


def values_of(clerk: Clerk, *args: Any, **kwargs: Any) -> dict[bytes, bytes]:  # noqa: ANN401
    """What a scan finds, in its order."""
    return {item.key: item.value for item in clerk.scan(*args, **kwargs)}


def test_raw_scan_1(filled):
    """A scan begins with its first key, ends at its limit, and is in the order of the keys."""
    assert values_of(filled, start="b", limit=2) == {b"b": b"2", b"c": b"3"}
    assert list(values_of(filled)) == sorted(ABC)


def test_raw_scan_after_raw_put_1(filled):
    """A scan sees the puts before it, also those that replace a value."""
    filled.put("b", "22")
    filled.put("bb", "new")

    assert values_of(filled, "b") == {b"b": b"22", b"bb": b"new"}


def test_raw_scan_after_raw_delete_1(filled):
    """A scan does not see a key that was deleted before it."""
    filled.delete("b")

    assert values_of(filled) == {b"a": b"1", b"c": b"3"}


def test_iter_with_raw_delete_1(filled, monkeypatch):
    """An iterator goes on behind a key that is deleted, and still has it if it began before."""
    monkeypatch.setattr("kvorum.kv.client.op.PAGE_KEYS", 1)
    items = filled.scan()
    assert next(items).key == b"a"
    filled.delete("b")

    assert [item.key for item in items] == [b"b", b"c"]
    assert [item.key for item in filled.scan()] == [b"a", b"c"]


def test_scan_empty_4c(clerk):
    """A scan of nothing finds nothing, also from a key on."""
    assert values_of(clerk) == values_of(clerk, start="a") == {}


def test_scan_limit_zero_4c(filled):
    """A scan for no keys finds none."""
    assert values_of(filled, limit=0) == {}


def test_scan_all_4c(filled):
    """A scan at a revision finds every key of then, with the value that it had."""
    then = filled.revision
    filled.put("b", "22")
    filled.put("d", "4")

    assert values_of(filled, revision=then) == ABC
    assert values_of(filled) == ABC | {b"b": b"22", b"d": b"4"}


def test_scan_limit_4c(filled):
    """A limit counts the keys that exist at the revision."""
    filled.delete("a")

    assert list(values_of(filled, limit=2)) == [b"b", b"c"]
    assert list(values_of(filled, limit=2, revision=filled.revision - 1)) == [b"a", b"b"]


def test_scan_deleted_4c(filled):
    """A deleted key is there before its deletion, not after, and there again once it is set."""
    filled.delete("b")
    deleted = filled.revision
    filled.put("b", "again")

    assert values_of(filled, revision=deleted - 1) == ABC
    assert values_of(filled, revision=deleted) == {b"a": b"1", b"c": b"3"}
    assert values_of(filled) == ABC | {b"b": b"again"}
