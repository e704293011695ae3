"""The tables of `bench.versus`, and Kvorum's performance goals relative to etcd."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from .measurements import LoadResult
from .workloads import LOADS

Results = dict[str, dict[str, list[LoadResult]]]
"""Maps a workload name, and then a system name, to the result of each round."""

Metrics = Mapping[str, float]
"""Maps each metric's name to one system's median value."""


class Goal(NamedTuple):
    """A performance target, expressed as the ratio of Kvorum's result to etcd's result.

    `required` is the ratio that must be met, and `stretch` is a more ambitious one. Both are lower
    bounds for throughput, and upper bounds for every other metric.
    """

    row: str
    metric: str
    title: str
    required: float
    stretch: float
    stretch_ms: float | None = None  # an absolute stretch goal, used instead of the ratio
    system: str = "kvorum"

    def verdict(self, actual: float, baseline: float) -> str:
        """Return table text saying whether a result meets the required and stretch targets."""
        ratio = actual / baseline
        higher_is_better = self.metric == "per_s"
        is_met = ratio >= self.required if higher_is_better else ratio <= self.required
        is_stretch_met = ratio >= self.stretch if higher_is_better else ratio <= self.stretch
        if self.stretch_ms is not None:
            is_stretch_met = actual <= self.stretch_ms
        return "NOT MET" if not is_met else "stretch met" if is_stretch_met else "met"

    def limits(self) -> list[str]:
        """Format the required target and the stretch target as two table cells."""
        stretch = (
            f"{self.stretch:.2g} x" if self.stretch_ms is None else f"{self.stretch_ms:,.0f} ms"
        )
        return [f"{self.required:.2g} x", stretch]


GOALS = (
    Goal("put-1000", "per_s", "puts/s, 1,000 clients", 3, 6),
    Goal("put-64", "per_s", "puts/s, 64 clients", 1.6, 3),
    Goal("put-16", "per_s", "puts/s, 16 clients", 1.3, 2),
    Goal("get-1000", "per_s", "linearizable gets/s, 1,000 clients", 9, 15),
    Goal("put-64", "p99_ms", "put p99, 64 clients", 1, 0.5),
    Goal("put-1", "p50_ms", "put p50, 1 client", 1.6, 1),
    Goal("get-1", "p50_ms", "linearizable get p50, 1 client", 1.4, 1),
    Goal("python-put-64", "per_s", "Python: puts/s, 64 tasks", 1, 3),
    Goal("python-get-64", "per_s", "Python: gets/s, 64 tasks", 1, 4),
    Goal("python-put-1", "p50_ms", "Python: put p50, 1 task", 1.6, 1),
    Goal("python-get-1", "p50_ms", "Python: get p50, 1 task", 1.4, 1),
    Goal("put-64-watched", "per_s", "puts/s beside 10,000 idle watches", 1.3, 3),
    Goal("watch-1", "per_s", "events/s, 1 watcher", 1.2, 3),
    Goal("watch-100", "per_s", "events/s, 100 watchers", 1.2, 3),
    Goal("watch-10000", "per_s", "events/s, 10,000 watchers", 1.2, 3),
    Goal("prefixes-1000", "per_s", "events/s, 1,000 prefixes", 1.2, 2),
    Goal("keepalive-1000", "per_s", "keep-alives/s", 1.2, 3),
    Goal("txn-1000", "per_s", "transactions/s, 1,000 clients", 1, 4),
    Goal("keys", "memory_mb", "memory per node, many keys", 1, 0.5),
    Goal("gap", "gap_ms", "downtime after leader kill", 1 / 3, 0, stretch_ms=400),
    Goal("keys", "restart_ms", "downtime after killing all nodes", 1, 0, stretch_ms=1000),
    *(
        Goal(row, "per_s", f"etcd API: {title}", required, stretch, system="gateway")
        for row, title, required, stretch in (
            ("put-1000", "puts/s, 1,000 clients", 1.5, 3),
            ("put-64", "puts/s, 64 clients", 1, 1.5),
            ("get-1000", "linearizable gets/s, 1,000 clients", 2, 4),
            ("watch-1", "events/s, 1 watcher", 1, 2),
            ("watch-100", "events/s, 100 watchers", 1, 2),
            ("watch-10000", "events/s, 10,000 watchers", 1, 2),
            ("prefixes-1000", "events/s, 1,000 prefixes", 1, 2),
            ("keepalive-1000", "keep-alives/s", 1, 2),
            ("txn-1000", "transactions/s, 1,000 clients", 1, 2),
        )
    ),
)
"""All goals assume 256-byte values."""

METRICS = {
    "per_s": ("ops/s", "{:,.0f}"),
    "p50_ms": ("p50 ms", "{:,.2f}"),
    "p99_ms": ("p99 ms", "{:,.2f}"),
    "cpu_s_per_10k": ("server CPU s per 10,000", "{:,.2f}"),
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


def measured_goals(results: Results) -> Iterator[tuple[Goal, float, float]]:
    """Yield each goal that was measured on both systems, with Kvorum's and etcd's medians."""
    for goal in GOALS:
        systems = results.get(goal.row, {})
        actual, baseline = (medians(systems.get(name, [])) for name in (goal.system, "etcd"))
        if actual.get(goal.metric) and baseline.get(goal.metric):
            yield goal, actual[goal.metric], baseline[goal.metric]


def goals_table(results: Results) -> str:
    """Format the verdict for each goal that was measured on both Kvorum and etcd."""
    rows = [["goal", "required", "stretch", "kvorum", "etcd", "ratio", ""]]
    for goal, actual, baseline in measured_goals(results):
        cells = [METRICS[goal.metric][1].format(value) for value in (actual, baseline)]
        ratio, verdict = f"{actual / baseline:.2f} x", goal.verdict(actual, baseline)
        rows.append([goal.title, *goal.limits(), *cells, ratio, verdict])
    return markdown(rows) if len(rows) > 1 else "Goals cannot be checked without etcd results."


def relative_costs(results: Results) -> list[str]:
    """Describe, for each system, how much a condition or idle watches slow down a put."""
    lines = []
    for row, plain_row, subject in (
        ("txn-1000", "put-1000", "a transaction"),
        ("put-64-watched", "put-64", "a put beside 10,000 idle watches"),
    ):
        for system, rounds in results.get(row, {}).items():
            actual, plain = medians(rounds), medians(results.get(plain_row, {}).get(system, []))
            if actual.get("per_s") and plain:
                cost = plain["per_s"] / actual["per_s"]
                lines.append(f"- {system}: {subject} takes {cost:.2f} times as long as a plain put")
    return lines


def markdown(rows: Iterable[Sequence[str]]) -> str:
    """Format rows as an aligned Markdown table. The first row is the header."""
    head, *body = rows
    widths = [max(len(cell) for cell in column) for column in zip(head, *body, strict=True)]
    rule = ["-" * width for width in widths]
    return "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |"
        for row in (head, rule, *body)
    )


def _cell(metrics: Metrics, metric: str) -> str:
    return METRICS[metric][1].format(metrics[metric]) if metric in metrics else ""


def _ratio(actual: Metrics, baseline: Metrics, metric: str) -> str:
    return f"{actual[metric] / baseline[metric]:.2f}" if baseline.get(metric) else ""
