"""The report's charts, as inline SVG."""

import math
from collections.abc import Iterator, Sequence
from html import escape
from typing import NamedTuple

from ..history import Fault, History, Operation
from .measures import describe

WIDTH, LEFT, RIGHT = 1000, 120, 980
ROW, PLOT, HEADING = 15, 110, 34
BUCKETS = 200


class Axis(NamedTuple):
    """The horizontal axis, from one time to another."""

    start: float
    end: float

    def x(self, time: float) -> float:
        share = (time - self.start) / (self.end - self.start)
        return round(LEFT + (RIGHT - LEFT) * min(max(share, 0), 1), 1)

    def bar(self, start: float, end: float, y: float, height: float, style: str, tip: str) -> str:
        width = max(2, self.x(end) - self.x(start))
        return (
            f'<rect class="{style}" x="{self.x(start)}" y="{y}" width="{width:.1f}"'
            f' height="{height}"><title>{escape(tip)}</title></rect>'
        )

    def bands(self, faults: Sequence[Fault], height: float) -> Iterator[str]:
        for fault in faults:
            if fault.start < self.end and fault.end > self.start:
                yield self.bar(fault.start, fault.end, 0, height, "band", _tip(fault))

    def ticks(self, y: float) -> Iterator[str]:
        step = _round_up((self.end - self.start) / 10)
        digits = max(0, -math.floor(math.log10(step)))
        for number in range(math.ceil(self.start / step), math.floor(self.end / step) + 1):
            yield _text(self.x(number * step), y + 16, f"{number * step:.{digits}f} s", "middle")


def overview(history: History) -> str:
    """Draw the faults, the leaders, the throughput and the latency over one time axis."""
    axis, parts, y = Axis(0, max(history.end.time, 1)), [], 0
    for label, style, spans in _rows(history):
        parts.append(_text(LEFT - 8, y + 11, label, "end"))
        parts += [axis.bar(start, end, y + 2, ROW - 4, style, tip) for start, end, tip in spans]
        y += ROW
    step = max(0.25, axis.end / BUCKETS)
    buckets: list[list[Operation]] = [[] for _ in range(int(axis.end / step))]
    for call in history.operations:
        if not call.watch and 0 <= (index := int(call.end / step)) < len(buckets):
            buckets[index].append(call)
    xs = [axis.x((index + 0.5) * step) for index in range(len(buckets))]
    for plot in (_throughput(buckets, step), _latency(buckets)):
        parts += plot.draw(xs, y + HEADING)
        y += HEADING + PLOT
    parts = [*axis.bands(history.faults, y), *parts, *axis.ticks(y)]
    return _svg(parts, y, "Faults, leaders, throughput and latency over time")


def timeline(calls: Sequence[Operation], offender: Operation, faults: Sequence[Fault]) -> str:
    """Draw each operation from its call to its response."""
    times = [time for call in calls for time in (call.start, call.end)]
    margin = max((max(times) - min(times)) / 20, 0.001)
    axis, height = Axis(min(times) - margin, max(times) + margin), 2 * ROW * len(calls)
    parts = [*axis.bands(faults, height), *axis.ticks(height)]
    for index, call in enumerate(calls):
        y, style = 2 * ROW * index + ROW, "offender" if call is offender else "call"
        parts += [_gridline(y), _text(LEFT - 8, y + 4, f"{call.kind} #{call.id}", "end")]
        parts.append(axis.bar(call.start, call.end, y - 7, 14, style, describe(call)))
    return _svg(parts, height, "The operations that prove the violation")


class Plot(NamedTuple):
    """Two named series with values from 0 to 1, and evenly spaced labels for that range."""

    title: str
    labels: Sequence[str]
    series: dict[str, list[float | None]]

    def draw(self, xs: Sequence[float], top: float) -> Iterator[str]:
        yield _text(LEFT, top - 9, self.title, "start", "title")
        for index, label in enumerate(self.labels):
            y = top + PLOT - PLOT * index / (len(self.labels) - 1)
            yield _gridline(y) + _text(LEFT - 8, y + 4, label, "end")
        for index, (name, values) in enumerate(self.series.items()):
            yield _text(RIGHT - 230 + 100 * index, top - 9, f"— {name}", "start", f"series{index}")
            path, pen = "", "M"
            for x, value in zip(xs, values, strict=True):
                if value is not None:
                    path += f"{pen}{x} {top + PLOT - PLOT * value:.1f}h0"
                pen = "M" if value is None else "L"
            yield f'<path class="series{index}" d="{path}"/>'


def _rows(history: History) -> Iterator[tuple[str, str, list[tuple[float, float, str]]]]:
    for kind in sorted({fault.kind for fault in history.faults}):
        faults = [each for each in history.faults if each.kind == kind]
        yield kind, "fault", [(each.start, each.end, _tip(each)) for each in faults]
    ends = [*(each.time for each in history.leaders[1:]), history.end.time]
    terms = list(zip(history.leaders, ends, strict=False))
    for name in sorted({each.name for each in history.leaders} - {""}):
        spans = [(each.time, end, f"term {each.term}") for each, end in terms if each.name == name]
        yield f"{name} leads", "leader", spans


def _throughput(buckets: list[list[Operation]], step: float) -> Plot:
    top = _round_up(max(4, *(len(calls) / step for calls in buckets)) / 4) * 4
    return Plot(
        "Throughput, in calls per second",
        [f"{top * quarter / 4:,.0f}" for quarter in range(5)],
        {
            name: [sum(each.is_ok == is_ok for each in calls) / step / top for calls in buckets]
            for name, is_ok in (("succeeded", True), ("failed or unknown", False))
        },
    )


def _latency(buckets: list[list[Operation]]) -> Plot:
    def height(calls: list[Operation], quantile: float) -> float | None:
        # This leaves out the calls that wait on purpose, for a lock or a job.
        times = sorted(each.end - each.start for each in calls if each.is_ok and each.revision)
        if not times:
            return None
        return (math.log10(min(max(times[int(quantile * len(times))], 1e-4), 10)) + 4) / 5

    return Plot(
        "Latency of reads and writes",
        ["0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s"],
        {
            name: [height(calls, quantile) for calls in buckets]
            for name, quantile in (("median", 0.5), ("99th percentile", 0.99))
        },
    )


def _round_up(value: float) -> float:
    power = 10.0 ** math.floor(math.log10(value))
    return next((power * factor for factor in (1, 2, 3, 5) if power * factor >= value), power * 10)


def _tip(fault: Fault) -> str:
    return f"{fault.kind}: {fault.detail}"


def _gridline(y: float) -> str:
    return f'<line x1="{LEFT}" x2="{RIGHT}" y1="{y}" y2="{y}"/>'


def _text(x: float, y: float, text: str, anchor: str, style: str = "") -> str:
    return f'<text class="{style}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'


def _svg(parts: Sequence[str], height: float, label: str) -> str:
    return (
        f'<div class="scroll"><svg viewBox="0 0 {WIDTH} {height + 24}" role="img"'
        f' aria-label="{label}">{"".join(parts)}</svg></div>'
    )
