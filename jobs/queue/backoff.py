"""How long a job waits after it has failed."""

from collections.abc import Callable

from ...kv.clerk.op import Duration

BACKOFF_S_MAX = 3_600
"""A backoff stops doubling when it reaches this."""

Backoff = Duration | Callable[[int], Duration]


def default_backoff(failures: int) -> float:
    """Retry at once after the first failure, and then after 1, 2, 4 and more seconds."""
    return doubled(1, failures - 2) if failures > 1 else 0


def doubled(seconds: float, times: int) -> float:
    return min(seconds * (1 << min(times, 32)), max(seconds, BACKOFF_S_MAX))
