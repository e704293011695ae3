"""Measures what many leases cost a client that writes and reads, also while many of them end.

    python -m tests.cluster.stress.leases [--leases 100000] [--ending 10000]

Each lease has a key. The short ones are renewed together, so that they end in the same second.
"""

import argparse
import sys
import time
from collections.abc import Callable
from statistics import median
from typing import Any

from kvorum.client.clerk import Clerk
from kvorum.cluster.testing import Cluster
from kvorum.kv.client import op
from kvorum.kv.client.op import Request

LONG_TTL_S, SHORT_TTL_S = 3_600, 10
PHASE_S = 5.0
RENEWED_TOGETHER = 1_000
TIMEOUT_S = 60.0


def main() -> int:
    """Measure, and print one line for each phase."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.stress.leases", description=__doc__
    )
    parser.add_argument("--leases", type=int, default=100_000)
    parser.add_argument("--ending", type=int, default=10_000)
    arguments = parser.parse_args()

    with Cluster(3) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        clerk.put("probe", "")
        _measure("no leases", clerk, _after(PHASE_S))
        lasting = range(arguments.leases - arguments.ending)
        clerk.batch(op.put(f"long/{number}", "", ttl=LONG_TTL_S) for number in lasting)
        _grant_short(clerk, arguments.ending)
        _measure(f"{arguments.leases:,} leases", clerk, _after(PHASE_S))
        next(clerk.watch("short/"))
        last = f"short/{arguments.ending - 1}"
        _measure(f"{arguments.ending:,} end", clerk, lambda: clerk.lookup(last) is None)
        print(f"keys left: {clerk.count('short/'):,} short, {clerk.count('long/'):,} long")
    return 0


def _grant_short(clerk: Clerk, count: int) -> None:
    leases = clerk.batch([op.grant(SHORT_TTL_S)] * count)
    clerk.batch(op.put(f"short/{place}", "", lease=lease) for place, lease in enumerate(leases))
    firsts = range(0, count, RENEWED_TOGETHER)
    began = time.monotonic()
    clerk.batch(op.keep_alive(*leases[first : first + RENEWED_TOGETHER]) for first in firsts)
    print(f"{count:,} leases renewed within {time.monotonic() - began:.2f} s")


def _after(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() >= end


def _measure(phase: str, clerk: Clerk, is_over: Callable[[], bool]) -> None:
    """One client puts and gets in turns; a term that has risen shows an election."""
    calls: dict[str, Request[Any]] = {"put": op.put("probe", ""), "get": op.get("probe")}
    took_ms: dict[str, list[float]] = {name: [] for name in calls}
    began = time.monotonic()
    while not (took_ms["put"] and is_over()):
        for name, request in calls.items():
            asked = time.monotonic()
            clerk.call(request)
            took_ms[name].append(1000 * (time.monotonic() - asked))
    seconds = time.monotonic() - began
    term = max(status.term for status in clerk.admin.statuses(timeout=TIMEOUT_S).values() if status)
    told = [f"{name} p50 {median(ms):.1f} ms, max {max(ms):.0f} ms" for name, ms in took_ms.items()]
    print(f"{phase}: {seconds:.1f} s; {'; '.join(told)}; term {term}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
