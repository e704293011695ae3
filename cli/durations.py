"""Durations on the command line, such as 500ms, 90s or 1h30m."""

import math
import re

import click

UNITS = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
_UNITS_WITH_MS = {**UNITS, "ms": 0.001}
_PART = re.compile(r"([^dhms]+)(ms|[dhms])")
_EXAMPLES = "500ms, 90s or 1h30m"

PERIOD_DAYS_MAX = 3_650


class Duration(click.ParamType[float]):
    """A number of seconds, or numbers with units. The command checks the range."""

    name = "duration"

    def convert(
        self, value: str | float, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        try:
            return float(value)
        except ValueError:
            seconds = _parse_with_units(str(value))
        if seconds is None:
            message = f"{value!r} must be a number of seconds, or a duration such as {_EXAMPLES}"
            self.fail(message, param, ctx)
        return seconds


class Period(click.ParamType[float]):
    """A duration that needs a unit, because `--every 6` could be meant as hours."""

    name = "duration"

    def convert(
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        seconds = _parse_with_units(value)
        if seconds is None or not 0 < seconds <= PERIOD_DAYS_MAX * UNITS["d"]:
            message = (
                f"{value!r} must be a positive duration with a unit, such as {_EXAMPLES}, and at"
                f" most {PERIOD_DAYS_MAX}d"
            )
            self.fail(message, param, ctx)
        return seconds


def _parse_with_units(text: str) -> float | None:
    """Return the seconds in a text such as 1h30m, or None if it is not a duration."""
    if not re.fullmatch(f"(?:{_PART.pattern})+", text):
        return None
    try:
        parts = [float(number) * _UNITS_WITH_MS[unit] for number, unit in _PART.findall(text)]
    except ValueError:
        return None
    return sum(parts) if all(0 <= part < math.inf for part in parts) else None
