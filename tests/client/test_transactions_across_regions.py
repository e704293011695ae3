"""Transactions across regions behave like those in an unsharded space."""

from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

import pytest

from kvorum import Cluster, Conflict, NotApplied, op

pytestmark = pytest.mark.slow

KEYS = [f"{shard}/{name}" for shard in "abcd" for name in "xy"]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster, cluster.clerk(60) as clerk:
        clerk.create_space("plain")
        clerk.create_space("sharded", sharded=True, shard_separator="/")
        clerk.create_space("brief", sharded=True, shard_separator="/", history=0)
        for key in ("b/", "c/"):
            clerk.admin.split_region("sharded", key)
        yield cluster


@pytest.fixture
def space(cluster):
    with cluster.clerk(60) as clerk:
        clerk.space("sharded").delete_prefix("")
        yield clerk.space("sharded")


def random_transaction(random: Random, depth: int = 0) -> op.Request[Any]:
    def compare():
        key, (start, end) = random.choice(KEYS), sorted(random.sample(KEYS, 2))
        whole = op.value(start=start, end=end) != "text", op.missing(start=start, end=end)
        return random.choice([op.exists(key), op.value(key) < "3", *whole])

    def request():
        key, (start, end) = random.choice(KEYS), sorted(random.sample(KEYS, 2))
        if depth < 2 and random.random() < 0.15:
            return random_transaction(random, depth + 1)
        put = op.put(key, random.choice(["1", "2", "text"]))._replace(parse=lambda *_: 0)
        page = op.page(start, end, limit=2, reverse=random.random() < 0.5)
        sort = op.sort(start=start, end=end, by="value", limit=3, keys_only=True)
        reads = [each._replace(parse=without_revisions) for each in (page, sort)]
        ranges = [op.count(start=start, end=end), op.delete_range(start, end), *reads]
        return random.choice([put, put, put, op.increment(key), op.get(key), *ranges])

    when = [compare() for _ in range(random.randint(0, 2))]
    return op.txn(when, *([request() for _ in range(random.randint(0, 3))] for _ in range(2)))


def without_revisions(raw, _):
    _, next_key, rows, _ = raw
    return next_key, [(key, version, value) for key, _, _, version, value, _ in rows]


@pytest.mark.exhaustive
def test_random_transactions_have_the_same_results_as_in_an_unsharded_space(space):
    def outcome(clerk, request):
        try:
            return clerk.call(request)
        except NotApplied as error:
            return error.code

    plain, random = space.space("plain"), Random(0)
    for _ in range(100):
        request = random_transaction(random)
        assert outcome(space, request) == outcome(plain, request), request
        assert space.get_many(KEYS) == plain.get_many(KEYS), request


def test_transfers_ordinary_writes_and_scans_all_make_progress_under_contention(cluster, space):
    accounts = ["a/x", "b/x", "c/x"]

    def work(seed):
        random = Random(seed)
        with cluster.clerk(60) as clerk:
            own = clerk.space("sharded")
            for _ in range(10):
                source, target = random.sample(accounts, 2)
                own.txn(then=[op.increment(source, -1), op.increment(target), op.increment("d/n")])
                own.increment("d/n")
                assert sum(map(int, own.get_many(accounts, 0))) == 0
                assert len(list(own.scan())) >= 3

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert space.get("d/n") == b"120"


def test_pipelined_writes_keep_their_order_around_transactions(cluster, space):
    requests: list[op.Request[Any]] = []
    for number in range(30):
        appends = [op.append(key, f"{number} ") for key in ("a/x", "c/x")]
        requests += appends if number % 3 else [op.txn(then=appends)]

    with cluster.clerk(60) as fresh:  # it does not know yet that the space is sharded
        fresh.space("sharded").batch(requests)

    assert set(space.get_many(["a/x", "c/x"])) == {b"".join(b"%d " % n for n in range(30))}


@pytest.mark.parametrize("raises", [False, True])
def test_a_callback_runs_again_if_its_reads_were_inconsistent(space, raises):
    seen: list[tuple[bytes, bytes]] = []

    def read(txn):
        first = txn.get("a/x")
        if not seen:
            space.put_many({"a/x": "new", "c/x": "new"})
        seen.append((first, txn.get("c/x")))
        if raises:
            raise LookupError(seen[-1])

    if raises:
        with pytest.raises(LookupError, match="b'new', b'new'"):
            space.transact(read)
    else:
        space.transact(read)
    assert seen == [(b"", b"new"), (b"new", b"new")]


def test_a_scan_over_several_regions_conflicts_with_a_new_key_in_any_of_them(space):
    for key in ("a/x", "b/x", "d/x"):
        with pytest.raises(Conflict), space.transaction() as txn:  # noqa: PT012
            txn.put("a/count", str(len(txn.scan(start="a/x"))))
            space.put(key, "")

    space.transact(lambda txn: txn.put("a/count", str(len(txn.scan(start="a/x")))))
    assert space.get("a/count") == b"3"


@pytest.mark.exhaustive
def test_get_many_has_no_limit_on_its_keys_or_their_size(space):
    large = {"a/x": 900_000 * b"a", "c/x": 900_000 * b"c"}
    space.put_many(large)
    keys = [*large, *(f"b{number}" for number in range(1_100))]

    assert space.get_many(large) == list(large.values())
    assert space.get_many(keys, None) == [*large.values(), *[None] * 1_100]


def test_reads_across_shard_keys_need_no_history(space):
    brief, large = space.space("brief"), {"a/x": 900_000 * b"a", "c/x": 900_000 * b"c"}
    brief.put_many(large)

    def read(txn):
        values = txn.get("a/missing"), txn.get("c/missing")
        brief.increment("b/unrelated")
        return values

    assert brief.transact(read) == (b"", b"")
    assert brief.get_many(large) == list(large.values())


@pytest.mark.parametrize("known", [[], ["sharded"]])
def test_a_write_follows_a_transaction_on_a_space_that_is_new_to_the_clerk(cluster, known):
    names = "sharded", "brief"
    first, second = ([op.in_space(name, op.put("a/x", value)) for name in names] for value in "12")
    with cluster.clerk(60) as fresh:
        for name in known:
            fresh.space(name).get("a/x")
        fresh.batch([op.txn(then=first), *second])

        assert [fresh.space(name).get("a/x") for name in names] == [b"2", b"2"]


def test_a_transaction_may_have_nothing_to_do_in_any_region(space):
    assert space.txn(otherwise=[op.txn(when=[op.exists("a/x"), op.exists("c/x")])]).succeeded
