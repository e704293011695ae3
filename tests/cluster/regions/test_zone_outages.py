"""Six nodes in three zones, with authentication and under load, lose whole zones."""

import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import yaml

from kvorum import Clerk, op
from kvorum.client import Credentials
from tests import ROOT
from tests.cluster.harness.regions import POLL_S, nodes_of, shard
from tests.ports import reserve_base_port
from tests.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

ZONES = {"a": (1, 2), "b": (3, 4), "c": (5, 6), "d": (7, 8)}
ZONE_OF = {node: zone for zone, nodes in ZONES.items() for node in nodes}
SHARDS = [shard(number) for number in range(6)]
RECOVERY_S_MAX = 5


class ZonedCluster:
    """Nodes that each have a loopback address of their own, and so count as separate hosts."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._base_port = reserve_base_port(len(ZONE_OF))
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.endpoints = [f"127.0.{node}.1:{self._base_port + node}" for node in range(1, 7)]

    def configure(self, zones):
        nodes = [
            {
                "name": f"node{node}",
                "id": node,
                "host": f"127.0.{node}.1",
                "zone": zone,
                "client_port": self._base_port + node,
                "peer_port": self._base_port + 100 + node,
            }
            for zone in zones
            for node in ZONES[zone]
        ]
        config = {"nodes": nodes, "web": {"access": "none"}}
        (self._directory / "config.yaml").write_text(yaml.safe_dump(config))

    def _command(self, words):
        config = self._directory / "config.yaml"
        return [sys.executable, ROOT / "launcher.py", *words.split(), "--config", config]

    def run(self, words):
        subprocess.run(self._command(words), check=True, timeout=3 * DEADLINE_S)

    def start(self, zone):
        for node in ZONES[zone]:
            with (self._directory / f"node{node}.log").open("a") as log:
                command = self._command(f"node run node{node}")
                self._processes[node] = subprocess.Popen(command, stderr=log)

    def kill(self, zone):
        for node in ZONES[zone]:
            if process := self._processes.pop(node, None):
                process.kill()
                process.wait()

    def close(self):
        for zone in ZONES:
            self.kill(zone)


@pytest.fixture
def cluster(tmp_path):
    with closing(ZonedCluster(tmp_path)) as zoned:
        zoned.configure("abc")
        zoned.run("key create")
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

        cluster.configure("abcd")
        cluster.start("d")
        cluster.run("member replace node5 node7")
        cluster.run("member replace node6 node8")

        wait_until_spread(clerk, "abd")
        lose_zone(cluster, "a", login)
