"""Both commands read durations in the same way."""

import math

import click
import pytest

from kvorum.cli.clerk.main import root as clerk_root
from kvorum.cli.durations import Duration, Period
from kvorum.cli.kvorum.main import root as kvorum_root


@pytest.mark.parametrize("kind", [Duration(), Period()])
@pytest.mark.parametrize(
    ("text", "seconds"),
    [("500ms", 0.5), ("90s", 90), ("1h30m", 5_400), ("1m500ms", 60.5), (".5d", 43_200)],
)
def test_a_duration_is_the_sum_of_its_parts(kind, text, seconds):
    assert kind(text) == seconds


@pytest.mark.parametrize("kind", [Duration(), Period()])
@pytest.mark.parametrize("text", ["", "s", "1x", "1h30", "1h-30m", "nans", "1..5s", "1min"])
def test_the_error_shows_examples(kind, text):
    with pytest.raises(click.BadParameter, match="500ms, 90s or 1h30m"):
        kind(text)


@pytest.mark.parametrize(("text", "seconds"), [("5", 5), ("1e3", 1_000), ("inf", math.inf)])
def test_a_bare_number_means_seconds_except_in_a_period(text, seconds):
    assert Duration()(text) == seconds
    with pytest.raises(click.BadParameter, match="with a unit"):
        Period()(text)


@pytest.mark.parametrize("text", ["0s", "3651d"])
def test_a_period_is_positive_and_bounded(text):
    with pytest.raises(click.BadParameter):
        Period()(text)


def float_parameters(command: click.Command) -> set[str]:
    names = {each.name for each in command.params if isinstance(each.type, type(click.FLOAT))}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            names |= float_parameters(command.get_command(context, name) or click.Command(name))
    return names


def test_no_command_reads_a_duration_as_a_plain_number():
    assert float_parameters(clerk_root) | float_parameters(kvorum_root) == {"minutes"}
