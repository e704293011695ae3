"""Slows down the clocks of a process. As a program, it runs a node with such clocks.

A node with an eighth of a core would spend most of it on heartbeats and timers. If its clocks are
eight times slower too, they cost the same share as on a whole core.
"""

import os
import sys
import time
from threading import Thread
from typing import Any
from unittest.mock import patch

from zmq.backend import zmq_poll

from ... import launcher
from ...actors import loop


class SlowClock:
    """Replaces the monotonic clocks for the rest of the process's life, at first at full speed."""

    def __init__(self) -> None:
        self._real_ns = time.monotonic_ns
        self._pace = 0, 1  # since when, and by which factor; other threads read both at once
        patch.object(time, "monotonic", lambda: self._now_ns() / 1e9).start()
        patch.object(time, "monotonic_ns", self._now_ns).start()
        patch.object(time, "clock_gettime_ns", self._now_ns).start()
        patch.object(loop, "zmq_poll", self._poll).start()

    def slow_down(self, factor: int) -> None:
        """Make time pass `factor` times more slowly from now on. Call this only once."""
        self._pace = self._real_ns(), factor

    def _now_ns(self, _clock: int = 0) -> int:
        since_ns, factor = self._pace
        return since_ns + (self._real_ns() - since_ns) // factor

    def _poll(self, sockets: list[Any], timeout_ms: int) -> object:
        _, factor = self._pace
        return zmq_poll(sockets, timeout_ms * factor)


def main() -> int:
    """Run the `kvorum` command, and slow it down once a factor arrives on the standard input."""
    clock = SlowClock()

    def await_factor() -> None:
        if text := os.read(sys.stdin.fileno(), 16):
            clock.slow_down(int(text))

    Thread(target=await_factor, daemon=True).start()
    return launcher.main()


if __name__ == "__main__":
    sys.exit(main())
