"""Measures how quickly a node with many keys serves reads again after SIGKILL.

    python -m kvorum.bench.restart [--keys 1000000] [--times 3]

Each node in turn is killed right after a burst of unflushed writes, then restarted. The script
times its first stale read, which needs only local data, and its first linearizable read, which also
needs a leader and log replay.
"""

import argparse
import sys
import time

from .. import Clerk, Cluster, KvorumError
from ..client import Consistency, op

VALUE_BYTES = 100
BURST_KEYS = 50_000
ATTEMPT_TIMEOUT_S = 0.25
TIMEOUT_S = 60.0


def main() -> int:
    """Run the benchmark and print one line per restart."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.restart", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=3)
    arguments = parser.parse_args()

    with Cluster(3) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        started = time.monotonic()
        _fill(clerk, arguments.keys)
        print(f"{arguments.keys:,} keys put in {time.monotonic() - started:.1f} s", flush=True)
        for turn in range(arguments.times):
            _fill(clerk, min(BURST_KEYS, arguments.keys))
            name = cluster.names[turn % len(cluster.names)]
            endpoint = cluster.endpoints[turn % len(cluster.names)]
            cluster.kill(name)
            started = time.monotonic()
            cluster.start(name)
            stale_s = wait_for_read(endpoint, _key(0), "stale") - started
            read_s = wait_for_read(endpoint, _key(0), "linearizable") - started
            print(f"{name}: first stale read {stale_s:.2f} s, linearizable {read_s:.2f} s")
    return 0


def _key(number: int) -> bytes:
    return b"key/%09d" % number


def _fill(clerk: Clerk, keys: int) -> None:
    value = bytes(VALUE_BYTES)
    with clerk.pipeline() as pipeline:
        for number in range(keys):
            pipeline.submit(op.put(_key(number), value))


def wait_for_read(endpoint: str, key: bytes, consistency: Consistency) -> float:
    """Retry a read on one node until it succeeds, and return `time.monotonic()` at that moment."""
    deadline = time.monotonic() + TIMEOUT_S
    while not _try_read(endpoint, key, consistency):
        if time.monotonic() > deadline:
            sys.exit(f"{endpoint} served no read within {TIMEOUT_S:g} s")
    return time.monotonic()


def _try_read(endpoint: str, key: bytes, consistency: Consistency) -> bool:
    with Clerk([endpoint], timeout=ATTEMPT_TIMEOUT_S) as clerk:
        try:
            return clerk.lookup(key, consistency=consistency) is not None
        except KvorumError:
            return False


if __name__ == "__main__":
    sys.exit(main())
