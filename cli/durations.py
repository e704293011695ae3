"""Durations on the command line, such as 90s, 6h or 1h30m."""

import re

import click

UNITS = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
SECONDS_MAX = 3_650 * UNITS["d"]

_PART = r"([0-9]+(?:\.[0-9]+)?)([dhms])"


def parse_duration(_ctx: click.Context, _param: click.Parameter, text: str | None) -> float | None:
    """Convert an option's value to seconds. Use this as the option's callback."""
    if text is None:
        return None
    total = sum(float(number) * UNITS[unit] for number, unit in re.findall(_PART, text))
    if not (re.fullmatch(f"(?:{_PART})+", text) and 0 < total <= SECONDS_MAX):
        raise click.BadParameter(
            f"{text!r} must be a positive duration with a unit, such as 90s, 15m, 6h or 1d, and at"
            " most 3650d"
        )
    return total
