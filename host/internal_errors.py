"""Logs the exceptions that a node has contained (kv/containment.py)."""

import math
import os
import time
import traceback
from contextlib import suppress
from pathlib import Path

from ..platforms import preload_tracebacks  # noqa: F401 - formatting one must import nothing
from .logging import EventLog

REPEAT_S = 60.0
"""An exception from one line of code is logged at most this often."""

COPY_VARIABLE = "_KVORUM_INTERNAL_ERRORS"
"""Names a file that also gets the tracebacks. Tests and `kvorum torture` fail if it has any."""


class InternalErrorLog:
    """Logs tracebacks at a bounded rate, and without keys or values."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._logged_at: dict[tuple[str, int], float] = {}  # by file and line

    def report(self, boundary: str, error: Exception) -> None:
        """Log an exception, unless one from the same line has been logged recently."""
        frame, line = list(traceback.walk_tb(error.__traceback__))[-1]
        origin = frame.f_code.co_filename, line
        now = time.monotonic()
        if now - self._logged_at.get(origin, -math.inf) < REPEAT_S:
            return
        self._logged_at[origin] = now
        trace = _without_message(error)
        self._log.event("internal_error", "error", boundary=boundary, trace=trace)
        if copy := os.environ.get(COPY_VARIABLE):
            with suppress(OSError), Path(copy).open("a", encoding="utf-8") as file:
                file.write(f"{trace}\n")


def _without_message(error: Exception) -> str:
    """Format a traceback. It omits the message, which may quote a key, as a KeyError's does."""
    frames = "".join(traceback.format_tb(error.__traceback__))
    return f"Traceback (most recent call last):\n{frames}{type(error).__qualname__}"
