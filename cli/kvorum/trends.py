"""Shows how the nodes have fared lately: writes, lag, memory and disk, each with a sparkline."""

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence

from rich import box
from rich.table import Table
from rich.text import Text

from ...client.status import Answer

POINT_S = 1.0
"""The time between two points of a sparkline."""

POINTS_MAX = 30
POINTS_MIN = 4
VALUE_WIDTH = 8
GAPS = 10
"""Columns of the terminal between those of the table, and around it."""

BARS = "▁▂▃▄▅▆▇█"

MEASURES = ("writes/s", "lag", "memory", "disk")
"""Lag is the number of entries that the leader has and the node does not."""

ReadResponse = Mapping[str, float]
"""What is known of a node, by measure."""


class Trends:
    """The last values of each node; one that does not answer leaves a gap."""

    def __init__(self) -> None:
        self._points: dict[str, deque[ReadResponse]] = defaultdict(lambda: deque(maxlen=POINTS_MAX))
        self._due_at = float("-inf")

    def add(self, nodes: Mapping[str, ReadResponse], now: float) -> None:
        """Keep the values if the last ones are old enough; call it as often as you like."""
        if now < self._due_at:
            return
        self._due_at = now + POINT_S
        for name, values in nodes.items():
            self._points[name].append(values)

    def table(self, names: Sequence[str], width: int) -> Table:
        """A row for each node, in the width of the terminal: a narrow one has fewer measures.

        All sparklines of a column have the same scale, from 0 to the highest value of any node.
        """
        left = width - max(map(len, names)) - GAPS
        count = max(1, min(len(MEASURES), left // (VALUE_WIDTH + 1 + POINTS_MIN)))
        length = max(POINTS_MIN, min(POINTS_MAX, left // count - VALUE_WIDTH - 1))
        measures = MEASURES[:count]
        grid = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), show_edge=False)
        grid.header_style = grid.border_style = "dim"
        grid.add_column("node", no_wrap=True)
        for measure in measures:
            grid.add_column(f"{measure:>{VALUE_WIDTH}}", no_wrap=True)
        points = {name: list(self._points[name])[-length:] for name in names}
        tops = {
            measure: max(
                (one.get(measure, 0) for all_ in points.values() for one in all_), default=0
            )
            for measure in measures
        }
        for name in names:
            grid.add_row(
                name, *(_cell(points[name], measure, tops[measure]) for measure in measures)
            )
        return grid


def values_of(answers: Mapping[int, Answer]) -> Mapping[int, ReadResponse]:
    """The present values of all nodes, by id; the leader knows the lag of those that are silent."""
    found: dict[int, dict[str, float]] = defaultdict(dict)
    for node, (status, _, writes_per_s, _, counters) in answers.items():
        if writes_per_s is not None:
            found[node]["writes/s"] = writes_per_s
        for measure in ("memory", "disk"):
            if f"{measure}_bytes" in counters:
                found[node][measure] = counters[f"{measure}_bytes"]
        if status.role == "leader":
            found[node]["lag"] = 0
            behind = {name: count for name, count in counters.items() if name.startswith("behind_")}
            for name, count in behind.items():
                found[int(name.removeprefix("behind_"))]["lag"] = count
    return found


def sparkline(values: Iterable[float | None], top: float) -> str:
    """A bar for each value, from 0 to `top`; a gap where there is none."""
    height = len(BARS) - 1
    return "".join(
        " " if value is None else BARS[round(value / top * height) if top else 0]
        for value in values
    )


def short(value: float, measure: str) -> str:
    """Format a value in at most VALUE_WIDTH characters."""
    if measure not in {"memory", "disk"}:
        return f"{value:,.0f}"
    for unit in ("B", "kB", "MB", "GB"):
        if value < 1_000:
            return f"{value:.3g} {unit}"
        value /= 1_000
    return f"{value:.3g} TB"


def _cell(points: list[ReadResponse], measure: str, top: float) -> Text:
    latest = points[-1].get(measure) if points else None
    number = "" if latest is None else short(latest, measure)
    bars = sparkline([point.get(measure) for point in points], top)
    return Text.assemble(f"{number:>{VALUE_WIDTH}} ", (bars, "cyan"))
