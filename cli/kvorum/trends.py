"""Sparklines of each node's recent write rate, lag, memory and disk usage."""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence

from rich import box
from rich.table import Table
from rich.text import Text

from ...actors.clerk.poller import NodeReport

POINT_S = 1.0
"""The interval between two points of a sparkline."""

POINTS_MAX = 30
POINTS_MIN = 4
VALUE_WIDTH = 8
PADDING_WIDTH = 10
"""The total width of the table's padding and margins."""

BARS = "▁▂▃▄▅▆▇█"

METRICS = ("writes/s", "lag", "memory", "disk")
"""The metrics shown as sparklines. "lag" counts the leader's log entries that a node lacks."""

Sample = Mapping[str, float]
"""One node's values at one moment, keyed by metric."""


class Trends:
    """Each node's recent metrics, for sparklines.

    A node's sparkline has a gap wherever the node did not respond.
    """

    def __init__(self) -> None:
        self._points: dict[str, deque[Sample]] = defaultdict(lambda: deque(maxlen=POINTS_MAX))
        self._next_sample = float("-inf")

    def add(self, nodes: Mapping[str, Sample], now: float) -> None:
        """Record each node's current metrics, at most once a second."""
        if now < self._next_sample:
            return
        self._next_sample = now + POINT_S
        for name, values in nodes.items():
            self._points[name].append(values)

    def table(self, names: Sequence[str], width: int) -> Table:
        """Render one row per node, with as many metrics as fit in `width` columns.

        The sparklines in a column share one scale, from 0 to the highest value of any node.
        """
        available = width - max(map(len, names)) - PADDING_WIDTH
        count = max(1, min(len(METRICS), available // (VALUE_WIDTH + 1 + POINTS_MIN)))
        length = max(POINTS_MIN, min(POINTS_MAX, available // count - VALUE_WIDTH - 1))
        metrics = METRICS[:count]
        grid = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), show_edge=False)
        grid.header_style = grid.border_style = "dim"
        grid.add_column("node", no_wrap=True)
        for metric in metrics:
            grid.add_column(f"{metric:>{VALUE_WIDTH}}", no_wrap=True)
        points = {name: list(self._points[name])[-length:] for name in names}
        maxima = {
            metric: max(
                (point.get(metric, 0) for series in points.values() for point in series), default=0
            )
            for metric in metrics
        }
        for name in names:
            grid.add_row(name, *(_cell(points[name], metric, maxima[metric]) for metric in metrics))
        return grid


def samples_by_node(responses: Mapping[int, NodeReport]) -> Mapping[int, Sample]:
    """Return a dict from node ID to that node's metrics, taken from status responses.

    The leader reports each follower's replication lag, so the lag is known even for a node that is
    down.
    """
    samples: dict[int, dict[str, float]] = defaultdict(dict)
    for node, report in responses.items():
        status = report.status
        counters = report.counters
        if report.rates.writes_per_s is not None:
            samples[node]["writes/s"] = report.rates.writes_per_s
        for metric, counter in (("memory", "memory_bytes"), ("disk", "disk_bytes")):
            if counter in counters:
                samples[node][metric] = counters[counter]
        if status.role == "leader":
            samples[node]["lag"] = 0
            behind = {name: count for name, count in counters.items() if name.startswith("behind_")}
            for name, count in behind.items():
                samples[int(name.removeprefix("behind_"))]["lag"] = count
    return samples


def sparkline(values: Iterable[float | None], top: float) -> str:
    """Draw one bar per value, scaled from 0 to `top`, with a gap for None."""
    height = len(BARS) - 1
    return "".join(
        " " if value is None else BARS[round(value / top * height) if top else 0]
        for value in values
    )


def format_value(value: float, metric: str) -> str:
    """Format a metric's value compactly, to fit a table column."""
    if metric not in {"memory", "disk"}:
        return f"{value:,.0f}"
    for unit in ("B", "kB", "MB", "GB"):
        if value < 999.5:  # a larger value would be rounded to "1e+03"
            return f"{value:.3g} {unit}"
        value /= 1_000
    return f"{value:.3g} TB"


def _cell(points: list[Sample], metric: str, top: float) -> Text:
    latest = points[-1].get(metric) if points else None
    number = "" if latest is None else format_value(latest, metric)
    bars = sparkline([point.get(metric) for point in points], top)
    return Text.assemble(f"{number:>{VALUE_WIDTH}} ", (bars, "cyan"))
