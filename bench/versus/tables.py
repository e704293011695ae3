"""The table of all results, and the summary that compares the main ones with etcd's."""

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from ...loadgen.measurements import LoadResult
from ..support.report import markdown
from .workloads import LOADS

Results = dict[str, dict[str, list[LoadResult]]]
"""Maps a workload name, and then a system name, to the result of each round."""

Metrics = Mapping[str, float]
"""Maps each metric's name to one system's median value."""


class Headline(NamedTuple):
    """A figure that the summary and the chart compare with etcd's."""

    row: str
    metric: str
    title: str
    system: str = "kvorum"


HEADLINES = (
    Headline("put-1000", "per_s", "puts/s, 1,000 requests on 100 connections"),
    Headline("put-1000-conns", "per_s", "puts/s, 1,000 requests on 1,000 connections"),
    Headline("put-64", "per_s", "puts/s, 64 requests on 64 connections"),
    Headline("put-16", "per_s", "puts/s, 16 requests on 16 connections"),
    Headline("get-1000", "per_s", "linearizable gets/s, 1,000 requests on 100 connections"),
    Headline("get-1000-conns", "per_s", "linearizable gets/s, 1,000 requests on 1,000 connections"),
    Headline("put-64", "p99_ms", "put p99, 64 requests on 64 connections"),
    Headline("put-1", "p50_ms", "put p50, 1 client"),
    Headline("get-1", "p50_ms", "linearizable get p50, 1 client"),
    Headline("python-put-64", "per_s", "Python: puts/s, 64 tasks on 1 connection"),
    Headline("python-get-64", "per_s", "Python: gets/s, 64 tasks on 1 connection"),
    Headline("python-put-1", "p50_ms", "Python: put p50, 1 task"),
    Headline("python-get-1", "p50_ms", "Python: get p50, 1 task"),
    Headline("put-64-watched", "per_s", "puts/s beside 10,000 idle watches"),
    Headline("watch-1", "per_s", "events/s, 1 watcher"),
    Headline("watch-100", "per_s", "events/s, 100 watchers"),
    Headline("watch-10000", "per_s", "events/s, 10,000 watchers"),
    Headline("prefixes-1000", "per_s", "events/s, 1,000 prefixes"),
    Headline("keepalive-1000", "per_s", "keep-alives/s"),
    Headline("txn-1000", "per_s", "transactions/s, 1,000 requests on 100 connections"),
    Headline("keys", "memory_mb", "memory per node, many keys"),
    Headline("gap", "gap_ms", "downtime after leader kill"),
    Headline("keys", "restart_ms", "downtime after killing all nodes"),
    *(
        Headline(row, "per_s", f"etcd API: {title}", system="gateway")
        for row, title in (
            ("put-1000", "puts/s, 1,000 requests on 100 connections"),
            ("put-64", "puts/s, 64 requests on 64 connections"),
            ("get-1000", "linearizable gets/s, 1,000 requests on 100 connections"),
            ("watch-1", "events/s, 1 watcher"),
            ("watch-100", "events/s, 100 watchers"),
            ("watch-10000", "events/s, 10,000 watchers"),
            ("prefixes-1000", "events/s, 1,000 prefixes"),
            ("keepalive-1000", "keep-alives/s"),
            ("txn-1000", "transactions/s, 1,000 requests on 100 connections"),
        )
    ),
)

METRICS = {
    "per_s": ("ops/s", "{:,.0f}"),
    "p50_ms": ("p50 ms", "{:,.2f}"),
    "p99_ms": ("p99 ms", "{:,.2f}"),
    "cpu_s_per_10k": ("node CPU s per 10,000", "{:,.2f}"),
    "client_cpu_s_per_10k": ("client CPU s per 10,000", "{:,.2f}"),
    "failed": ("failed", "{:,.0f}"),
    "memory_mb": ("memory per node, MB", "{:,.0f}"),
    "disk_mb": ("total disk, MB", "{:,.0f}"),
    "restart_ms": ("downtime after killing all nodes, ms", "{:,.0f}"),
    "gap_ms": ("downtime after leader kill, ms", "{:,.0f}"),
    "idle_percent": ("CPU of three idle nodes, % of a core", "{:,.1f}"),
}
"""Maps each reported metric to its title and number format."""

LOAD_METRICS = ("per_s", "p50_ms", "p99_ms", "cpu_s_per_10k", "client_cpu_s_per_10k", "failed")
"""The metrics shown as columns of the main results table. The rest go in a separate table."""


def medians(results: Sequence[LoadResult]) -> dict[str, float]:
    """Return each metric's median across the repeated runs of a benchmark."""
    present = (metric for metric in METRICS if results and metric in results[0])
    return {metric: median(result[metric] for result in results) for metric in present}


def results_table(results: Results) -> str:
    """Format the benchmark results as a table that compares each system with a baseline.

    The baseline is etcd. If etcd was not measured, the baseline is the last system.
    """
    systems = list(dict.fromkeys(system for row in results.values() for system in row))
    reference = "etcd" if "etcd" in systems else systems[-1]
    titles = [METRICS[metric][0] for metric in LOAD_METRICS]
    loads = [["row", "system", *titles, f"vs {reference}"]]
    others = [["metric", "system", "median", f"vs {reference}"]]
    for row, by_system in results.items():
        present = {system: medians(rounds) for system, rounds in by_system.items()}
        baseline = present.get(reference, {})
        for system, actual in present.items():
            if row in LOADS:
                cells = [_cell(actual, metric) for metric in LOAD_METRICS]
                loads.append([row, system, *cells, _ratio(actual, baseline, "per_s")])
            else:
                others += [
                    [
                        METRICS[metric][0],
                        system,
                        _cell(actual, metric),
                        _ratio(actual, baseline, metric),
                    ]
                    for metric in actual
                    if metric not in LOAD_METRICS
                ]
    return "\n\n".join(markdown(table) for table in (loads, others) if len(table) > 1)


def measured_headlines(results: Results) -> Iterator[tuple[Headline, float, float]]:
    """Yield each headline that was measured on both systems, with Kvorum's and etcd's medians."""
    for headline in HEADLINES:
        systems = results.get(headline.row, {})
        actual, baseline = (medians(systems.get(name, [])) for name in (headline.system, "etcd"))
        if actual.get(headline.metric) and baseline.get(headline.metric):
            yield headline, actual[headline.metric], baseline[headline.metric]


def summary_table(results: Results) -> str:
    """Format each headline that was measured on both Kvorum and etcd."""
    rows = [["summary", "kvorum", "etcd", "ratio"]]
    for headline, actual, baseline in measured_headlines(results):
        _title, template = METRICS[headline.metric]
        show = template.format
        rows.append([headline.title, show(actual), show(baseline), f"{actual / baseline:.2f} x"])
    return markdown(rows) if len(rows) > 1 else "There is no summary without etcd results."


def _cell(metrics: Metrics, metric: str) -> str:
    return METRICS[metric][1].format(metrics[metric]) if metric in metrics else ""


def _ratio(actual: Metrics, baseline: Metrics, metric: str) -> str:
    return f"{actual[metric] / baseline[metric]:.2f}" if baseline.get(metric) else ""
