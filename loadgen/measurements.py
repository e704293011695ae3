"""Records a load's latencies, merges them across processes, and summarizes them."""

import math
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any, NamedTuple

Latencies = Counter[int]
"""A histogram: the number of operations for each latency in microseconds."""

LoadResult = dict[str, Any]
"""The summary of one run, as printed by `kvorum bench --json`."""


class Recorder:
    """Accumulates one process's measurements while its load runs."""

    __slots__ = ("deadline", "ended", "failed", "longest_pause_s", "minute", "minutes", "started")

    def __init__(self) -> None:
        self.started = self.ended = 0.0  # `ended` is the time of the last success
        self.deadline = math.inf  # no operation starts after this time
        self.longest_pause_s = 0.0  # the longest interval without a success
        self.failed = 0
        self.minutes: list[Latencies] = []  # completed minutes
        self.minute: Latencies = Counter()

    def start(self, now: float, seconds: float) -> None:
        """Start the clock, and set the deadline to `seconds` from `now`."""
        self.started = self.ended = now
        self.deadline = now + seconds

    def on_success(self, started: float) -> None:
        """Record a successful operation that has just completed."""
        now = time.perf_counter()
        self.minute[int((now - started) * 1e6)] += 1
        if now - self.ended > self.longest_pause_s:
            self.longest_pause_s = now - self.ended
        self.ended = now

    @property
    def ops(self) -> int:
        """The number of successful operations."""
        return sum(latencies.total() for latencies in (*self.minutes, self.minute))

    def end(self) -> None:
        """End the run early by expiring its deadline, so that clients start no new operations."""
        self.deadline = -math.inf

    def finish(self, now: float) -> None:
        """Record the end of the run, so that an ongoing outage counts toward `longest_pause_s`."""
        self.longest_pause_s = max(self.longest_pause_s, now - self.ended)

    def end_minute(self) -> None:
        """Save the latency histogram of the minute that has just ended, and start a new one."""
        self.minutes.append(self.minute)
        self.minute = Counter()


class Measurement(NamedTuple):
    """One process's final measurements, as sent to the parent process."""

    started: float
    ended: float
    longest_pause_s: float
    failed: int
    minutes: list[Latencies]
    cpu_s: float


def merge(parts: Iterable[Measurement]) -> Measurement:
    """Combine the measurements of several processes."""
    parts = list(parts)
    minutes: list[Latencies] = [Counter() for _ in range(max(len(part.minutes) for part in parts))]
    for part in parts:
        for merged, latencies in zip(minutes, part.minutes, strict=False):
            merged.update(latencies)
    return Measurement(
        min(part.started for part in parts),
        max(part.ended for part in parts),
        max(part.longest_pause_s for part in parts),
        sum(part.failed for part in parts),
        minutes,
        sum(part.cpu_s for part in parts),
    )


def summarize(measurement: Measurement) -> LoadResult:
    """Compute throughput and latency percentiles.

    For a run of more than a minute, the result also has figures for each full minute.
    """
    latencies: Latencies = sum(measurement.minutes, Counter())
    seconds = measurement.ended - measurement.started
    result: LoadResult = {
        "ops": latencies.total(),
        "failed": measurement.failed,
        "seconds": seconds,
        "per_s": latencies.total() / seconds if seconds else 0.0,
        "p50_ms": percentile_ms(latencies, 0.5),
        "p99_ms": percentile_ms(latencies, 0.99),
        "p999_ms": percentile_ms(latencies, 0.999),
        "max_ms": percentile_ms(latencies, 1.0),
        "pause_ms": measurement.longest_pause_s * 1000,
        "client_cpu_s": measurement.cpu_s,
    }
    if len(measurement.minutes) > 1:
        result["minutes"] = [
            {"per_s": minute.total() / 60, "p99_ms": percentile_ms(minute, 0.99)}
            for minute in measurement.minutes[: int(seconds // 60)]
        ]
    return result


def percentile_ms(latencies: Latencies, quantile: float) -> float:
    """Return the latency at a quantile between 0 and 1, or 0 if there were no operations."""
    rank = quantile * (latencies.total() - 1)
    for microseconds, count in sorted(latencies.items()):
        rank -= count
        if rank < 0:
            return microseconds / 1000
    return 0.0
