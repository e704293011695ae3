"""Rotates and tails the log files of the nodes and the supervisor."""

import json
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import itemgetter
from pathlib import Path

TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z")
TIMESTAMP_END_MAX = 40
"""How many characters at the start of a log line are searched for its timestamp."""


def log_path(data: Path, name: str) -> Path:
    """Return the path of a node's log file. Pass "launcher" as `name` for the supervisor's log."""
    return data / f"{name}.log"


def rotate_log(log: Path, bytes_max: int) -> None:
    """If the log exceeds `bytes_max`, copy it to NAME.log.1 and truncate it.

    The node keeps the file open, so it cannot be renamed. A line written between the copy and the
    truncation is lost.

    Raises:
        OSError: The log could not be rotated, and is unchanged.
    """
    if log.exists() and log.stat().st_size > bytes_max:
        previous = log.with_name(f"{log.name}.1")
        try:
            shutil.copyfile(log, previous)
        except OSError:
            previous.unlink(missing_ok=True)  # a partial copy would keep the disk full
            raise
        os.truncate(log, 0)


class LogTail:
    """Follows a growing log file, like `tail -f`."""

    def __init__(self, log: Path, lines: int) -> None:
        """Start `lines` lines before the end of the file."""
        self._log = log
        self._position = _offset_of_last_lines(log, lines)
        self._partial_line = b""

    def new_lines(self) -> Iterator[str]:
        """Yield the complete lines written since the last call.

        If the file has been truncated, reading starts again at its beginning.
        """
        try:
            with self._log.open("rb") as log:
                if log.seek(0, os.SEEK_END) < self._position:
                    self._position, self._partial_line = 0, b""
                log.seek(self._position)
                *lines, self._partial_line = (self._partial_line + log.read()).split(b"\n")
                self._position = log.tell()
        except FileNotFoundError:
            return
        for line in lines:
            yield line.decode(errors="replace")


def merge_tails(tails: Mapping[str, LogTail]) -> list[tuple[str, str]]:
    """Return the new lines of all logs as `(name, line)` pairs, ordered by timestamp.

    A line without a timestamp, as in a traceback, stays after the line that precedes it.
    """
    lines = []
    for name, tail in tails.items():
        timestamp = ""
        for line in tail.new_lines():
            if match := TIMESTAMP.search(line, 0, TIMESTAMP_END_MAX):
                timestamp = match.group()
            lines.append((timestamp, name, line))
    return [(name, line) for _, name, line in sorted(lines, key=itemgetter(0))]


def last_reason(log: Path) -> str:
    """Return the `reason` field of a log's last line, or the whole line if it has none."""
    lines = [line.strip() for line in LogTail(log, 3).new_lines() if line.strip()]
    if not lines:
        return ""
    with suppress(ValueError, TypeError, KeyError):
        return str(json.loads(lines[-1])["reason"])
    return lines[-1].rpartition(" reason=")[2]


def _offset_of_last_lines(log: Path, lines: int) -> int:
    try:
        content = log.read_bytes()
    except FileNotFoundError:
        return 0
    earlier, *last = content.rsplit(b"\n", lines + 1)  # the last piece is not a complete line
    return len(earlier) + 1 if len(last) > lines else 0
