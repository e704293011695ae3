"""Commands treat SIGHUP like SIGTERM, and say what they leave unfinished."""

import asyncio
import re
import signal
from unittest.mock import Mock

import click
import pytest

from kvorum.cli.termination import if_interrupted, merging_repeated_signals, run_cancellable
from kvorum.platforms.signals import Terminated
from tests import ROOT
from tests.rules.packages import files
from tests.support.waiting import DEADLINE_S


@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_command_says_how_to_go_on(number, capsys):
    context = click.Context(click.Command("kvorum"), info_name="kvorum")

    with context, pytest.raises(KeyboardInterrupt), if_interrupted("repeat it"):
        signal.raise_signal(number)

    assert capsys.readouterr().err == "kvorum: interrupted: repeat it\n"


def test_sighup_stays_ignored_under_nohup():
    previous = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with if_interrupted("repeat it"):
            assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, previous)


def raised_by(number: int) -> type[KeyboardInterrupt] | None:
    try:
        signal.raise_signal(number)
    except KeyboardInterrupt as interrupt:
        return type(interrupt)
    return None


@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize(
    "timeline",
    [
        pytest.param([(0, signal.SIGHUP, Terminated), (0, signal.SIGTERM, None)], id="systemd"),
        pytest.param(
            [(0, signal.SIGHUP, Terminated), (60, signal.SIGHUP, None)], id="closed terminal"
        ),
        pytest.param(
            [
                (0, signal.SIGINT, KeyboardInterrupt),
                (1, signal.SIGTERM, Terminated),
                (1.1, signal.SIGTERM, None),
            ],
            id="timeout after ctrl-c",
        ),
        pytest.param(
            [
                (0, signal.SIGINT, KeyboardInterrupt),
                (0.9, signal.SIGINT, None),
                (1.1, signal.SIGINT, KeyboardInterrupt),
            ],
            id="an ignored signal does not extend the second",
        ),
    ],
)
def test_each_request_to_stop_raises_once(monkeypatch, timeline):
    clock = Mock()
    monkeypatch.setattr("kvorum.platforms.signals.monotonic", clock)
    with merging_repeated_signals():
        for seconds, number, expected in timeline:
            clock.return_value = seconds
            assert raised_by(number) is expected


@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_forwarded_signal_does_not_interrupt_the_cleanup_of_a_command(monkeypatch, number):
    monkeypatch.setattr("kvorum.platforms.signals.monotonic", lambda: 0)
    with if_interrupted("repeat it"):
        assert raised_by(number)
        assert not raised_by(number)


@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT])
def test_merging_signals_leaves_an_ignored_one_ignored(number):
    signal.signal(number, signal.SIG_IGN)
    with merging_repeated_signals():
        assert raised_by(number) is None


@pytest.mark.usefixtures("default_signals")
@pytest.mark.parametrize(
    ("second_signal_at", "expected"),
    [
        pytest.param(0.2, ["work", "cleanup"], id="forwarded by uv"),
        pytest.param(1, ["work"], id="a second request"),
    ],
)
def test_each_request_to_stop_cancels_a_task(monkeypatch, second_signal_at, expected):
    monkeypatch.setattr(
        "kvorum.platforms.signals.monotonic", Mock(side_effect=[0, second_signal_at])
    )
    steps = []

    async def work():
        signal.raise_signal(signal.SIGTERM)
        steps.append("work")
        try:
            await asyncio.sleep(DEADLINE_S)
        except asyncio.CancelledError:
            signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(0)
            steps.append("cleanup")
            raise

    with pytest.raises(Terminated), merging_repeated_signals():
        run_cancellable(work())
    assert steps == expected


@pytest.mark.usefixtures("default_signals")
def test_a_request_to_stop_counts_although_the_task_finishes_first():
    async def work():
        signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt), merging_repeated_signals():
        run_cancellable(work())


def test_no_command_chooses_its_own_termination_signals():
    """It would forget SIGHUP or `nohup`, which platforms/signals.py takes care of."""
    choice = re.compile(r"(signal\.signal\(|add_signal_handler\(|(in|=) \().*signal\.SIG(TERM|HUP)")
    sources = files("cli", "actors", "gateways", "cluster", "torture", "loadgen")

    assert [file for file in sources if choice.search(file.read_text())] == []


def test_commands_that_show_progress_have_advice_for_an_interruption():
    texts = {file: file.read_text() for file in files("cli")}
    long = [file for file, text in texts.items() if "..progress import" in text]

    without_advice = [file for file in long if "if_interrupted(" not in texts[file]]

    # These change nothing: they measure keys, verify a file, and inspect a cluster.
    harmless = "clerk/usage.py", "kvorum/backup_files.py", "kvorum/doctor.py"
    assert without_advice == [ROOT / "cli" / name for name in harmless]
