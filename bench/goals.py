"""The goals of Kvorum compared with etcd, and the tables of `bench.versus`."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from .tally import LoadResult
from .trials import LOADS

Results = dict[str, dict[str, list[LoadResult]]]
"""By row and store: the result of each round."""

Figures = Mapping[str, float]
"""The medians of a store, by the name of the figure."""


class Goal(NamedTuple):
    """A figure of Kvorum as a multiple of etcd's: a minimum for throughput, else a maximum."""

    row: str
    figure: str
    title: str
    bound: float
    aim: float
    aim_ms: float | None = None  # an absolute aim instead
    store: str = "kvorum"

    def verdict(self, ours: float, etcds: float) -> str:
        """Whether bound and aim are reached."""
        ratio = ours / etcds
        is_more = self.figure == "per_s"
        is_met = ratio >= self.bound if is_more else ratio <= self.bound
        is_aim = ratio >= self.aim if is_more else ratio <= self.aim
        if self.aim_ms is not None:
            is_aim = ours <= self.aim_ms
        return "NOT MET" if not is_met else "met, aim too" if is_aim else "met"

    def limits(self) -> list[str]:
        """Bound and aim, as the table shows them."""
        aim = f"{self.aim:.2g} x" if self.aim_ms is None else f"{self.aim_ms:,.0f} ms"
        return [f"{self.bound:.2g} x", aim]


GOALS = (
    Goal("put-1000", "per_s", "puts/s, 1000 clients", 3.0, 5.0),
    Goal("put-64", "per_s", "puts/s, 64 clients", 2.0, 3.0),
    Goal("put-1", "p50_ms", "put p50, 1 client", 1.0, 0.8),
    Goal("put-64", "p99_ms", "put p99, 64 clients", 1.0, 0.5),
    Goal("get-1000", "per_s", "linearizable gets/s, 1000 clients", 3.0, 5.0),
    Goal("get-1", "p50_ms", "linearizable get p50, 1 client", 1.0, 0.8),
    Goal("put-1000", "cpu_s_per_10k", "server CPU of a put, 1000 clients", 0.5, 1 / 3),
    Goal("watch-1", "per_s", "events/s, 1 watcher", 1.0, 3.0),
    Goal("watch-100", "per_s", "events/s, 100 watchers", 1.0, 3.0),
    Goal("watch-10000", "per_s", "events/s, 10,000 watchers", 1.0, 1.0),
    Goal("watch-10000", "p99_ms", "event p99, 10,000 watchers", 1.0, 1.0),
    Goal("keepalive-1000", "per_s", "keep-alives/s, 1000 clients", 1.0, 3.0),
    Goal("keys", "memory_mb", "memory of a node with many keys", 1.0, 0.5),
    Goal("gap", "gap_ms", "gap after SIGKILL of the leader", 1 / 3, 0.0, aim_ms=400.0),
    Goal("keys", "restart_ms", "first write after SIGKILL of all", 1.0, 0.0, aim_ms=1000.0),
    Goal("put-1000", "per_s", "puts/s, 1000 clients of etcd", 3.0, 5.0, store="gateway"),
    Goal(
        "get-1000", "per_s", "linearizable gets/s, 1000 clients of etcd", 3.0, 5.0, store="gateway"
    ),
    Goal("put-64", "per_s", "puts/s, 64 clients of etcd", 1.5, 3.0, store="gateway"),
    Goal("put-1", "p50_ms", "put p50, 1 client of etcd", 1.5, 1.0, store="gateway"),
    Goal(
        "put-1000",
        "cpu_s_per_10k",
        "server CPU of a put, 1000 clients of etcd",
        0.5,
        1 / 3,
        store="gateway",
    ),
)
"""For values of 256 bytes."""

FIGURES = {
    "per_s": ("per s", "{:,.0f}"),
    "p50_ms": ("p50 ms", "{:,.2f}"),
    "p99_ms": ("p99 ms", "{:,.2f}"),
    "cpu_s_per_10k": ("server CPU s per 10,000", "{:,.2f}"),
    "client_cpu_s_per_10k": ("client CPU s per 10,000", "{:,.2f}"),
    "failed": ("failed", "{:,.0f}"),
    "memory_mb": ("memory of a node, MB", "{:,.0f}"),
    "disk_mb": ("disk of all nodes, MB", "{:,.0f}"),
    "restart_ms": ("back after SIGKILL of all, ms", "{:,.0f}"),
    "gap_ms": ("no write after SIGKILL of the leader, ms", "{:,.0f}"),
}
"""Title and format of each figure that is shown."""

LOAD_FIGURES = ("per_s", "p50_ms", "p99_ms", "cpu_s_per_10k", "client_cpu_s_per_10k", "failed")
"""The columns of the first table; each other figure has a line in the second one."""


def medians(results: Sequence[LoadResult]) -> dict[str, float]:
    """The median of each figure that is shown."""
    found = (figure for figure in FIGURES if results and figure in results[0])
    return {figure: median(result[figure] for result in results) for figure in found}


def results_table(results: Results) -> str:
    """All rows and stores, with the ratio to etcd or, without etcd, to the last store."""
    stores = list(dict.fromkeys(store for row in results.values() for store in row))
    peer = "etcd" if "etcd" in stores else stores[-1]
    titles = [FIGURES[figure][0] for figure in LOAD_FIGURES]
    loads = [["row", "store", *titles, f"per s / {peer}'s"]]
    others = [["figure", "store", "median", f"/ {peer}'s"]]
    for row, of_stores in results.items():
        found = {store: medians(rounds) for store, rounds in of_stores.items()}
        theirs = found.get(peer, {})
        for store, ours in found.items():
            if row in LOADS:
                cells = [_cell(ours, figure) for figure in LOAD_FIGURES]
                loads.append([row, store, *cells, _ratio(ours, theirs, "per_s")])
            else:
                others += [
                    [FIGURES[figure][0], store, _cell(ours, figure), _ratio(ours, theirs, figure)]
                    for figure in ours
                    if figure not in LOAD_FIGURES
                ]
    return "\n\n".join(markdown(table) for table in (loads, others) if len(table) > 1)


def goals_table(results: Results) -> str:
    """Which goals are reached, as far as both Kvorum and etcd were measured."""
    rows = [["goal", "bound", "aim", "kvorum", "etcd", "ratio", ""]]
    for goal in GOALS:
        stores = results.get(goal.row, {})
        ours, etcds = (medians(stores.get(name, [])) for name in (goal.store, "etcd"))
        if ours.get(goal.figure) and etcds.get(goal.figure):
            cells = [_cell(figures, goal.figure) for figures in (ours, etcds)]
            verdict = goal.verdict(ours[goal.figure], etcds[goal.figure])
            ratio = f"{_ratio(ours, etcds, goal.figure)} x"
            rows.append([goal.title, *goal.limits(), *cells, ratio, verdict])
    return markdown(rows) if len(rows) > 1 else "No goal can be judged without etcd."


def markdown(rows: Iterable[Sequence[str]]) -> str:
    """A table with aligned columns; the first row is its head."""
    head, *body = rows
    widths = [max(len(cell) for cell in column) for column in zip(head, *body, strict=True)]
    rule = ["-" * width for width in widths]
    return "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |"
        for row in (head, rule, *body)
    )


def _cell(figures: Figures, figure: str) -> str:
    return FIGURES[figure][1].format(figures[figure]) if figure in figures else ""


def _ratio(ours: Figures, theirs: Figures, figure: str) -> str:
    return f"{ours[figure] / theirs[figure]:.2f}" if theirs.get(figure) else ""
