"""When a scheduled job fires. Times are Unix milliseconds."""

from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
from itertools import takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ....kv.clerk import op
from ....kv.clerk.op.values import to_milliseconds

NEVER_MS = 253_370_764_800_000
"""The year 9999, which stands for the next firing of a schedule that has none."""

CLOCK_ERROR_MS = 20_000
"""If a recorded time is this far in the future, the clock has been set back since."""

NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}


class Interval:
    """Fires at each multiple of a period since 1970, so that all processes agree on the times."""

    timezone: tzinfo = UTC

    def __init__(self, period: op.Duration) -> None:
        self._period_ms = to_milliseconds(period, "the interval")

    def after(self, time_ms: int) -> int:
        """Return the first firing after a time."""
        return (time_ms // self._period_ms + 1) * self._period_ms

    def catch_up(self, due_ms: int, now_ms: int) -> tuple[int, int]:
        """Return the number of firings in `(due_ms, now_ms]`, and the last of them or `due_ms`."""
        count = now_ms // self._period_ms - due_ms // self._period_ms
        return count, max(due_ms, now_ms - now_ms % self._period_ms)

    def __str__(self) -> str:
        return f"every {self._period_ms / 1000:.13g} s"


class Cron:
    """Fires like Debian's cron, also across daylight saving transitions."""

    def __init__(self, expression: str, timezone: str | tzinfo) -> None:
        if not isinstance(expression, str):
            raise TypeError(f'expected a cron expression such as "0 3 * * *", not {expression!r}')
        self.timezone = _resolve(timezone)
        self._expression = NICKNAMES.get(expression, " ".join(expression.split()))
        try:
            first_ms = self.after(0)
        except CronSimError as error:
            raise ValueError(f"invalid cron expression {expression!r}: {error}") from None
        if first_ms == NEVER_MS:
            raise ValueError(f"the cron expression {expression!r} matches no date")

    def after(self, time_ms: int) -> int:
        """Return the first firing after a time."""
        return next(self._firings(time_ms), NEVER_MS)

    def catch_up(self, due_ms: int, now_ms: int) -> tuple[int, int]:
        """Return the number of firings in `(due_ms, now_ms]`, and the last of them or `due_ms`."""
        missed = takewhile(lambda firing_ms: firing_ms <= now_ms, self._firings(due_ms))
        return max(enumerate(missed, 1), default=(0, due_ms))

    def __str__(self) -> str:
        return f"{self._expression} {self.timezone}"

    def _firings(self, after_ms: int) -> Iterator[int]:
        for firing in CronSim(self._expression, to_datetime(after_ms, self.timezone)):
            firing_ms = round(firing.timestamp()) * 1000
            if firing_ms > after_ms:  # in a repeated hour, a fixed time means its first occurrence
                yield firing_ms


Schedule = Interval | Cron


def to_datetime(time_ms: int, timezone: tzinfo = UTC) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, timezone)


def _resolve(timezone: str | tzinfo) -> tzinfo:
    if isinstance(timezone, tzinfo):
        if not hasattr(timezone, "localize"):
            return timezone
        timezone = str(timezone)  # a pytz zone gives wrong offsets in date arithmetic
    try:
        return UTC if timezone == "UTC" else ZoneInfo(timezone)
    except (ZoneInfoNotFoundError, OSError, TypeError, ValueError):
        raise ValueError(
            f'unknown time zone {timezone!r}; use a name such as "Europe/Berlin", and install the'
            " tzdata package if this system has no time zone database"
        ) from None
