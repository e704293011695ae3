"""Monotonic clocks, and waiting for a condition."""

import time
from collections.abc import Callable
from functools import partial

_MONOTONIC_CLOCK = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)

monotonic: Callable[[], float] = partial(time.clock_gettime, _MONOTONIC_CLOCK)
"""Reads the clock of `time.monotonic`, even while freezegun has replaced that function.

The client uses this, because an application's tests cannot freeze the cluster's time.
"""

POLL_INTERVAL_S = 0.02


def continuous_clock() -> int:
    """Return the ID of a monotonic clock that keeps running while the machine is suspended."""
    return getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # the latter does so on macOS


def continuous_time() -> float:
    """Read the `continuous_clock`. The cluster expires a lease even while its holder sleeps."""
    return time.clock_gettime(continuous_clock())


def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Poll a condition, such as the release of a lock. Return False if it stays false."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True
