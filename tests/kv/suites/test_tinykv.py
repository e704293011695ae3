"""TinyKV's scan tests: RawScan from server_test.go and KvScan from commands4c_test.go."""

from typing import Any

import pytest

from kvorum import Clerk

ABC = {b"a": b"1", b"b": b"2", b"c": b"3"}


@pytest.fixture
def filled(clerk: Clerk):
    """A clerk for a store with three keys, written in three revisions."""
    for key, value in ABC.items():
        clerk.put(key, value)
    return clerk


def scan_dict(clerk: Clerk, *args: Any, **kwargs: Any) -> dict[bytes, bytes]:  # noqa: ANN401
    return {item.key: item.value for item in clerk.scan(*args, **kwargs)}


def test_raw_scan_1(filled):
    """A scan begins at `start`, stops at its limit and returns keys in order."""
    assert scan_dict(filled, start="b", limit=2) == {b"b": b"2", b"c": b"3"}
    assert list(scan_dict(filled)) == sorted(ABC)


def test_raw_scan_after_raw_put_1(filled):
    """A scan sees earlier puts, including overwrites."""
    filled.put("b", "22")
    filled.put("bb", "new")

    assert scan_dict(filled, "b") == {b"b": b"22", b"bb": b"new"}


def test_raw_scan_after_raw_delete_1(filled):
    """A scan does not see a key that was deleted earlier."""
    filled.delete("b")

    assert scan_dict(filled) == {b"a": b"1", b"c": b"3"}


def test_iter_with_raw_delete_1(filled, monkeypatch):
    """A running scan still sees a key that is deleted after it began."""
    monkeypatch.setattr("kvorum.kv.clerk.op.pagination.PAGE_KEYS", 1)
    items = filled.scan()
    assert next(items).key == b"a"
    filled.delete("b")

    assert [item.key for item in items] == [b"b", b"c"]
    assert [item.key for item in filled.scan()] == [b"a", b"c"]


def test_scan_empty_4c(clerk):
    assert scan_dict(clerk) == scan_dict(clerk, start="a") == {}


def test_scan_limit_zero_4c(filled):
    assert scan_dict(filled, limit=0) == {}


def test_scan_all_4c(filled):
    """A scan at a revision returns the keys and values of that revision."""
    revision = filled.revision
    filled.put("b", "22")
    filled.put("d", "4")

    assert scan_dict(filled, revision=revision) == ABC
    assert scan_dict(filled) == ABC | {b"b": b"22", b"d": b"4"}


def test_scan_limit_4c(filled):
    """The limit counts only keys that exist at the revision."""
    filled.delete("a")

    assert list(scan_dict(filled, limit=2)) == [b"b", b"c"]
    assert list(scan_dict(filled, limit=2, revision=filled.revision - 1)) == [b"a", b"b"]


def test_scan_deleted_4c(filled):
    """A key is visible before its deletion, absent after it, and visible once recreated."""
    filled.delete("b")
    deleted = filled.revision
    filled.put("b", "again")

    assert scan_dict(filled, revision=deleted - 1) == ABC
    assert scan_dict(filled, revision=deleted) == {b"a": b"1", b"c": b"3"}
    assert scan_dict(filled) == ABC | {b"b": b"again"}
