"""The key, range and transaction tests of etcd's v3_grpc_test.go, under the same names.

etcd's RangeStream chunks correspond to the pages of a scan. Leases, hashes, TLS and ignore_value
are not covered here.
"""

from random import Random
from typing import Any

import pytest

from kvorum import Clerk, Cluster, Compacted, FutureRevision, TooLarge, op
from kvorum.kv.clerk.op import Request
from kvorum.kv.commands.validate import LIST_LENGTH_MAX


def names(items) -> str:
    """Join the items' one-letter keys."""
    return b"".join(item.key for item in items).decode()


def fill(clerk: Clerk, keys: str) -> None:
    """Put each letter as a key, one revision at a time."""
    for key in keys:
        clerk.put(key, f"value of {key}")


def test_v3_put_overwrite(clerk):
    """A second put keeps create_revision and changes the value, version and mod_revision."""
    first = clerk.put("foo", "bar")
    second = clerk.put("foo", "baz")

    item = clerk.lookup("foo")
    assert second > first
    assert (item.value, item.create_revision, item.mod_revision, item.version) == (
        b"baz",
        first,
        second,
        2,
    )


@pytest.mark.slow
def test_v3_put_restart():
    """A put succeeds after a follower restarts."""
    with Cluster(nodes=3) as cluster, cluster.clerk() as clerk:
        clerk.put("foo", "bar")
        other = next(name for name in ("node1", "node2") if name != cluster.leader())
        cluster.kill(other)
        cluster.start(other)

        before = clerk.put("foo", "baz", previous=True)
        assert before is not None and before.value == b"bar"


def test_v3_compact_current_rev(clerk):
    """The current revision stays readable after compacting up to it."""
    fill(clerk, "aab")
    clerk.admin.compact(clerk.revision)

    assert names(clerk.scan(revision=clerk.revision)) == "ab"
    with pytest.raises(Compacted):
        clerk.get("a", revision=clerk.revision - 1)


@pytest.mark.parametrize("where", ["when", "then", "otherwise", "nested"])
def test_v3_txn_too_many_ops(clerk, where):
    """The limit applies to compares, to both branches and to nested transactions."""
    many = [op.put("foo", "bar")] * (LIST_LENGTH_MAX + 1)
    parts: dict[str, dict[str, Any]] = {
        "when": {"when": [op.exists("foo")] * (LIST_LENGTH_MAX + 1)},
        "then": {"then": many},
        "otherwise": {"otherwise": many},
        "nested": {"then": [op.txn(then=many)]},
    }

    with pytest.raises(TooLarge, match=f"the limit is .* {LIST_LENGTH_MAX} operations"):
        clerk.txn(**parts[where])
    assert clerk.revision == 0  # nothing was sent


def test_v3_txn_duplicate_keys(clerk):
    """Unlike in etcd, a transaction may write a key twice; the writes share one revision."""
    clerk.txn(then=[op.put("foo", "1"), op.put("foo", "2"), op.append("foo", "3")])
    item = clerk.lookup("foo")
    assert (item.value, item.version) == (b"23", 1)

    result = clerk.txn(then=[op.put("foo", "4"), op.delete_prefix("f"), op.get("foo", None)])
    assert result.results[1:] == [1, None]


def test_v3_txn_revision(clerk):
    """A transaction creates exactly one revision if it changes anything, and none otherwise."""
    revision = clerk.put("foo", "bar")

    for nothing in (op.get("foo"), op.delete("none"), op.delete_prefix("none")):
        clerk.txn(then=[nothing])
        assert clerk.revision == revision
    clerk.txn(then=[op.put("a", "1"), op.put("b", "2")])
    assert clerk.revision == revision + 1


def test_v3_txn_cmp_header_rev(clerk):
    """The outcome of a compare is consistent with the revision in the response."""
    is_missing = [op.create_revision("foo") == 0]

    assert clerk.txn(when=is_missing).succeeded
    before = clerk.revision
    revision = clerk.put("foo", "bar")
    assert not clerk.txn(when=is_missing).succeeded
    assert before < revision <= clerk.revision


def test_v3_txn_range_compare(clerk):
    """A range compare must hold for every key. An empty range acts like a missing key."""
    clerk.put("/a/1", "x")
    clerk.put("/a/2", "x")
    clerk.put("/b", "y")

    for holds in (
        op.value(prefix="/a/") == "x",
        op.value(start="/a/", end="/b") == "x",
        op.value(start="/a/1") > "w",
        op.create_revision(prefix="/a/") < 4,
        op.version(prefix="/c/") == 0,
        op.missing(prefix="/c/"),
        op.exists(prefix="/a/"),
    ):
        assert clerk.txn(when=[holds]).succeeded, holds
    for fails in (
        op.value(start="/a/") == "x",
        op.create_revision(prefix="/a/") < 3,
        op.value(prefix="/c/") != "x",
        op.exists(prefix="/c/"),
    ):
        assert not clerk.txn(when=[fails]).succeeded, fails


@pytest.mark.parametrize("seed", range(10))
def test_v3_txn_nested_path(clerk, seed):
    """Each nested transaction picks its own branch, and only the chosen path writes."""
    random = Random(seed)
    path = [random.choice((True, False)) for _ in range(8)]
    request: Request[Any] = op.put("end", "reached")
    for depth, holds in reversed(list(enumerate(path))):
        wrong = op.put(f"wrong{depth}", "x")
        compare = op.version("foo") == (0 if holds else 1)
        branches = ([request], [wrong]) if holds else ([wrong], [request])
        request = op.txn([compare], *branches)

    result = clerk.call(request)
    for holds in path:
        assert result.succeeded == holds
        (result,) = result.results

    assert [item.key for item in clerk.scan()] == [b"end"]


@pytest.mark.parametrize(
    ("start", "end", "deleted"),
    [("a", "c", "ab"), ("a", "", "abc"), ("b", "b\0", "b"), ("d", "", ""), ("c", "a", "")],
)
def test_v3_delete_range(clerk, start, end, deleted):
    """The end is exclusive, and the result is the number of deleted keys."""
    fill(clerk, "abc")
    before = clerk.revision

    assert clerk.delete_range(start, end) == len(deleted)
    assert names(clerk.scan()) == "".join(key for key in "abc" if key not in deleted)
    assert clerk.revision == before + bool(deleted)


def test_v3_txn_invalid_range(clerk):
    """Reading an unavailable revision aborts the whole transaction."""
    fill(clerk, "aaa")
    clerk.admin.compact(clerk.revision - 1)

    for revision, error in ((1, Compacted), (clerk.revision + 2, FutureRevision)):
        with pytest.raises(error):
            clerk.txn(then=[op.put("b", "x"), op.page(revision=revision)])
    assert names(clerk.scan()) == "a"


def test_v3_too_large_request(clerk):
    """An oversized value is refused with an error that names the limit."""
    with pytest.raises(TooLarge, match="the limit is 1048576 bytes"):
        clerk.put("foo", bytes(1_048_577))


@pytest.mark.parametrize("excess", [0, 1])
def test_v3_large_requests(clerk, excess):
    """The largest allowed value works and one more byte does not, also in a transaction."""
    value = bytes(1_048_576 + excess)

    for write in (lambda: clerk.put("a", value), lambda: clerk.txn(then=[op.put("b", value)])):
        if excess:
            with pytest.raises(TooLarge, match="the value is too large"):
                write()
        else:
            write()
    assert names(clerk.scan()) == ("" if excess else "ab")


def test_v3_range_request(clerk):
    """Ranges are filtered, then sorted, then limited."""
    for key in "cabdcab":
        clerk.put(key, f"{key}{clerk.revision}")
    versions = {item.key.decode(): item.version for item in clerk.scan()}

    assert versions == {"a": 2, "b": 2, "c": 2, "d": 1}
    assert names(clerk.scan(start="b", end="d")) == "bc"
    assert names(clerk.scan(start="b", reverse=True, limit=2)) == "dc"
    assert names(clerk.scan(min_create_revision=3, max_create_revision=4)) == "ab"
    assert names(clerk.scan(max_mod_revision=6)) == "cd"
    assert names(clerk.scan(max_create_revision=4, min_mod_revision=7, limit=1)) == "a"
    assert names(clerk.sort(by="create_revision")) == "cabd"
    assert names(clerk.sort(by="mod_revision")) == "dcab"
    assert names(clerk.sort(by="mod_revision", reverse=True, limit=1)) == "b"
    assert names(clerk.sort(by="version")) == "dabc"
    assert names(clerk.sort(by="value", reverse=True, min_mod_revision=6)) == "cba"
    assert [item.value for item in clerk.sort(by="value", keys_only=True, limit=1)] == [b""]


def test_v3_range_stream_count(clerk, monkeypatch):
    """A scan over several pages returns as many keys as count."""
    monkeypatch.setattr("kvorum.kv.clerk.op.pagination.PAGE_KEYS", 3)
    fill(clerk, "abcdefgh")

    assert len(list(clerk.scan())) == clerk.count() == 8
    assert len(list(clerk.scan("c"))) == clerk.count("c") == 1


def test_v3_range_stream_partial_then_compacted(clerk, monkeypatch):
    """A scan fails if its revision is compacted between two pages."""
    monkeypatch.setattr("kvorum.kv.clerk.op.pagination.PAGE_KEYS", 1)
    fill(clerk, "abc")
    items = clerk.scan()
    assert next(items).key == b"a"
    fill(clerk, "d")
    clerk.admin.compact(clerk.revision)

    with pytest.raises(Compacted):
        list(items)


def test_v3_range_stream_write_between_chunks(clerk, monkeypatch):
    """A scan does not see writes made after its first page."""
    monkeypatch.setattr("kvorum.kv.clerk.op.pagination.PAGE_KEYS", 1)
    fill(clerk, "ac")
    items = clerk.scan()
    seen = [next(items)]
    clerk.put("b", "new")
    clerk.put("c", "new")

    assert [(item.key, item.value) for item in [*seen, *items]] == [
        (b"a", b"value of a"),
        (b"c", b"value of c"),
    ]


def test_v3_range_stream_large_values(clerk):
    """Values that exceed one response together arrive in several pages."""
    for key in "abcde":
        clerk.put(key, key * 1_000_000)

    assert [(item.key, len(item.value)) for item in clerk.scan()] == [
        (key.encode(), 1_000_000) for key in "abcde"
    ]
