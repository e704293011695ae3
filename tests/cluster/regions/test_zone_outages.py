"""Six nodes in three zones, with authentication and under load, lose whole zones."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from kvorum import Clerk, op
from kvorum.client import Credentials
from tests.cluster.harness.deployment import Deployment
from tests.cluster.harness.regions import POLL_S, nodes_of, shard
from tests.support.waiting import DEADLINE_S, until

# Beside other clusters, the nodes lengthen their election timeouts, and miss RECOVERY_S_MAX.
pytestmark = pytest.mark.serial

ZONES = {"a": (1, 2), "b": (3, 4), "c": (5, 6), "d": (7, 8)}
ZONE_OF = {node: zone for zone, nodes in ZONES.items() for node in nodes}
SHARDS = [shard(number) for number in range(6)]
RECOVERY_S_MAX = 5


class ZonedCluster(Deployment):
    """Nodes that each have a loopback address of their own, and so count as separate hosts."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, len(ZONE_OF))
        self._running = {zone: ExitStack() for zone in ZONES}
        self.endpoints = [self.endpoint(node) for node in range(1, 7)]

    def host(self, node):
        return f"127.0.{node}.1"

    def configure_zones(self, zones):
        nodes = [node for zone in zones for node in ZONES[zone]]
        self.configure(*nodes, web={"access": "none"})
        self.set_zones(*(ZONE_OF[node] for node in nodes))

    def start(self, zone):
        self._running[zone].enter_context(self.unsupervised(f"node{node}" for node in ZONES[zone]))

    def kill(self, zone):
        self._running[zone].close()

    def close(self):
        for zone in ZONES:
            self.kill(zone)


@pytest.fixture
def cluster(tmp_path):
    with closing(ZonedCluster(tmp_path)) as zoned:
        zoned.configure_zones("abc")
        zoned.run("key", "create")
        for zone in "abc":
            zoned.start(zone)
        zoned.run("bootstrap")
        yield zoned


@pytest.fixture
def login(cluster):
    """Create a sharded space, enable authentication, and return a user's login."""
    with Clerk(cluster.endpoints, timeout=DEADLINE_S) as clerk:
        clerk.create_space("orders", sharded=True, shard_separator="/")
        for key in SHARDS[1:]:
            clerk.admin.split_region("orders", key)
        clerk.admin.grant_permission("admins", "admin")
        secret = clerk.admin.add_user("ann", roles=["admins"])
        clerk.admin.enable_auth()
    return Credentials("ann", secret=secret)


@contextmanager
def increments(orders):
    """Keep incrementing a counter in each region. No call may fail, be lost or be repeated."""
    stopping = threading.Event()

    def count(key):
        expected = 0
        while not stopping.wait(0.02):
            expected += 1
            assert orders.increment(key + b"count") == expected

    with ThreadPoolExecutor(len(SHARDS)) as pool:
        counters = [pool.submit(count, key) for key in SHARDS]
        try:
            yield
        finally:
            stopping.set()
    for counter in counters:
        counter.result()


def wait_until_spread(clerk, zones):
    def is_spread():
        regions = clerk.admin.regions("orders")
        layouts = {"".join(sorted(ZONE_OF[node] for node in nodes_of(each))) for each in regions}
        return layouts == {zones} and all(each.is_settled for each in regions)

    what = f"every region has a replica in each of the zones {zones}"
    until(is_spread, what=what, interval_s=POLL_S)


def lose_zone(cluster, zone, login):
    """Kill a zone, and check that a new clerk can soon write and read in every region."""
    cluster.kill(zone)
    lost_at = time.monotonic()
    with Clerk(cluster.endpoints, login=login, timeout=DEADLINE_S) as clerk:
        clerk.put("unsharded", zone)
        orders = clerk.space("orders")
        orders.batch(op.put(key, zone) for key in SHARDS)
        assert set(orders.batch(op.get(key) for key in SHARDS)) == {zone.encode()}
        recovery_s = time.monotonic() - lost_at
    print(f"all keys were available {recovery_s:.1f} s after the loss of zone {zone}")
    assert recovery_s < RECOVERY_S_MAX


def test_each_zone_can_be_lost_and_one_can_be_replaced(cluster, login):
    with (
        Clerk(cluster.endpoints, login=login, timeout=DEADLINE_S) as clerk,
        increments(clerk.space("orders")),
    ):
        for zone in "abc":
            wait_until_spread(clerk, "abc")
            lose_zone(cluster, zone, login)
            if zone != "c":
                cluster.start(zone)

        cluster.configure_zones("abcd")
        cluster.start("d")
        cluster.run("member", "replace", "node5", "node7")
        cluster.run("member", "replace", "node6", "node8")

        wait_until_spread(clerk, "abd")
        lose_zone(cluster, "a", login)
