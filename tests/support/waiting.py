"""Waits for conditions in real time, by polling."""

import asyncio
import threading
import time
from collections.abc import Callable

DEADLINE_S = 60.0
"""The default timeout for waits. It is generous so that a busy machine does not fail tests."""

POLL_INTERVAL_S = 0.01


def until[T](
    condition: Callable[[], T],
    seconds: float = DEADLINE_S,
    what: str = "",
    *,
    ok: bool = False,
    interval_s: float = POLL_INTERVAL_S,
) -> T:
    """Poll until `condition` returns a true value, and return that value.

    On timeout, fail with `what` in the message, or return the last value if `ok` is set.
    """
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            assert ok, f"timed out after {seconds:g} s waiting for: {what or condition}"
            return result
        pause(interval_s)
    return result


async def async_until(condition: Callable[[], object]) -> None:
    """Like `until`, but let the event loop run in the meantime."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for: {condition}"
        await asyncio.sleep(POLL_INTERVAL_S)


def stays(condition: Callable[[], object], seconds: float, what: str = "") -> None:
    """Check that a condition holds for the whole of `seconds`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert condition(), f"condition stopped holding: {what or condition}"
        pause(POLL_INTERVAL_S)


def pause(seconds: float) -> None:
    threading.Event().wait(seconds)
