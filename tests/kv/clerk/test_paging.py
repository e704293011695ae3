"""A scan that needs several requests reads a single revision."""

import pytest

from kvorum import op
from kvorum.kv.clerk.op.pagination import Paginator
from kvorum.kv.commands import scan
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill


@pytest.fixture
def keys(monkeypatch) -> Model:
    """A store with five keys, and pages that hold two."""
    monkeypatch.setattr(scan, "PAGE_KEYS", 2)
    store = Model()
    fill(store, dict.fromkeys("abcde", "1"))
    return store


def read_pages(keys: Model, paginator: Paginator) -> list[str]:
    """Return the keys of each page, writing another key after every page."""
    pages = []
    while (request := paginator.next()) is not None:
        items = paginator.take(do(keys, request))
        pages.append("".join(item.key.decode() for item in items))
        do(keys, op.put(f"c{len(pages)}", "new"))
    return pages


def test_a_scan_ignores_writes_between_its_pages(keys):
    assert read_pages(keys, Paginator()) == ["ab", "cd", "e"]
    assert read_pages(keys, Paginator(revision=6, reverse=True)) == ["ed", "cb", "a"]


def test_a_scan_sends_no_request_beyond_its_limit(keys):
    assert read_pages(keys, Paginator(limit=3)) == ["ab", "c"]
    assert read_pages(keys, Paginator("a", limit=5)) == ["a"]
    assert read_pages(keys, Paginator(limit=0)) == []
