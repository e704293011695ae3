"""Splits and moves regions under load, while nodes are killed, partitioned and wiped.

    python -m tests.cluster.stress.regions [--seconds 600] [--clerks 4] [--seed N]

Five stores start with twenty regions. Each fault strikes while a split and a move are in progress.
The history must be linearizable, every increment must be applied exactly once, a watch must see
every change once, no node may crash, and every region must regain all of its replicas.
"""

import argparse
import secrets
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random
from threading import Event, Thread

from kvorum import Clerk
from kvorum.sim.invariants.linearizable import NEVER
from tests.cluster.harness.clients import Client, Workload
from tests.cluster.harness.cluster import DEADLINE_S, Cluster, pause, until
from tests.cluster.harness.links import UNRELIABLE
from tests.cluster.harness.regions import ShardedSpace, shard, use_shard

STORES, REGIONS, SHARDS = 5, 20, 400

REGIONS_MAX = 80
"""Regions never merge, so a run spreads the splits that lead to this many over its duration."""

SETTINGS = {
    "history_ms": 60_000,  # sealed regions are dropped during the run
    "log_trailing_entries": 50,  # peers that lag need snapshots
    "log_behind_bytes_max": 0,
    "flush_ms": 500,
    "election_timeout_ms_min": 400,  # five stores share the cores and the disk of one machine
    "election_timeout_ms_max": 800,
}

EPOCH_S = 10
"""Clients switch to new keys this often, because the checker is quadratic in a key's history."""

THINK_S = 0.005
"""A client's pause between calls, which leaves CPU time for the nodes that are recovering."""

FAULT_S_MAX, OUTAGE_S_MAX = 2.0, 12.0

WRITES = 50
"""The writes that must be acknowledged between two faults."""


class VersionWatcher:
    """Watches a whole space, and checks that each key's versions arrive once and in order."""

    def __init__(self, cluster: Cluster, space: str) -> None:
        self._clerk = Clerk(cluster.endpoints(), timeout=DEADLINE_S)
        self._space = self._clerk.space(space)
        self._watch = self._space.watch()
        self._versions: dict[bytes, int] = {}
        self._failure: Exception | None = None
        self._stopping = Event()
        self._thread = Thread(target=self._run, daemon=True)
        self._thread.start()

    def check(self) -> None:
        """Wait until the watch has caught up with the keys, which must no longer change."""
        stored = {item.key: item.version for item in self._space.scan(keys_only=True)}
        until(lambda: self._failure or self._versions == stored, what="the watch catches up")
        if self._failure:
            raise self._failure

    def close(self) -> None:
        """Stop watching."""
        self._stopping.set()
        self._thread.join()
        self._clerk.close()

    def _run(self) -> None:
        try:
            while not self._stopping.is_set():
                if event := self._watch.poll(0.1):
                    seen = self._versions.get(event.key, 0)
                    assert event.version == seen + 1, f"{event} follows version {seen}"
                    self._versions[event.key] = event.version
        except Exception as failure:  # noqa: BLE001 - raised by check()
            self._failure = failure


class Nemesis:
    """Changes regions and injects faults. The clients concentrate on the regions that change."""

    def __init__(self, space: ShardedSpace, rng: Random) -> None:
        self.counts: Counter[str] = Counter()
        self._space, self._cluster, self._rng = space, space.cluster, rng
        self._focus = [0]

    def work(self, client: Client, number: int, rng: Random) -> None:
        """Make one call of the workload."""
        pause(THINK_S)
        chosen = rng.choice(self._focus) if rng.random() < 0.5 else rng.randrange(SHARDS)
        use_shard(client, number, rng, shard(chosen) + b"%d/" % (time.monotonic() // EPOCH_S))

    def step(self, regions_max: float) -> str:
        """Start a split and a move, inject one fault and end it. Return the fault's name."""
        rng, space = self._rng, self._space
        may_split = REGIONS + self.counts["splits"] < regions_max
        weights = {
            self._kill: 4,
            self._kill_all: 1,
            self._outage: 2 * may_split,
            self._partition: 4,
            self._lose: 1,
            self._hang: 1,
            self._wipe: 3,
        }
        (fault,) = rng.choices(list(weights), list(weights.values()))
        if fault == self._wipe:
            space.repaired()  # a second loss before that could cost a region its quorum
        split, moved = rng.randrange(1, SHARDS), rng.randrange(SHARDS)
        self._focus = [split - 1, split, moved]
        self.counts["moves"] += space.start_move(space.region_of(shard(moved)), rng)
        if may_split:
            self.counts["splits"] += space.start_split(shard(split))
        pause(rng.random() ** 2 / 2)
        fault()
        name = fault.__name__.strip("_").replace("_", " ")
        self.counts[name] += 1
        return name

    def _hold(self) -> None:
        pause(self._rng.random() * FAULT_S_MAX)

    def _kill(self) -> None:
        self._cluster.kill(*self._rng.sample(self._cluster.ids, self._rng.randint(1, 2)))
        self._hold()
        self._cluster.start()

    def _kill_all(self) -> None:
        self._cluster.restart()

    def _outage(self) -> None:
        """Keep a node down while one of its regions splits, and then one of the children."""
        space, first = self._space, self._focus[1]
        self._cluster.kill(self._rng.choice(space.region_of(shard(first)).peers).node)
        for key in (shard(first + 1), shard(first + 2)):
            is_accepted = until(partial(space.start_split, key), OUTAGE_S_MAX / 2, ok=True)
            self.counts["splits"] += is_accepted
        self._hold()
        self._cluster.start()

    def _partition(self) -> None:
        for _ in range(2):
            self._cluster.partition_at_random(self._rng)
            self._hold()
        self._cluster.heal()

    def _lose(self) -> None:
        self._cluster.unreliable(**UNRELIABLE)
        self._hold()
        self._cluster.unreliable()

    def _hang(self) -> None:
        node = self._rng.choice(self._cluster.ids)
        self._cluster.pause(node)
        self._hold()
        self._cluster.resume(node)

    def _wipe(self) -> None:
        self._space.wipe(self._rng.choice(self._cluster.ids))


def run(cluster: Cluster, seconds: float, clerks: int, rng: Random) -> None:
    """Run the test, and raise an exception if it fails."""
    with ShardedSpace(cluster) as space:
        space.split(*(shard(SHARDS * number // REGIONS) for number in range(1, REGIONS)))
        nemesis, watcher = Nemesis(space, rng), VersionWatcher(cluster, space.name)
        workload, started = space.workload(clerks, nemesis.work), time.monotonic()
        try:
            while (elapsed := time.monotonic() - started) < seconds:
                fault = nemesis.step(REGIONS + 1 + (REGIONS_MAX - REGIONS) * elapsed / seconds)
                ended = time.monotonic()
                workload.wait_for(WRITES)
                assert not cluster.failures()
                recovery = f"the next {WRITES} writes took {time.monotonic() - ended:.1f} s"
                print(f"{elapsed:5.0f} s: {fault}; {recovery}", flush=True)
            space.repaired()
            space.check(workload)
            watcher.check()
        finally:
            workload.abort()
            watcher.close()
        assert not cluster.failures()
        assert not any(cluster.has_logged(node, "peer damaged") for node in cluster.ids)
        _report(nemesis, workload, len(space.regions()))


def main() -> int:
    """Run the test. On failure, keep the data and logs and return 1."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.regions")
    parser.add_argument("--seconds", type=float, default=600.0)
    parser.add_argument("--clerks", type=int, default=4)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6))
    arguments = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="kvorum-regions-"))
    print(f"seed {arguments.seed}, logs in {directory}", flush=True)
    cluster = Cluster(directory, STORES, **SETTINGS)  # type: ignore[arg-type]
    try:
        cluster.start()
        run(cluster, arguments.seconds, arguments.clerks, Random(arguments.seed))
    except Exception:  # noqa: BLE001 - reported with the nodes' failures
        traceback.print_exc()
        print(*cluster.failures(), f"data and logs are in {directory}", sep="\n")
        return 1
    finally:
        cluster.close()
    shutil.rmtree(directory)
    print("the history is linearizable, and every increment was applied exactly once")
    return 0


def _report(nemesis: Nemesis, workload: Workload, regions: int) -> None:
    history = [operation for client in workload.clients for operation in client.history]
    unknown = sum(operation.returned == NEVER for operation in history)
    print(", ".join(f"{name}: {count}" for name, count in sorted(nemesis.counts.items())))
    print(f"{regions} regions, {len(history):,} calls checked, {unknown} with an unknown outcome")


if __name__ == "__main__":
    sys.exit(main())
