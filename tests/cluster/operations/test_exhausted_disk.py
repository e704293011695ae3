"""A follower that cannot store the leader's entries or snapshot does not count as healthy."""

import os
import shutil
from collections.abc import Iterator

import pytest

from tests.cluster.operations import tools
from tests.cluster.operations.fragile_cluster import FragileCluster
from tests.support.waiting import until

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(not all(map(shutil.which, ("gcc", "node"))), reason="needs gcc and Node.js"),
]

RESERVE_BYTES = 16 << 20
VALUE_BYTES = 200_000
DETAIL = "cannot store the leader's entries or snapshot"
POLL_INTERVAL_S = 0.5
TOOLS = tools.status_json, tools.doctor, tools.page, tools.native_readyz, tools.etcd_readyz


@pytest.fixture
def cluster(tmp_path) -> Iterator[FragileCluster]:
    cluster = FragileCluster(
        tmp_path,
        storage={"disk_reserve_bytes": RESERVE_BYTES, "flush_ms": 200},
        replication={"log_trailing_entries": 10},
    )
    with cluster.running():
        yield cluster


def write(clerk, size):
    for number in range(size // VALUE_BYTES):
        clerk.put(f"key{number}", os.urandom(VALUE_BYTES))


def wait_for_all_tools(cluster, names: list[str]):
    for tool in TOOLS:

        def agrees(tool=tool) -> bool:
            return [line.partition(":")[0] for line in tool(cluster) if DETAIL in line] == names

        until(agrees, interval_s=POLL_INTERVAL_S, what=f"{tool.__name__} names {names}")


def assert_does_not_count_until_it_has_space(cluster, name):
    wait_for_all_tools(cluster, [name])
    (headline,) = tools.headline(cluster)
    assert headline.startswith(f"degraded: Disk full on {name}") and "Make space" in headline
    assert f"{name} cannot store writes" in cluster.kvorum("node", "restart")
    assert cluster.exit_code("node", "restart", name) == 0
    wait_for_all_tools(cluster, [name])

    cluster.enlarge_disk(name)

    wait_for_all_tools(cluster, [])


def test_a_follower_has_no_room_for_entries(cluster):
    name, _ = cluster.followers()
    cluster.fill_disk(name)
    with cluster.clerk() as clerk:
        write(clerk, 2 * RESERVE_BYTES)

    assert_does_not_count_until_it_has_space(cluster, name)


@pytest.mark.parametrize("is_sharded", [False, True])
def test_a_follower_has_no_room_for_a_snapshot(cluster, is_sharded):
    name, _ = cluster.followers()
    with cluster.clerk() as clerk:
        clerk.create_space("orders", sharded=is_sharded)
        until(lambda: all(region.is_settled for region in clerk.admin.regions()))
        cluster.kvorum("node", "stop", name)
        write(clerk.space("orders"), 4 * RESERVE_BYTES)
    cluster.fill_disk(name, left_bytes=2 * RESERVE_BYTES)
    cluster.kvorum("node", "start", name)

    until(lambda: "snapshot refused" in cluster.kvorum("logs", name), interval_s=POLL_INTERVAL_S)
    assert_does_not_count_until_it_has_space(cluster, name)
