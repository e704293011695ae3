"""The log files of the nodes and the launcher: bounded, and read for `logs`."""

import json
import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import itemgetter
from pathlib import Path

STAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z")
STAMP_ENDS_MAX = 40
"""The time of a line is within its first characters, in either format."""


def log_of(data: Path, name: str) -> Path:
    """The log file of a node or of the launcher."""
    return data / f"{name}.log"


def bound_log(log: Path, bytes_max: int) -> None:
    """Move the content of a full log to NAME.log.1; the node keeps the file open and appends.

    A line that is written between copying and truncating is lost.
    """
    if log.exists() and log.stat().st_size > bytes_max:
        shutil.copyfile(log, log.with_name(f"{log.name}.1"))
        os.truncate(log, 0)


class LogTail:
    """Reads a log file while it grows."""

    def __init__(self, log: Path, lines: int) -> None:
        """Begin so many lines before the end."""
        self._log = log
        self._position = _start_of_last(log, lines)
        self._rest = b""

    def new_lines(self) -> Iterator[str]:
        """The complete lines since the last call; a truncated file is read from its beginning."""
        try:
            with self._log.open("rb") as log:
                if log.seek(0, os.SEEK_END) < self._position:
                    self._position, self._rest = 0, b""
                log.seek(self._position)
                *lines, self._rest = (self._rest + log.read()).split(b"\n")
                self._position = log.tell()
        except FileNotFoundError:
            return
        for line in lines:
            yield line.decode(errors="replace")


def merged(tails: Mapping[str, LogTail]) -> list[tuple[str, str]]:
    """The new lines of all logs, each with the name of its log, in the order of time.

    A line without a time, as in a traceback, stays behind the line before it.
    """
    lines = []
    for name, tail in tails.items():
        time = ""
        for line in tail.new_lines():
            if found := STAMP.search(line, 0, STAMP_ENDS_MAX):
                time = found.group()
            lines.append((time, name, line))
    return [(name, line) for _, name, line in sorted(lines, key=itemgetter(0))]


def last_reason(log: Path) -> str:
    """The reason in the last line of a log, in either format; without one, the line itself."""
    lines = [line.strip() for line in LogTail(log, 3).new_lines() if line.strip()]
    if not lines:
        return ""
    with suppress(ValueError, TypeError, KeyError):
        return str(json.loads(lines[-1])["reason"])
    return lines[-1].rpartition(" reason=")[2]


def _start_of_last(log: Path, lines: int) -> int:
    """The position of the last lines, so many of them."""
    try:
        content = log.read_bytes()
    except FileNotFoundError:
        return 0
    at = len(content)
    for _ in range(lines + 1):
        at = content.rfind(b"\n", 0, at)
        if at < 0:
            return 0
    return at + 1
