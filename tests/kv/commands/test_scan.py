"""The Scan and Count commands."""

from collections.abc import Callable
from typing import Any

import pytest

from kvorum.kv.clerk.op import Item, Page, Request, count, delete, page, sort
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.clerk.op.values import key_range
from kvorum.kv.commands import scan
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill

ABCD = {"c": "3", "a": "1", "d": "4", "b": "2"}


def names(result: Page) -> str:
    """Join the page's one-letter keys."""
    return b"".join(item.key for item in result.items).decode()


def test_page_has_sorted_keys_with_their_revisions(model):
    fill(model, ABCD)
    fill(model, {"b": "22"})

    result = do(model, page("b", "d"))

    assert result == Page(6, [Item(b"b", b"22", 2, 5, 6), Item(b"c", b"3", 1, 2, 2)], None)
    assert names(do(model, page())) == "abcd"
    assert names(do(model, page("b"))) == "bcd"
    assert names(do(model, page(end="b"))) == "a"
    assert do(model, page("d", "a")) == Page(6, [], None)


@pytest.mark.parametrize(("reverse", "pages"), [(False, ["ab", "cd"]), (True, ["dc", "ba"])])
@pytest.mark.parametrize("bound", ["limit", "PAGE_KEYS", "PAGE_BYTES"])
def test_full_page_returns_the_remaining_range(model, monkeypatch, reverse, pages, bound):
    fill(model, ABCD)
    limit = 2 if bound == "limit" else 1_000
    if bound != "limit":
        monkeypatch.setattr(scan, bound, 2 if bound == "PAGE_KEYS" else 3)
    rest: tuple[bytes, bytes] | None = (b"", b"")
    pages_read = []
    while rest is not None:
        result = do(model, page(*rest, limit=limit, reverse=reverse))
        pages_read.append(names(result))
        rest = result.rest

    assert pages_read == pages


def test_remaining_range_keeps_the_original_bounds(model):
    fill(model, ABCD)

    assert do(model, page("a", "d", limit=1)).rest == (b"b", b"d")
    assert do(model, page("a", "d", limit=1, reverse=True)).rest == (b"a", b"b\0")


def test_large_value_gets_a_page_of_its_own(model, monkeypatch):
    monkeypatch.setattr(scan, "PAGE_BYTES", 10)
    fill(model, {"a": "x" * 100, "b": "x" * 100})

    result = do(model, page())

    assert (names(result), result.rest) == ("a", (b"b", b""))


def test_keys_only_omits_values_but_not_revisions(model):
    fill(model, {"a": "1", "b": "2"})

    assert do(model, page(keys_only=True)).items == [
        Item(b"a", b"", 1, 2, 2),
        Item(b"b", b"", 1, 3, 3),
    ]


FILTERS = [
    ({"min_create_revision": 3}, "bcd"),
    ({"max_create_revision": 3}, "ab"),
    ({"min_create_revision": 3, "max_create_revision": 4}, "bc"),
    ({"min_mod_revision": 6}, "a"),
    ({"max_create_revision": 4, "max_mod_revision": 5}, "bc"),
    ({"min_mod_revision": 7}, ""),
]


@pytest.mark.parametrize(("filters", "expected"), FILTERS)
def test_revision_filters_are_inclusive(model, filters, expected):
    fill(model, {"a": "1", "b": "2", "c": "3", "d": "4"})
    fill(model, {"a": "5"})

    assert names(do(model, page(**filters))) == expected
    assert b"".join(item.key for item in do(model, sort(**filters))).decode() == expected


def test_page_skips_any_number_of_keys_that_fail_the_filters(model, monkeypatch):
    monkeypatch.setattr(scan, "PAGE_KEYS", 1)
    fill(model, {"a": "", "b": "", "c": "", "d": ""})

    assert names(do(model, page(min_create_revision=5))) == "d"
    assert do(model, page(min_create_revision=9)) == Page(5, [], None)


ORDERS = [
    ("key", "abcd"),
    ("create_revision", "cadb"),
    ("mod_revision", "adbc"),
    ("version", "abdc"),
]


@pytest.mark.parametrize(("by", "order"), [*ORDERS, ("value", "adcb")])
@pytest.mark.parametrize("bound", [None, "PAGE_KEYS", "SORTED_KEYS_MAX", "SORTED_BYTES_MAX"])
def test_sort_is_applied_before_the_limit_with_ties_broken_by_key(
    model, monkeypatch, by, order, bound
):
    """The result is the same when the range is too large for the server and the client sorts it."""
    if bound:
        monkeypatch.setattr(scan, bound, 1)
    fill(model, {"c": "1", "a": "0", "d": "2", "b": "9"})
    fill(model, {"c": "3"})

    for reverse in (False, True):
        expected = order[::-1] if reverse else order
        for limit in (0, 1, 3, 1_001, None):
            result = do(model, sort(by=by, reverse=reverse, limit=limit))
            assert b"".join(item.key for item in result).decode() == expected[:limit]
    assert [item.value for item in do(model, sort(by="value", keys_only=True))] == [b""] * 4


def test_unknown_sort_order_is_rejected():
    with pytest.raises(ValueError, match="one of key, create_revision, mod_revision"):
        sort(by="size")  # type: ignore[arg-type]


def test_range_can_be_read_at_an_earlier_revision(model):
    fill(model, {"a": "1", "b": "2"})
    do(model, delete("a"))
    fill(model, {"c": "3"})

    old = do(model, page(revision=3))

    assert (old.revision, names(old)) == (3, "ab")
    assert [do(model, count(revision=at)) for at in (0, 1, 2, 3, 4)] == [2, 0, 1, 2, 1]
    do(model, compact(4))
    reads: list[Callable[..., Request[Any]]] = [page, count]
    for read in reads:
        for revision, code in ((3, ErrorCode.COMPACTED), (9, ErrorCode.FUTURE_REVISION)):
            with pytest.raises(Rejected) as rejected:
                do(model, read(revision=revision))
            assert rejected.value.code == code


def test_count_and_keys_only_are_not_limited_by_the_size_of_values(model, monkeypatch):
    monkeypatch.setattr(scan, "PAGE_BYTES", 10)
    fill(model, dict.fromkeys("abcd", "x" * 100))

    assert (do(model, count()), do(model, count(start="a", end="d"))) == (4, 3)
    assert names(do(model, page(keys_only=True))) == "abcd"


@pytest.mark.parametrize(
    ("prefix", "end"),
    [("ab", b"ac"), (b"a\xff\xff", b"b"), (b"\xff\xff", b""), ("", b""), (b"\0", b"\1")],
)
def test_prefix_becomes_a_range(prefix, end):
    start = prefix if isinstance(prefix, bytes) else prefix.encode()

    assert key_range(prefix, b"", b"") == (start, end)


def test_prefix_and_bounds_are_mutually_exclusive():
    with pytest.raises(ValueError, match="not both"):
        key_range("a", "b", "")
