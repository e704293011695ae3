"""The benchmark's timings, and the table that shows them."""

from collections.abc import Sequence
from typing import NamedTuple

from ..support.report import markdown
from .loads import LOADS, UNSHARDED, Layout


class Timing(NamedTuple):
    """One measurement. Its rate and latencies are on the slowed clocks."""

    layout: Layout
    load: str
    clients: int
    per_s: float
    p50_ms: float
    p99_ms: float
    node_cpu: float  # the share of its allowance that the busiest node used
    client_cpu: float  # the share of a core that all clients used


def timings_table(timings: Sequence[Timing]) -> str:
    """Format each timing, and its ratio to three unsharded nodes with the same clients."""
    baselines = {
        (timing.load, timing.clients): timing.per_s
        for timing in timings
        if timing.layout == UNSHARDED
    }
    header = ["Load", "Concurrent requests", "Layout", "Per second", "Ratio", "p50 ms", "p99 ms"]
    rows = [[*header, "Node's CPU", "Clients' CPU"]]
    for timing in sorted(timings, key=lambda each: (list(LOADS).index(each.load), each.clients)):
        baseline = baselines.get((timing.load, timing.clients))
        rows.append(
            [
                LOADS[timing.load].title,
                str(timing.clients),
                timing.layout.title,
                f"{timing.per_s:,.0f}",
                f"{timing.per_s / baseline:.1f}" if baseline else "",
                f"{timing.p50_ms:.0f}",
                f"{timing.p99_ms:.0f}",
                f"{timing.node_cpu:.0%}",
                f"{timing.client_cpu:.0%}",
            ]
        )
    return markdown(rows)
