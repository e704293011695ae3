"""Runs the application's code on behalf of threads that must never wait for the application.

A log handler, a codec or a future's callback may block, or may wait for a request of its own. The
threads that send requests and renew leases therefore leave those calls to a `Relay`.
"""

import atexit
import logging
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any

from .threads import Domain, current_domain, new_wakeups, start_thread, wait_for_wakeup

IDLE_S = 0.1
"""How long a relay's thread waits for another call before it exits."""


class Relay:
    """Makes calls in the order in which they were posted, on a thread that starts on demand."""

    def __init__(self, thread_name: str) -> None:
        self._thread_name = thread_name
        self._calls: SimpleQueue[Any] = new_wakeups()
        self._running = threading.Lock()  # held from the thread's start until it exits

    def post(self, call: Callable[[], object]) -> None:
        self._calls.put(call)
        self._start_if_needed()

    def join(self, timeout: float) -> None:
        """Wait for the calls that have been posted, unless the caller is one of them."""
        is_busy = not self._calls.empty() or self._running.locked()
        if is_busy and threading.current_thread().name != self._thread_name:
            finished = new_wakeups()
            self.post(partial(finished.put, None))
            wait_for_wakeup(finished, timeout)

    def _start_if_needed(self) -> None:
        if not self._calls.empty() and self._running.acquire(blocking=False):
            try:
                start_thread(partial(self._run, IDLE_S), self._thread_name)
            except RuntimeError:  # the process has run out of threads, or Python is shutting down
                self._run(idle_s=0)

    def _run(self, idle_s: float) -> None:
        try:
            while call := wait_for_wakeup(self._calls, idle_s):
                call()
        finally:
            self._running.release()
            self._start_if_needed()  # a call has raised an exception, or was posted just now


class _RelayedLogger(logging.Logger):
    """Creates records on the caller's thread, and lets a relay pass them to the real logger."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._logger = logging.getLogger(name)
        self._relays: dict[Domain, Relay] = {}

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802 - an override
        return self._logger.isEnabledFor(level)

    def handle(self, record: logging.LogRecord) -> None:
        relay = self._relays.setdefault(current_domain(), Relay("kvorum-log"))
        relay.post(partial(self._logger.handle, record))

    def flush(self, timeout: float = 1) -> None:
        """Wait until the records so far have been handled."""
        if relay := self._relays.get(current_domain()):
            relay.join(timeout)


logger = _RelayedLogger("kvorum")
atexit.register(logger.flush)
