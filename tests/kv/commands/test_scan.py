"""kv/commands/scan.py: pages of a range, and how many keys it has."""

from collections.abc import Callable
from typing import Any

import pytest

from kvorum.kv.client.op import (
    Item,
    Page,
    Request,
    compact,
    count_page,
    delete,
    page,
    range_of,
    sort,
)
from kvorum.kv.commands import command as definition
from kvorum.kv.commands import scan
from kvorum.kv.commands.command import Bound, Rejected
from kvorum.kv.commands.scan import Count, Scan
from kvorum.messages.errors import ErrorCode
from tests.kv.requests import do, fill

GOLDEN = [
    (Scan(Bound(b"a"), Bound(b"b"), 5, 10, 3, 6, 7, 8, 9), (96, b"a", b"b", 5, 10, 3, 6, 7, 8, 9)),
    (Count(Bound(b"a"), Bound(b"b"), 5), (97, b"a", b"b", 5)),
]
"""Each operation as it travels; test_definition.py checks it."""

ABCD = {"c": "3", "a": "1", "d": "4", "b": "2"}


def names(found: Page) -> str:
    """Its keys, one letter each."""
    return b"".join(item.key for item in found.items).decode()


def test_a_page_has_keys_in_order_and_when_they_changed(keys):
    """From the first up to the last, without that one."""
    fill(keys, ABCD)
    fill(keys, {"b": "22"})

    found = do(keys, page("b", "d"))

    assert found == Page(6, [Item(b"b", b"22", 2, 5, 6), Item(b"c", b"3", 1, 2, 2)], None)
    assert names(do(keys, page())) == "abcd"
    assert names(do(keys, page("b"))) == "bcd"
    assert names(do(keys, page(last="b"))) == "a"
    assert do(keys, page("d", "a")) == Page(6, [], None)


@pytest.mark.parametrize(("reverse", "pages"), [(False, ["ab", "cd"]), (True, ["dc", "ba"])])
@pytest.mark.parametrize("bound", ["limit", "PAGE_KEYS", "PAGE_BYTES"])
def test_a_page_tells_the_rest_of_its_range(keys, monkeypatch, reverse, pages, bound):
    """A page is full by the caller's limit, by its keys, or by its bytes; none comes twice."""
    fill(keys, ABCD)
    limit = 2 if bound == "limit" else 1_000
    if bound != "limit":
        monkeypatch.setattr(scan, bound, 2 if bound == "PAGE_KEYS" else 3)
    rest: tuple[bytes, bytes] | None = (b"", b"")
    found = []
    while rest is not None:
        some = do(keys, page(*rest, limit=limit, reverse=reverse))
        found.append(names(some))
        rest = some.rest

    assert found == pages


def test_the_rest_of_a_page_keeps_the_bounds_of_its_range(keys):
    """Also backward, where the key behind it is the end of the next page."""
    fill(keys, ABCD)

    assert do(keys, page("a", "d", limit=1)).rest == (b"b", b"d")
    assert do(keys, page("a", "d", limit=1, reverse=True)).rest == (b"a", b"b\0")


def test_a_long_value_has_a_page_of_its_own(keys, monkeypatch):
    """A page is full with the key that passes its bytes, so it is never empty."""
    monkeypatch.setattr(scan, "PAGE_BYTES", 10)
    fill(keys, {"a": "x" * 100, "b": "x" * 100})

    found = do(keys, page())

    assert (names(found), found.rest) == ("a", (b"b", b""))


def test_only_keys_are_told_where_only_keys_are_asked_for(keys):
    """With their revisions, as those of a full page."""
    fill(keys, {"a": "1", "b": "2"})

    assert do(keys, page(keys_only=True)).items == [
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


@pytest.mark.parametrize(("filters", "found"), FILTERS)
def test_revisions_are_filters(keys, filters, found):
    """Of when keys were created, or changed last, both bounds included."""
    fill(keys, {"a": "1", "b": "2", "c": "3", "d": "4"})
    fill(keys, {"a": "5"})

    assert names(do(keys, page(**filters))) == found
    assert b"".join(item.key for item in do(keys, sort(**filters))).decode() == found


def test_a_page_ends_also_where_no_key_passes_its_filters(keys, monkeypatch):
    """K6: else a filter that nothing passes would have a node look at every key."""
    monkeypatch.setattr(scan, "COUNTED_KEYS", 2)
    fill(keys, ABCD)

    assert do(keys, page(min_create_revision=9)) == Page(5, [], (b"c", b""))


ORDERS = [
    ("key", "abcd"),
    ("create_revision", "cadb"),
    ("mod_revision", "adbc"),
    ("version", "abdc"),
]


@pytest.mark.parametrize(("by", "order"), [*ORDERS, ("value", "adcb")])
def test_a_range_is_sorted_and_then_cut(keys, by, order):
    """Keys that are equal in that are in their own order; backward, all is the other way round."""
    fill(keys, {"c": "1", "a": "0", "d": "2", "b": "9"})
    fill(keys, {"c": "3"})

    for reverse in (False, True):
        expected = order[::-1] if reverse else order
        for limit in (0, 1, 3, 1_000):
            found = do(keys, sort(by=by, reverse=reverse, limit=limit))
            assert b"".join(item.key for item in found).decode() == expected[:limit]
    assert [item.value for item in do(keys, sort(by="value", keys_only=True))] == [b""] * 4


def test_a_range_is_too_long_to_sort(keys, monkeypatch):
    """Part of it would be a wrong answer: the error names how many keys may be asked for."""
    fill(keys, ABCD)
    for name, value, limit in (("COUNTED_KEYS", 3, 3), ("PAGE_BYTES", 3, 2)):
        with monkeypatch.context() as patch:
            patch.setattr(scan, name, value)
            with pytest.raises(Rejected) as rejected:
                do(keys, sort())
        assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_MANY_KEYS, limit)
    with pytest.raises(ValueError, match="sorted by key, create_revision, mod_revision"):
        sort(by="size")  # type: ignore[arg-type]


def test_a_range_is_read_as_it_was(keys):
    """The page tells of which revision it is, so that the next one is of the same."""
    fill(keys, {"a": "1", "b": "2"})
    do(keys, delete("a"))
    fill(keys, {"c": "3"})

    then = do(keys, page(revision=3))

    assert (then.revision, names(then)) == (3, "ab")
    assert [do(keys, count_page(revision=at)).found for at in (0, 1, 2, 3, 4)] == [2, 0, 1, 2, 1]
    do(keys, compact(4))
    reads: list[Callable[..., Request[Any]]] = [page, count_page]
    for read in reads:
        for revision, reason in ((3, ErrorCode.COMPACTED), (9, ErrorCode.FUTURE_REVISION)):
            with pytest.raises(Rejected) as rejected:
                do(keys, read(revision=revision))
            assert rejected.value.code == reason


def test_keys_are_counted_so_many_at_a_time(keys, monkeypatch):
    """The rest is where the next question goes on."""
    monkeypatch.setattr(scan, "COUNTED_KEYS", 3)
    fill(keys, ABCD)

    assert do(keys, count_page()) == (5, 3, (b"d", b""))
    assert do(keys, count_page("a", "d")) == (5, 3, None)


def test_long_values_are_looked_at_for_no_longer_than_short_ones(keys, monkeypatch):
    """K6: also where only keys are told or counted; at least one is, or nobody would get on."""
    monkeypatch.setattr(definition, "STEP_BYTES", 10)
    monkeypatch.setattr(scan, "COUNTED_KEYS", 5)
    fill(keys, {"a": "x" * 20, "b": "x" * 10, "c": "x", "d": "x" * 100, "e": ""})

    assert do(keys, count_page()) == (6, 2, (b"c", b""))
    assert do(keys, count_page("d")) == (6, 1, (b"e", b""))
    assert names(do(keys, page(keys_only=True))) == "ab"
    assert names(do(keys, page("d", keys_only=True))) == "d"


@pytest.mark.parametrize(
    ("prefix", "last"),
    [("ab", b"ac"), (b"a\xff\xff", b"b"), (b"\xff\xff", b""), ("", b""), (b"\0", b"\1")],
)
def test_a_prefix_is_a_range(prefix, last):
    """All that begins with it, and nothing else: behind the last byte there is no end."""
    first = prefix if isinstance(prefix, bytes) else prefix.encode()

    assert range_of(prefix, b"", b"") == (first, last)


def test_a_range_is_named_in_one_way():
    """A prefix, or first and last."""
    with pytest.raises(ValueError, match="and not both"):
        range_of("a", "b", "")


def test_a_sort_refuses_a_limit_that_it_cannot_reach():
    """A shorter answer would look like the whole range."""
    with pytest.raises(ValueError, match="at most 1,000"):
        sort(limit=1_001)
