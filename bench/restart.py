"""Measures how soon a node with many keys answers again after SIGKILL.

    python -m kvorum.bench.restart [--keys 1000000] [--times 3]

One node after the other is killed right after writes that it has not flushed, and is started again.
The time counts from the start of its process to its first stale read, which needs only its data,
and to its first linearizable read, which also needs a leader and the replay of its log.
"""

import argparse
import sys
import time

from .. import Clerk, Cluster, KvorumError
from ..client import Consistency, op

VALUE_BYTES = 100
BURST_KEYS = 50_000
TRY_S = 0.25
TIMEOUT_S = 60.0


def main() -> int:
    """Measure, and print one line for each restart."""
    parser = argparse.ArgumentParser(prog="python -m kvorum.bench.restart", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=3)
    arguments = parser.parse_args()

    with Cluster(3) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        began = time.monotonic()
        _fill(clerk, arguments.keys)
        print(f"{arguments.keys:,} keys put in {time.monotonic() - began:.1f} s", flush=True)
        for turn in range(arguments.times):
            _fill(clerk, min(BURST_KEYS, arguments.keys))
            name = cluster.names[turn % len(cluster.names)]
            endpoint = cluster.endpoints[turn % len(cluster.names)]
            cluster.kill(name)
            began = time.monotonic()
            cluster.start(name)
            stale_s = _answered_at(endpoint, "stale") - began
            read_s = _answered_at(endpoint, "linearizable") - began
            print(f"{name}: a stale read after {stale_s:.2f} s, a linearizable one {read_s:.2f} s")
    return 0


def _fill(clerk: Clerk, keys: int) -> None:
    value = bytes(VALUE_BYTES)
    with clerk.pipeline() as pipeline:
        for number in range(keys):
            pipeline.submit(op.put(b"key/%09d" % number, value))


def _answered_at(endpoint: str, level: Consistency) -> float:
    """The time of the first successful read at this node."""
    deadline = time.monotonic() + TIMEOUT_S
    while not _answers(endpoint, level):
        if time.monotonic() > deadline:
            sys.exit(f"no answer within {TIMEOUT_S:g} s")
    return time.monotonic()


def _answers(endpoint: str, level: Consistency) -> bool:
    with Clerk([endpoint], timeout=TRY_S) as clerk:
        try:
            return clerk.lookup(b"key/%09d" % 0, consistency=level) is not None
        except KvorumError:
            return False


if __name__ == "__main__":
    sys.exit(main())
