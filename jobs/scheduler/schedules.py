"""When a scheduled job fires. Times are Unix milliseconds."""

from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
from itertools import takewhile
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from ...kv.clerk import op
from ...kv.clerk.op.values import to_milliseconds

NEVER_MS = 253_370_764_800_000
"""The year 9999, which stands for the next firing of a schedule that has none."""

CLOCK_ERROR_MS = 20_000
"""If a recorded time is this far in the future, the clock has been set back since."""

SEARCH_YEARS = 50
"""A schedule has ended if clock changes skip all of its times for this long."""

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
        """Yield the firings after a time, each later than the one before."""
        start = to_datetime(after_ms, self.timezone)
        if self.timezone is UTC or self._has_fixed_time():
            candidates: Iterator[int] = map(_to_ms, CronSim(self._expression, start))
        else:
            candidates = self._clock_matches(start)
        last_ms = after_ms
        for firing_ms in candidates:
            if firing_ms > last_ms:
                last_ms = firing_ms
                yield firing_ms

    def _has_fixed_time(self) -> bool:
        """Return whether Debian's cron fires once even if a clock change skips or repeats it."""
        fields = self._expression.split()
        return len(fields) == 5 and not any(field.startswith("*") for field in fields[:2])

    def _clock_matches(self, start: datetime) -> Iterator[int]:
        """Yield each moment at which the local clock matches, beginning no later than `start`.

        CronSim gets no time zone here, because it can loop forever if the clock is not set back on
        the hour. In Pacific/Chatham, that happens at 03:45.
        """
        # If the clock is about to be set back, it will show earlier times again.
        setback = start.replace(fold=1).astimezone(UTC) - start.astimezone(UTC)
        repeats = deque[int]()
        last_year = start.year
        for reading in CronSim(self._expression, start.replace(tzinfo=None) - setback):
            first = reading.replace(tzinfo=self.timezone, fold=0)
            first_ms = _to_ms(first)
            is_skipped = to_datetime(first_ms, self.timezone) != first
            if is_skipped:
                if reading.year > last_year + SEARCH_YEARS:
                    break
                continue
            last_year = reading.year
            while repeats and repeats[0] < first_ms:
                yield repeats.popleft()
            yield first_ms
            second_ms = _to_ms(first.replace(fold=1))
            if second_ms > first_ms:
                repeats.append(second_ms)
        yield from repeats


Schedule = Interval | Cron


def to_datetime(time_ms: int, timezone: tzinfo = UTC) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, timezone)


def _to_ms(time: datetime) -> int:
    return round(time.timestamp()) * 1000


def _resolve(timezone: str | tzinfo) -> tzinfo:
    if isinstance(timezone, tzinfo):
        if not hasattr(timezone, "localize"):
            return timezone
        timezone = str(timezone)  # a pytz zone gives wrong offsets in date arithmetic
    try:
        return UTC if timezone == "UTC" else ZoneInfo(timezone)
    except ZoneInfoNotFoundError, OSError, TypeError, ValueError:
        raise ValueError(
            f'unknown time zone {timezone!r}; use a name such as "Europe/Berlin", and install the'
            " tzdata package if this system has no time zone database"
        ) from None
