"""Runs a task of a test's program: `programs.py ENDPOINTS TASK NAME CALLS SIGNAL`.

A program sends itself the signal after that many requests, so a test can inject the fault at every
point where it makes a difference.
"""

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Mapping

from kvorum import Clerk
from kvorum.kv.clerk.op import Request

TTL_S = 1.0
"""How soon others can take over from a paused or killed program."""


class FaultyClerk(Clerk):
    """Sends its process a signal after the main thread has made `calls` requests."""

    def __init__(self, endpoints: str, calls: int, number: int) -> None:
        super().__init__(endpoints, timeout=30)
        self._calls = calls
        self._signal = number
        self._send = self._transport.call
        self._transport.call = self._counted_call  # type: ignore[assignment]

    def _counted_call[T](self, request: Request[T]) -> T:
        result = self._send(request)
        if threading.current_thread() is threading.main_thread():
            self._calls -= 1
            if self._calls == 0:
                os.kill(os.getpid(), self._signal)
        return result


def run_task(tasks: Mapping[str, Callable[[Clerk, str], None]]) -> None:
    _, endpoints, task, name, calls, number = sys.argv
    logging.disable()  # a warning from another thread could end up inside the last line
    with FaultyClerk(endpoints, int(calls), signal.Signals(int(number))) as clerk:
        tasks[task](clerk, name)
