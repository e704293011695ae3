"""The log of a node: one line for each event on stderr, for people or as JSON."""

import json
import sys
import time
from collections.abc import Mapping
from datetime import UTC, datetime

LEVELS = {"debug": 0, "info": 1, "warning": 2, "error": 3}

GROWTH_PERIOD_S = 60.0
"""Counts of refused input are logged no more often than this."""


def stamp() -> str:
    """The time as in every line of a log; as text it sorts correctly."""
    return datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


class EventLog:
    """The log of one node; every actor may write, a line is one write."""

    def __init__(self, node: str, level: str, form: str) -> None:
        """Lines of `level` and above, in the form "human" or "json"."""
        self._node = node
        self._level = LEVELS[level]
        self._form = form
        self._reported: dict[str, tuple[float, int]] = {}  # when, and the sum of the counts

    def event(self, name: str, level: str = "info", **facts: object) -> None:
        """Log an event; an unknown fact is None, which is null in JSON and left out for people."""
        if LEVELS[level] < self._level:
            return
        if self._form == "json":
            head = {"time": stamp(), "level": level, "node": self._node, "event": name}
            line = json.dumps(head | facts, default=str)
        else:
            words = " ".join(f"{key}={value}" for key, value in facts.items() if value is not None)
            line = f"{stamp()} {level:<7} {self._node} {name.replace('_', ' ')} {words}".rstrip()
            line = line.replace("\n", "\n    ")  # a traceback is indented below its event
        sys.stderr.write(line + "\n")
        sys.stderr.flush()

    def report_growth(self, name: str, counts: Mapping[str, int]) -> None:
        """Log counts that grew, at most once a minute, so that a flood does not fill the log."""
        total = sum(counts.values())
        reported_at, reported = self._reported.get(name, (-GROWTH_PERIOD_S, 0))
        if total > reported and time.monotonic() - reported_at >= GROWTH_PERIOD_S:
            self._reported[name] = (time.monotonic(), total)
            self.event(name, "warning", new=total - reported, **counts)
