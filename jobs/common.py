"""The checks and limits that the queue and the scheduler share."""

import socket

from ..client.recipes.common import check_count
from ..concurrency.forks import current_process
from ..kv.clerk import op
from ..kv.clerk.op.values import to_milliseconds

CLOCK_CHECK_S = 10.0
"""The wall clock may jump, for example when a laptop wakes up, so no wait for it is longer."""


def process_name() -> str:
    """Return `host:pid`, which tells operators where a job runs."""
    return f"{socket.gethostname()}:{current_process().pid}"


def check_limits(
    ttl: op.Duration, max_attempts: int | None, time_limit: op.Duration | None
) -> None:
    """Check the options that queued and scheduled jobs share."""
    to_milliseconds(ttl)
    if max_attempts is not None:
        check_count(max_attempts, "max_attempts")
    if time_limit is not None:
        to_milliseconds(time_limit, "time_limit")


def seconds_until(due_ms: float, now_ms: int) -> float:
    """Return how long to wait for a time on the cluster's wall clock before reading it again."""
    return min((due_ms + 1 - now_ms) / 1000, CLOCK_CHECK_S)
