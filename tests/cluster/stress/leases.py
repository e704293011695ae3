"""Measures put and get latency with many leases, including while many of them expire at once.

    python -m tests.cluster.stress.leases [--leases 100000] [--ending 10000]

Each lease has one key. The short leases are renewed together so that they expire together.
"""

import argparse
import sys
import time
from collections.abc import Callable
from statistics import median
from typing import Any

from kvorum.client._sync.clerk import Clerk
from kvorum.cluster.testing import Cluster
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op import Request

LONG_TTL_S, SHORT_TTL_S = 3_600, 10
PHASE_S = 5.0
RENEWED_TOGETHER = 1_000
TIMEOUT_S = 60.0


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.cluster.stress.leases", description=__doc__
    )
    parser.add_argument("--leases", type=int, default=100_000)
    parser.add_argument("--ending", type=int, default=10_000)
    arguments = parser.parse_args()

    with Cluster(3) as cluster, cluster.clerk(TIMEOUT_S) as clerk:
        clerk.put("probe", "")
        _measure("no leases", clerk, _after(PHASE_S))
        _grant(clerk, "long/", arguments.leases - arguments.ending, LONG_TTL_S)
        _grant_short(clerk, arguments.ending)
        _measure(f"{arguments.leases:,} leases", clerk, _after(PHASE_S))
        next(clerk.watch("short/"))
        last = f"short/{arguments.ending - 1}"
        _measure(f"{arguments.ending:,} expiring", clerk, lambda: clerk.lookup(last) is None)
        print(f"keys left: {clerk.count('short/'):,} short, {clerk.count('long/'):,} long")
    return 0


def _grant(clerk: Clerk, prefix: str, count: int, ttl_s: int) -> list[int]:
    leases = clerk.batch([op.grant(ttl_s)] * count)
    clerk.batch(op.put(f"{prefix}{index}", "", lease=lease) for index, lease in enumerate(leases))
    return leases


def _grant_short(clerk: Clerk, count: int) -> None:
    leases = _grant(clerk, "short/", count, SHORT_TTL_S)
    offsets = range(0, count, RENEWED_TOGETHER)
    started = time.monotonic()
    clerk.batch(op.keep_alive(*leases[offset : offset + RENEWED_TOGETHER]) for offset in offsets)
    print(f"{count:,} leases renewed within {time.monotonic() - started:.2f} s")


def _after(seconds: float) -> Callable[[], bool]:
    end = time.monotonic() + seconds
    return lambda: time.monotonic() >= end


def _measure(phase: str, clerk: Clerk, is_over: Callable[[], bool]) -> None:
    """Alternate puts and gets, then print their latency and the term, which reveals elections."""
    calls: dict[str, Request[Any]] = {"put": op.put("probe", ""), "get": op.get("probe")}
    took_ms: dict[str, list[float]] = {name: [] for name in calls}
    started = time.monotonic()
    while not (took_ms["put"] and is_over()):
        for name, request in calls.items():
            sent_at = time.monotonic()
            clerk.call(request)
            took_ms[name].append(1000 * (time.monotonic() - sent_at))
    seconds = time.monotonic() - started
    term = max(status.term for status in clerk.admin.statuses(timeout=TIMEOUT_S).values() if status)
    summaries = [
        f"{name} p50 {median(ms):.1f} ms, max {max(ms):.0f} ms" for name, ms in took_ms.items()
    ]
    print(f"{phase}: {seconds:.1f} s; {'; '.join(summaries)}; term {term}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
