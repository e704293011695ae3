"""Fills three nodes with large values, then restarts one and resyncs one from an empty disk.

    python -m kvorum.bench.capacity [--keys 1000000] [--value-bytes 10000]

The defaults write 10 GB to each node. The script prints the write rate and memory use after each
10% of the keys. It exits with 1 if the resync caused an election or a key is missing.
"""

import argparse
import shutil
import sys
import time
from hashlib import sha256
from random import Random

from .. import Clerk, Cluster
from ..client import op
from ..client.admin.status import poll_once
from ..messages.client import Status
from .limits import anonymous_bytes
from .machine import describe_machine
from .restart import wait_for_read

PARTS, BATCH_KEYS = 10, 1_000
TIMEOUT_S, RESYNC_S_MAX, POLL_S = 120.0, 3_600.0, 0.2


def main() -> int:
    """Run the benchmark, print its progress, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.capacity", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=10_000)
    arguments = parser.parse_args()
    print(*describe_machine(), sep="\n")

    with Cluster(3) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        _fill(cluster, clerk, arguments.keys, arguments.value_bytes)
        name = next(each for each in cluster.names if each != cluster.leader())
        endpoint = cluster.endpoints[cluster.names.index(name)]

        cluster.kill(name)
        started = time.monotonic()
        cluster.start(name)
        print(f"restart: {wait_for_read(endpoint, _key(0), 'stale') - started:.2f} s", flush=True)

        cluster.kill(name)
        shutil.rmtree(cluster.directory / name)
        term, started = max(each.term for each in _statuses(cluster)), time.monotonic()
        cluster.start(name)
        _wait_for_resync(cluster, clerk)
        elections = max(each.term for each in _statuses(cluster)) - term
        print(f"resync: {time.monotonic() - started:.0f} s, {elections} elections")

        with Clerk(endpoint, timeout=TIMEOUT_S) as reader:
            count = reader.count("key/", consistency="stale")
        print(f"the resynced node has {count:,} of {arguments.keys:,} keys")
    return int(elections > 0 or count != arguments.keys)


def _key(number: int) -> bytes:
    return b"key/" + sha256(b"%d" % number).hexdigest()[:16].encode()


def _fill(cluster: Cluster, clerk: Clerk, keys: int, value_bytes: int) -> None:
    """Write the keys in random order, with values that cannot be compressed."""
    random = Random(0)
    for part in range(PARTS):
        numbers = range(keys * part // PARTS, keys * (part + 1) // PARTS)
        started = time.monotonic()
        for first in range(0, len(numbers), BATCH_KEYS):
            batch = numbers[first : first + BATCH_KEYS]
            clerk.batch([op.put(_key(number), random.randbytes(value_bytes)) for number in batch])
        rate = len(numbers) * value_bytes / (time.monotonic() - started)
        statuses = _statuses(cluster)
        memory = max(anonymous_bytes([status.pid]) for status in statuses)
        print(
            f"{numbers.stop * value_bytes / 1e9:5.1f} GB: {rate / 1e6:.0f} MB/s,"
            f" at most {memory / 1e6:.0f} MB of memory per node, term {statuses[0].term}",
            flush=True,
        )


def _wait_for_resync(cluster: Cluster, clerk: Clerk) -> None:
    """Keep writing until all nodes know a leader and report the same applied index.

    Exits the program if that takes longer than RESYNC_S_MAX.
    """
    deadline = time.monotonic() + RESYNC_S_MAX
    while time.monotonic() < deadline:
        clerk.put("probe", "")
        time.sleep(POLL_S)
        statuses = [each for each in _statuses(cluster) if each.leader and not each.reason]
        if len(statuses) == len(cluster.names) and len({s.applied_index for s in statuses}) == 1:
            return
    sys.exit(f"the node did not resync within {RESYNC_S_MAX:g} s")


def _statuses(cluster: Cluster) -> list[Status]:
    endpoints = dict(zip(cluster.names, cluster.endpoints, strict=True))
    return [report.status for report in poll_once(endpoints, TIMEOUT_S / 60).values()]


if __name__ == "__main__":
    sys.exit(main())
