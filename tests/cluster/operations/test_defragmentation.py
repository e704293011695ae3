"""Running nodes give disk space back, and lose nothing."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryFile

import lmdb
import pytest

from kvorum import Clerk
from kvorum.client._sync.link import perform
from kvorum.client.admin.nodes import defragment
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

MB = 1_000_000
SETTINGS = {"history_ms": 500, "log_trailing_entries": 1, "disk_reserve_bytes": 4 * MB}


def file_bytes(directory: Path) -> int:
    return (directory / "data.mdb").stat().st_size


def fill(clerk: Clerk) -> None:
    clerk.put("kept", "value")
    for number in range(30):
        clerk.put(f"large/{number}", os.urandom(MB))


@pytest.mark.slow
def test_an_idle_node_shrinks_its_state_and_its_log(make_cluster):
    cluster = make_cluster(1, defragment_delay_ms=500, flush_ms=3_000, **SETTINGS)
    state = cluster.data(1) / "state"
    log = cluster.data(1) / "log"
    with Clerk(cluster.target(), timeout=DEADLINE_S) as clerk:
        fill(clerk)
        until(lambda: file_bytes(state) > 30 * MB)
        clerk.delete_prefix("large/")

        until(lambda: file_bytes(state) < 5 * MB and file_bytes(log) < 20 * MB)

        assert clerk.get("kept") == b"value"


def test_a_restart_shrinks_a_region_without_the_delay(make_cluster):
    cluster = make_cluster(1, defragment_delay_ms=3_600_000, flush_ms=100, **SETTINGS)
    with Clerk(cluster.target(), timeout=DEADLINE_S) as clerk:
        clerk.create_space("orders", sharded=True, replicas=1)
        orders = clerk.space("orders")
        fill(orders)
        (region,) = cluster.data(1).glob("regions/*")
        until(lambda: file_bytes(region) > 30 * MB)
        orders.delete_prefix("large/")
        until(lambda: used_bytes(region) < MB)

        cluster.restart()

        until(lambda: file_bytes(region) < 5 * MB)
        assert orders.get("kept") == b"value"


def used_bytes(directory: Path) -> int:
    """Return the size of a compact copy of a running node's file."""
    with lmdb.open(str(directory), readonly=True) as environment, TemporaryFile() as copy:
        environment.copyfd(copy.fileno(), compact=True)
        return os.fstat(copy.fileno()).st_size


def test_writes_during_defragmentation_survive_a_kill(make_cluster):
    cluster = make_cluster(3, flush_ms=20, **SETTINGS)

    def defragment_repeatedly() -> None:
        with Clerk(cluster.target()) as admin:
            for node in 3 * list(cluster.nodes.values()):
                assert perform(admin, defragment(node.endpoint, timeout=DEADLINE_S)) == ""

    with Clerk(cluster.target(), timeout=DEADLINE_S) as clerk, ThreadPoolExecutor() as pool:
        count = clerk.increment("counter")
        defragmenting = pool.submit(defragment_repeatedly)
        while not defragmenting.done():
            count += 1
            assert clerk.increment("counter") == count
        defragmenting.result()

        cluster.restart()

        assert clerk.increment("counter") == count + 1
    for node_id in cluster.ids:
        assert cluster.log_file(node_id).read_text().count("defragmented") == 6
        assert not cluster.has_logged(node_id, "damaged")
