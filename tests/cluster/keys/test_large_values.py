"""The largest keys and values pass through every part of a real cluster."""

from random import Random
from zlib import crc32

import pytest

from kvorum import Clerk, TooLarge
from kvorum.cli.clerk import main as clerk_cli
from kvorum.messages.client import KEY_BYTES_LIMIT, VALUE_BYTES_LIMIT
from tests.cluster.backup.command import run as run_backup
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

KEY = b"k" * KEY_BYTES_LIMIT


@pytest.mark.parametrize("size", [5 * 2**20, VALUE_BYTES_LIMIT])
def test_the_largest_value_is_replicated_watched_and_backed_up(make_cluster, tmp_path, size):
    settings = {"value_bytes_max": size} | (SLOW_ELECTIONS if size == VALUE_BYTES_LIMIT else {})
    cluster = make_cluster(
        3, log_trailing_entries=0, log_behind_bytes_max=2**20, flush_ms=200, **settings
    )
    first, second = Random(1).randbytes(size), Random(2).randbytes(size)
    with Clerk(cluster.endpoints(), timeout=60) as clerk:
        revision = clerk.put("small", "")
        cluster.caught_up()
        cluster.stop(3)
        clerk.put(KEY, first)
        previous = clerk.put(KEY, second, previous=True)
        assert previous
        assert crc32(previous.value) == crc32(first)
        with pytest.raises(TooLarge, match=f"the limit is {size} bytes"):
            clerk.put(KEY, second + b"!")
        with clerk.watch(KEY, after=revision + 1, previous=True) as watch:
            event = watch.poll(60)
        assert event and event.value and event.previous
        assert (crc32(event.previous.value), crc32(event.value)) == (crc32(first), crc32(second))
    missed = cluster.caught_up(1, 2)
    until(
        lambda: all(each.truncated_index >= missed for each in cluster.statuses([1, 2]).values()),
        what="the logs are compacted",
    )
    cluster.start(3)
    cluster.caught_up()
    assert cluster.has_logged(3, "snapshot")
    assert run_backup("create", cluster, tmp_path) == 0
    restored, export = make_cluster(1, **settings), str(tmp_path / "export")

    assert run_backup("restore", restored, tmp_path) == 0
    endpoints = ["--endpoints", *restored.endpoints(), "--timeout", "60"]
    for command in (["export", "-o", export], ["del", KEY.decode()], ["import", export]):
        assert clerk_cli.main([*endpoints, *command]) == 0

    for endpoint in (*cluster.endpoints([3]), *restored.endpoints()):
        with Clerk(endpoint, timeout=60) as clerk:
            assert crc32(clerk.get(KEY, consistency="stale")) == crc32(second)
