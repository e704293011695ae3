"""The row `large` of `bench.regions`: operates one large region under write load."""

import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from threading import Event
from typing import NamedTuple

from .. import Clerk, Cluster, KvorumError, RegionInfo
from ..backup.create import Backup
from ..backup.file import BackupError
from ..client import op
from .limits import anonymous_bytes
from .systems.base import until

SPACE = "large"
FULL_MIB = 2_048
VALUE_BYTES = 32_768
WRITERS = 4
TIMEOUT_S, STEP_S = 60.0, 1_800.0

CONFIG = """
regions: {{region_bytes_max: {region}, region_load_max: 0, balance: false, store_timeout_ms: 5000}}
replication: {{log_behind_bytes_max: {log}}}
storage: {{flush_bytes: {flush}}}
"""


class _Write(NamedTuple):
    latency_s: float
    sent_at: float


def large_region(config: Path, _rounds: int, mib: int = FULL_MIB) -> None:
    """Scan, back up, move, repair and split a region, while clients overwrite random keys.

    Below 2 GiB, the limits on the log and the memtables shrink in proportion. The four nodes need
    up to 15 times the region's size on disk.
    """
    scale = min(mib, FULL_MIB) * 2**20
    config = config.with_name("large.yaml")
    config.write_text(CONFIG.format(region=2 * mib * 2**20, log=scale // 16, flush=scale // 32))
    keys = [b"%08d" % number for number in range(mib * 2**20 // VALUE_BYTES)]
    with Cluster(4, config=config) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        clerk.create_space(SPACE, sharded=True)
        space = clerk.space(SPACE)
        started = time.monotonic()
        for first in range(0, len(keys), 128):
            space.batch(op.put(key, os.urandom(VALUE_BYTES)) for key in keys[first : first + 128])
        print(f"load of {mib:,} MiB: took {time.monotonic() - started:.1f} s", flush=True)
        measure = partial(_measure, cluster, clerk, keys)
        measure("scan", partial(_scan, space, len(keys)))
        measure("backup", partial(_back_up, clerk))
        measure("move", partial(_move_leader, clerk))
        measure("repair", partial(_lose_follower, cluster, clerk))
        measure("split", partial(clerk.admin.split_region, SPACE, keys[len(keys) // 2]))


def _region(clerk: Clerk) -> RegionInfo:
    (region,) = clerk.admin.regions(SPACE)
    return region


def _scan(space: Clerk, count: int) -> None:
    if sum(1 for _ in space.scan()) != count:
        raise KvorumError("the scan has missed or repeated keys")


def _back_up(clerk: Clerk) -> None:
    with Path(os.devnull).open("wb") as output:
        Backup(clerk).write(output, lambda _: None)


def _move_leader(clerk: Clerk) -> None:
    region = _region(clerk)
    (target,) = {1, 2, 3, 4} - {peer.node for peer in region.peers}
    clerk.admin.move_region(region.id, region.preferred_leader, target)


def _lose_follower(cluster: Cluster, clerk: Clerk) -> None:
    region = _region(clerk)
    lost = next(peer.node for peer in region.peers if peer.node != region.leader)
    cluster.kill(cluster.names[lost - 1])

    def is_repaired() -> bool:
        time.sleep(0.2)
        return _region(clerk).is_settled

    until(is_repaired, "the region has been repaired", STEP_S)


def _measure(
    cluster: Cluster, clerk: Clerk, keys: list[bytes], name: str, step: Callable[[], object]
) -> None:
    pids = [status.pid for status in clerk.admin.statuses().values() if status]
    stop = Event()
    with ThreadPoolExecutor(WRITERS + 2) as pool:
        writers = [pool.submit(_overwrite, cluster, keys, stop) for _ in range(WRITERS)]
        memory = pool.submit(_peak_memory, pids, stop)
        percents = pool.submit(_percents_shown, clerk, stop)
        started = time.monotonic()
        try:
            step()
            outcome = f"took {time.monotonic() - started:.1f} s"
            time.sleep(1)  # a change of leader may follow
        except (KvorumError, BackupError) as error:
            outcome = f"FAILED after {time.monotonic() - started:.1f} s ({error})"
        finally:
            stop.set()
    writes = [write for writer in writers for write in writer.result()[0]]
    longest = max(writes, default=_Write(0, started))
    failures = sum(writer.result()[1] for writer in writers)
    print(
        f"{name}: {outcome}; {len(writes) * VALUE_BYTES / 2**20:,.0f} MiB written,"
        f" longest write {longest.latency_s:.2f} s, sent at {longest.sent_at - started:.1f} s;"
        f" {failures} failed;"
        f" peak anonymous memory of a node {memory.result() / 2**20:,.0f} MiB;"
        f" {len(percents.result())} steps of progress shown",
        flush=True,
    )


def _overwrite(cluster: Cluster, keys: list[bytes], stop: Event) -> tuple[list[_Write], int]:
    """Return the timing of each write, and how many have failed."""
    random = Random()
    writes = []
    failures = 0
    with cluster.clerk() as clerk:
        space = clerk.space(SPACE)
        while not stop.is_set():
            value = random.randbytes(VALUE_BYTES)
            started = time.monotonic()
            try:
                space.put(random.choice(keys), value)
            except KvorumError:
                failures += 1
            writes.append(_Write(time.monotonic() - started, started))
    return writes, failures


def _peak_memory(pids: list[int], stop: Event) -> int:
    peak = 0
    while not stop.wait(0.1):
        peak = max(peak, *(anonymous_bytes([pid]) for pid in pids))
    return peak


def _percents_shown(clerk: Clerk, stop: Event) -> set[int | None]:
    percents: set[int | None] = set()
    while not stop.wait(0.5):
        with suppress(KvorumError):
            percents.update(region.progress for region in clerk.admin.regions(SPACE))
    return percents - {None}
