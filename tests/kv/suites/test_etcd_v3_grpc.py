"""etcd's v3_grpc_test.go: its tests of keys, ranges and transactions, by name.

What etcd's RangeStream sends in chunks, a scan reads in pages. Left out are leases, hashes, TLS,
and a put that keeps the value.
"""

from random import Random
from typing import Any

import pytest

from kvorum import Clerk, Cluster, Compacted, FutureRevision, TooLarge, op
from kvorum.kv.client.op import Request
from kvorum.kv.commands.validate import LIST_LENGTH_MAX


def names(items) -> str:
    """Their keys, which have one letter each."""
    return b"".join(item.key for item in items).decode()


def fill(clerk: Clerk, keys: str) -> None:
    """A revision for each of these letters."""
    for key in keys:
        clerk.put(key, f"value of {key}")


def test_v3_put_overwrite(clerk):
    """A second put keeps what created the key, and changes its revision, version and value."""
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


def test_v3_put_restart():
    """A put succeeds after another node was stopped and started again."""
    with Cluster(nodes=3) as cluster, cluster.clerk() as clerk:
        clerk.put("foo", "bar")
        other = next(name for name in ("node1", "node2") if name != cluster.leader())
        cluster.kill(other)
        cluster.start(other)

        before = clerk.put("foo", "baz", previous=True)
        assert before is not None and before.value == b"bar"


def test_v3_compact_current_rev(clerk):
    """The latest revision can be read after everything before it was compacted."""
    fill(clerk, "aab")
    clerk.admin.compact(clerk.revision)

    assert names(clerk.scan(revision=clerk.revision)) == "ab"
    with pytest.raises(Compacted):
        clerk.get("a", revision=clerk.revision - 1)


@pytest.mark.parametrize("where", ["when", "then", "otherwise", "nested"])
def test_v3_txn_too_many_ops(clerk, where):
    """A transaction has a limit on its compares and on its operations, in each branch and depth."""
    many = [op.put("foo", "bar")] * (LIST_LENGTH_MAX + 1)
    parts: dict[str, dict[str, Any]] = {
        "when": {"when": [op.exists("foo")] * (LIST_LENGTH_MAX + 1)},
        "then": {"then": many},
        "otherwise": {"otherwise": many},
        "nested": {"then": [op.txn(then=many)]},
    }

    with pytest.raises(TooLarge, match=f"the limit is .* {LIST_LENGTH_MAX} operations"):
        clerk.txn(**parts[where])
    assert clerk.revision == 0  # no server was asked


def test_v3_txn_duplicate_keys(clerk):
    """Unlike etcd's, a transaction may write a key twice: in order, and in one revision."""
    clerk.txn(then=[op.put("foo", "1"), op.put("foo", "2"), op.append("foo", "3")])
    item = clerk.lookup("foo")
    assert (item.value, item.version) == (b"23", 1)

    done = clerk.txn(then=[op.put("foo", "4"), op.delete_prefix("f"), op.get("foo", None)])
    assert done.results[1:] == [1, None]


def test_v3_txn_revision(clerk):
    """A transaction makes a revision if it changes something, however much, and else none."""
    made = clerk.put("foo", "bar")

    for nothing in (op.get("foo"), op.delete("none"), op.delete_prefix("none")):
        clerk.txn(then=[nothing])
        assert clerk.revision == made
    clerk.txn(then=[op.put("a", "1"), op.put("b", "2")])
    assert clerk.revision == made + 1


def test_v3_txn_cmp_header_rev(clerk):
    """Whether a compare holds agrees with the revision that the transaction tells of."""
    is_missing = [op.create_revision("foo") == 0]

    assert clerk.txn(when=is_missing).succeeded
    before = clerk.revision
    made = clerk.put("foo", "bar")
    assert not clerk.txn(when=is_missing).succeeded
    assert before < made <= clerk.revision


def test_v3_txn_range_compare(clerk):
    """A compare of a range must hold for each key, and for an empty range as for a missing key."""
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
    """Each transaction within another one takes its own branch; only those of the path write."""
    random = Random(seed)
    path = [random.choice((True, False)) for _ in range(8)]
    request: Request[Any] = op.put("end", "reached")
    for place, holds in reversed(list(enumerate(path))):
        wrong = op.put(f"wrong{place}", "x")
        compare = op.version("foo") == (0 if holds else 1)
        branches = ([request], [wrong]) if holds else ([wrong], [request])
        request = op.txn([compare], *branches)

    done = clerk.call(request)
    for holds in path:
        assert done.succeeded == holds
        (done,) = done.results

    assert [item.key for item in clerk.scan()] == [b"end"]


@pytest.mark.parametrize(
    ("first", "last", "deleted"),
    [("a", "c", "ab"), ("a", "", "abc"), ("b", "b\0", "b"), ("d", "", ""), ("c", "a", "")],
)
def test_v3_delete_range(clerk, first, last, deleted):
    """A range ends before its last key; its deletion tells how many there were."""
    fill(clerk, "abc")
    before = clerk.revision

    assert clerk.delete_range(start=first, end=last) == len(deleted)
    assert names(clerk.scan()) == "".join(key for key in "abc" if key not in deleted)
    assert clerk.revision == before + bool(deleted)


def test_v3_txn_invalid_range(clerk):
    """If a range asks for a revision that cannot be read, nothing of its transaction is done."""
    fill(clerk, "aaa")
    clerk.admin.compact(clerk.revision - 1)

    for revision, error in ((1, Compacted), (clerk.revision + 2, FutureRevision)):
        with pytest.raises(error):
            clerk.txn(then=[op.put("b", "x"), op.page(revision=revision)])
    assert names(clerk.scan()) == "a"


def test_v3_too_large_request(clerk):
    """A value beyond the limit is refused, and the error names the limit."""
    with pytest.raises(TooLarge, match="the limit is 1048576 bytes"):
        clerk.put("foo", bytes(1_048_577))


@pytest.mark.parametrize("beyond", [0, 1])
def test_v3_large_requests(clerk, beyond):
    """The longest value is written and read; a byte more is too much, also in a transaction."""
    value = bytes(1_048_576 + beyond)

    for write in (lambda: clerk.put("a", value), lambda: clerk.txn(then=[op.put("b", value)])):
        if beyond:
            with pytest.raises(TooLarge, match="the value is too large"):
                write()
        else:
            write()
    assert names(clerk.scan()) == ("" if beyond else "ab")


def test_v3_range_request(clerk):
    """Ranges with bounds, limits, filters, and in each order: filtered, then sorted, then cut."""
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
    """A scan in several pages has as many keys as are counted."""
    monkeypatch.setattr("kvorum.kv.client.op.PAGE_KEYS", 3)
    fill(clerk, "abcdefgh")

    assert len(list(clerk.scan())) == clerk.count() == 8
    assert len(list(clerk.scan("c"))) == clerk.count("c") == 1


def test_v3_range_stream_partial_then_compacted(clerk, monkeypatch):
    """A scan whose revision is compacted between two pages ends with that error."""
    monkeypatch.setattr("kvorum.kv.client.op.PAGE_KEYS", 1)
    fill(clerk, "abc")
    items = clerk.scan()
    assert next(items).key == b"a"
    fill(clerk, "d")
    clerk.admin.compact(clerk.revision)

    with pytest.raises(Compacted):
        list(items)  # b may be there already: a clerk asks for one page ahead


def test_v3_range_stream_write_between_chunks(clerk, monkeypatch):
    """A scan has nothing that was written after its first page."""
    monkeypatch.setattr("kvorum.kv.client.op.PAGE_KEYS", 1)
    fill(clerk, "ac")
    items = clerk.scan()
    found = [next(items)]
    clerk.put("b", "new")
    clerk.put("c", "new")

    assert [(item.key, item.value) for item in [*found, *items]] == [
        (b"a", b"value of a"),
        (b"c", b"value of c"),
    ]


def test_v3_range_stream_large_values(clerk):
    """Values that are longer together than an answer may be come in several pages."""
    for key in "abcde":
        clerk.put(key, key * 1_000_000)

    assert [(item.key, len(item.value)) for item in clerk.scan()] == [
        (key.encode(), 1_000_000) for key in "abcde"
    ]
