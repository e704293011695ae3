"""A node's event log: one line per event on stderr, as text or JSON."""

import json
import re
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from ..messages.peer import SYSTEM_REGION
from ..platforms import preload  # noqa: F401 - a running node must import nothing
from ..platforms.systemd import is_journal, with_priority

LEVELS = {"debug": 0, "info": 1, "warning": 2, "error": 3}

GROWTH_PERIOD_S = 60.0
"""The minimum interval between two warnings of the same name from `EventLog.report_growth`."""

Observer = Callable[[str, Mapping[str, object]], None]


def stamp(unix_ms: int = 0) -> str:
    """Return a time, by default the current one, in the log's format, which sorts as text."""
    moment = datetime.fromtimestamp(unix_ms / 1000, UTC) if unix_ms else datetime.now(UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_audit(record: Mapping[str, Any]) -> str:
    """Format an audit record as one line of printable ASCII, whatever the names in it contain."""
    fields = {name: record[name] for name in ("actor", "source", "action", "outcome")}
    fields |= record["details"]
    fields |= {"id": record["id"]} if record["id"] else {"count": record["count"]}
    pairs = (f"{name}={_quote(value)}" for name, value in fields.items() if value is not None)
    return f"{record['time']} {'info':<7} {record['node']} audit {' '.join(pairs)}"


def _quote(value: object) -> str:
    if isinstance(value, str) and re.fullmatch(r"[\w.:/@*-]+", value, re.ASCII):
        return value
    return json.dumps(value, separators=(",", ":"))


class EventLog:
    """Writes a node's event log. It is thread-safe, because each event is a single write."""

    def __init__(self, node: str, level: str, style: str, observer: Observer | None = None) -> None:
        """Create a logger that drops events below `level`. `style` is "human" or "json".

        `observer` is called with the name and the fields of every event, whatever its level.
        """
        self._observer = observer
        self._node = node
        self._level = LEVELS[level]
        self._style = style
        # Maps an event name to the time and the total of its last report.
        self._reported: dict[str, tuple[float, int]] = {}

    def event(self, name: str, level: str = "info", **fields: object) -> None:
        """Log an event. A field that is None is null in JSON, and omitted from text."""
        if self._observer:
            self._observer(name, fields)
        if LEVELS[level] < self._level:
            return
        if fields.get("region") == SYSTEM_REGION:
            del fields["region"]  # a cluster without sharded spaces never mentions regions
        self._write(level, self._format(name, level, fields))

    def describe_dropped(self, lines: int) -> str:
        """Return the line with which `queue_output` reports that it has dropped lines."""
        line = self._format("log_lines_dropped", "warning", {"lines": lines})
        return self._for_journal("warning", line)

    def audit(self, record: Mapping[str, object]) -> None:
        """Log an audit record, whatever the minimum level is."""
        if self._style == "json":
            line = json.dumps({"time": record["time"], "level": "info", "event": "audit", **record})
        else:
            line = format_audit(record)
        self._write("info", line)

    def report_growth(self, name: str, counts: Mapping[str, int]) -> None:
        """Log the warning `name` if the sum of `counts` has grown since it was last logged.

        Each warning is logged at most once a minute, to avoid flooding the log.
        """
        total = sum(counts.values())
        reported_at, reported = self._reported.get(name, (-GROWTH_PERIOD_S, 0))
        if total > reported and time.monotonic() - reported_at >= GROWTH_PERIOD_S:
            self._reported[name] = (time.monotonic(), total)
            self.event(name, "warning", new=total - reported, **counts)

    def _format(self, name: str, level: str, fields: dict[str, object]) -> str:
        if self._style == "json":
            head = {"time": stamp(), "level": level, "node": self._node, "event": name}
            return json.dumps(head | fields, default=str)
        pairs = " ".join(f"{key}={value}" for key, value in fields.items() if value is not None)
        line = f"{stamp()} {level:<7} {self._node} {name.replace('_', ' ')} {pairs}".rstrip()
        return line.replace("\n", "\n    ")  # a traceback is indented below its event

    def _for_journal(self, level: str, line: str) -> str:
        """Return the line as the journal expects it, or unchanged if it goes elsewhere."""
        if self._style != "json" and is_journal():
            _timestamp, line = line.split(" ", 1)  # the journal shows its own
        return with_priority(level, line)

    def _write(self, level: str, line: str) -> None:
        with suppress(OSError):  # the log may be on a full disk
            sys.stderr.write(self._for_journal(level, line) + "\n")
            sys.stderr.flush()
