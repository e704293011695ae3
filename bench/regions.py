"""Benchmarks sharding: splits, merges, rebalancing, transactions and idle regions."""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from random import Random
from threading import Event

from .. import Clerk, Cluster, KvorumError, RegionInfo
from ..client import op
from ..cluster.testing import reserve_ports
from ..config import TESTING
from .large_region import FULL_MIB, large_region
from .limits import anonymous_bytes
from .machine import describe_machine
from .systems.base import cpu_seconds, run_command, until
from .systems.kvorum import CHECKOUT

SPACE, SHARDS = "bench", 12_000
TIMEOUT_S, SETTLE_S = 60.0, 600.0

CONFIG = """
storage: {history_ms: 5000}
regions: {region_bytes_max: 1073741824, region_load_max: 0}
"""
"""Regions split only on request, and sealed ones are dropped soon."""


def main() -> int:
    """Run the selected measurements, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.regions", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--mib", type=int, default=FULL_MIB, help="the size of the large region")
    arguments = parser.parse_args()
    if unknown := set(arguments.rows) - ROWS.keys():
        parser.error(f"unknown row {min(unknown)}")
    print(*describe_machine(), sep="\n")
    os.environ[TESTING] = "1"
    with tempfile.TemporaryDirectory(prefix="bench-regions-") as directory:
        config = Path(directory) / "config.yaml"
        config.write_text(CONFIG)
        rows = ROWS | {"large": partial(large_region, mib=arguments.mib)}
        for row in arguments.rows or rows:
            rows[row](config, arguments.rounds)
    return 0


def split_pause(config: Path, rounds: int) -> None:
    """Measure how long writes stall while a region of 256 MiB is split in two."""
    for _ in range(rounds):
        with Cluster(3, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
            _fill(_create(clerk, 1), 256 * 2**20, 1_024)
            time.sleep(6)  # until the fill has been flushed
            with _writers(cluster.clerk, [0, SHARDS - 1]) as latencies:
                started = time.monotonic()
                clerk.admin.split_region(SPACE, _key(SHARDS // 2))
                split_s = time.monotonic() - started
                time.sleep(1)
        print(f"split of 256 MiB: took {split_s:.1f} s, longest write {max(latencies):.3f} s")


def merge_pause(config: Path, rounds: int, mib: int = 32) -> None:
    """Measure how long writes stall while two regions merge. All of their keys have a TTL."""
    for _ in range(rounds):
        with Cluster(3, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
            _fill(_create(clerk, 2), 2 * mib * 2**20, 1_024, ttl=3_600)
            time.sleep(6)  # until the fill has been flushed
            left, right = clerk.admin.regions(SPACE)
            with _writers(cluster.clerk, [0, SHARDS - 1]) as latencies:
                started = time.monotonic()
                clerk.admin.merge_regions(left.id, right.id)
                merge_s = time.monotonic() - started
                time.sleep(1)
        print(f"merge of 2 x {mib} MiB: took {merge_s:.1f} s, longest write {max(latencies):.3f} s")


def expired_regions(config: Path, _rounds: int, count: int = 100) -> None:
    """Measure how soon `count` regions that split by size merge again once their keys expire.

    Only the size limit differs from the default settings.
    """
    config, limit_kib = config.with_name("small.yaml"), 64
    config.write_text(f"regions: {{region_bytes_max: {limit_kib * 1_024}}}")
    with Cluster(3, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        space, peers = _create(clerk, 1), [0]

        def serving() -> int:
            time.sleep(1)
            regions = clerk.admin.regions(SPACE, include_sealed=True)
            peers.append(len(regions))
            return sum(region.is_serving for region in regions)

        keys = [_key(shard) for shard in range(count * limit_kib)]
        space.batch(op.put(key, bytes(1_024)) for key in keys)
        until(lambda: serving() >= count, "the regions have split", SETTLE_S)
        space.batch(op.expire(key, 1) for key in keys)
        until(lambda: not space.count(), "the keys have expired", SETTLE_S)
        started, before = time.monotonic(), serving()
        until(lambda: serving() <= 3, "the regions have merged", SETTLE_S)
        print(
            f"{before} expired regions: at most 3 after {time.monotonic() - started:.0f} s,"
            f" with up to {max(peers)} replicas per node"
        )


def added_store(config: Path, _rounds: int) -> None:
    """Measure rebalancing after a fifth node joins a cluster with 20 regions, under write load."""
    options = "--config", str(config), "--data", str(config.with_name("data"))

    def kvorum(*words: str) -> None:
        run_command(sys.executable, str(CHECKOUT / "launcher.py"), *words, *options)

    def connect(timeout: float) -> Clerk:
        return Clerk(f"127.0.0.1:{base_port + 1}", timeout=timeout)

    with ExitStack() as stack:
        base_port = reserve_ports(5, stack)
        kvorum("up", "--detach", "--nodes", "4", "--base-port", str(base_port))
        stack.callback(kvorum, "down")
        with connect(TIMEOUT_S) as clerk:
            _fill(_create(clerk, 20), 200 * 2**20, 1_024)
            with _writers(connect, range(0, SHARDS, SHARDS // 4)) as latencies:
                started = time.monotonic()
                kvorum("member", "add", "node5")
                regions, settled_at = _settle(clerk, nodes=5)
    sizes = Counter[int]()
    for region in regions:
        sizes.update({peer.node: region.size for peer in region.peers})
    leaders = Counter(region.leader for region in regions)
    print(
        f"added node: balanced after {settled_at - started:.0f} s, bytes within"
        f" {_spread(sizes, 5):.0%} and leaders within {_spread(leaders, 5):.0%} of even;"
        f" {len(latencies):,} writes, none failed, longest {max(latencies):.2f} s"
    )


def transaction_latency(config: Path, rounds: int) -> None:
    """Compare an uncontended transaction over two regions with one within a shard key."""
    first, last = _key(0), _key(SHARDS - 1)
    latencies: dict[bytes, list[float]] = {first + b"2": [], last: []}
    with Cluster(3, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        space = _create(clerk, 2)
        for other in islice(cycle(latencies), 20 * rounds):
            for _ in range(30):
                started = time.monotonic()
                space.txn(then=[op.increment(first, -1), op.increment(other)])
                latencies[other].append(time.monotonic() - started)
    one, two = (1_000 * statistics.median(each) for each in latencies.values())
    print(f"transaction: {one:.2f} ms in one region, {two:.2f} ms in two ({two / one:.1f} times)")


def idle_regions(config: Path, _rounds: int) -> None:
    """Measure the CPU, memory and open files that 100 idle regions cost each of three nodes.

    Then kill a node, and measure how long it takes until every region accepts writes again.
    """
    with Cluster(3, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        for regions in (0, 100):
            if regions:
                space = _create(clerk, regions)
                space.batch(op.put(_key(shard), "") for shard in range(SHARDS))
            time.sleep(10)  # until the last flush and state hash check are over
            pids = _pids(clerk)
            before = list(map(cpu_seconds, pids))
            time.sleep(20)
            cpu = max(cpu_seconds(pid) - start for pid, start in zip(pids, before, strict=True))
            memory = max(anonymous_bytes([pid]) for pid in pids)
            files = max(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)  # noqa: PTH208
            print(
                f"{regions} idle regions: {cpu / 20:.1%} of a core, {memory / 1e6:.0f} MB and"
                f" {files} open files per node"
            )
        with cluster.clerk(TIMEOUT_S) as other:
            started = time.monotonic()
            cluster.kill(cluster.names[0])
            other.space(SPACE).batch(op.put(_key(shard), "") for shard in range(0, SHARDS, 60))
            print(f"after a kill, all 100 accept writes within {time.monotonic() - started:.2f} s")


ROWS: dict[str, Callable[[Path, int], None]] = {
    "split": split_pause,
    "merge": merge_pause,
    "shrink": expired_regions,
    "add": added_store,
    "txn": transaction_latency,
    "idle": idle_regions,
    "large": large_region,
}


def _key(shard: int, number: int = 0) -> bytes:
    return b"%05d/%d" % (shard, number)


def _create(clerk: Clerk, regions: int) -> Clerk:
    """Create a sharded keyspace, split it evenly into `regions`, and return a client for it.

    This waits until the regions have been balanced across the nodes.
    """
    clerk.create_space(SPACE, sharded=True, shard_separator="/")
    for number in range(1, regions):
        clerk.admin.split_region(SPACE, _key(number * SHARDS // regions))
    _settle(clerk)
    return clerk.space(SPACE)


def _settle(clerk: Clerk, nodes: int = 0) -> tuple[list[RegionInfo], float]:
    """Wait until no region's replicas or leader have changed for five seconds.

    At least `nodes` nodes must host a replica. Returns the regions, and the `time.monotonic()` of
    the last change.
    """
    placement, since = None, 0.0

    def poll() -> list[RegionInfo] | None:
        nonlocal placement, since
        time.sleep(0.2)
        regions = clerk.admin.regions(include_sealed=True)
        current = [(each.leader, [peer.node for peer in each.peers]) for each in regions]
        hosts = {peer.node for region in regions for peer in region.peers}
        if current != placement or len(hosts) < nodes or not all(r.is_settled for r in regions):
            placement, since = current, time.monotonic()
        return regions if time.monotonic() > since + 5 else None

    return until(poll, "the regions have settled", SETTLE_S), since


def _fill(space: Clerk, size: int, value_bytes: int, ttl: float | None = None) -> None:
    random = Random(0)
    for number in range(-(-size // (SHARDS * value_bytes))):
        space.batch(
            op.put(_key(shard, number), random.randbytes(value_bytes), ttl=ttl)
            for shard in range(SHARDS)
        )


@contextmanager
def _writers(connect: Callable[[float], Clerk], shards: Sequence[int]) -> Iterator[list[float]]:
    """Run one thread per shard that keeps incrementing a counter during the `with` block.

    Yields a list that collects the latencies. A thread's error is raised when the block exits.
    """
    latencies: list[float] = []
    stop = Event()

    def write(shard: int) -> None:
        with connect(5.0) as clerk:
            space, count = clerk.space(SPACE), 0
            while not stop.wait(0.002):
                started, count = time.monotonic(), count + 1
                if space.increment(_key(shard, -1)) != count:
                    raise KvorumError("an increment was lost or repeated")
                latencies.append(time.monotonic() - started)

    with ThreadPoolExecutor(len(shards)) as pool:
        writers = [pool.submit(write, shard) for shard in shards]
        try:
            yield latencies
        finally:
            stop.set()
        for writer in writers:
            writer.result()


def _pids(clerk: Clerk) -> list[int]:
    return [status.pid for status in clerk.admin.statuses().values() if status]


def _spread(counts: Counter[int], nodes: int) -> float:
    """Measure how unevenly a quantity, such as the number of leaders, is spread over the nodes.

    Returns the largest deviation of any node from the mean, as a fraction of the mean.
    """
    mean = counts.total() / nodes
    return max(abs(counts[node] - mean) for node in range(1, nodes + 1)) / mean


if __name__ == "__main__":
    sys.exit(main())
