"""Commands treat SIGHUP like SIGTERM, and say what they leave unfinished."""

import re
import signal

import click
import pytest

from kvorum.cli.termination import if_interrupted
from tests import ROOT
from tests.rules.packages import files


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_an_interrupted_command_says_how_to_go_on(number, capsys, request):
    # The tests may have been started with this signal ignored, as by `nohup` or a shell's `&`.
    default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
    previous = signal.signal(number, default)
    request.addfinalizer(lambda: signal.signal(number, previous))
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


def test_no_command_chooses_its_own_termination_signals():
    """It would forget SIGHUP or `nohup`, which platforms/signals.py takes care of."""
    choice = re.compile(r"(signal\.signal\(|add_signal_handler\(|(in|=) \().*signal\.SIG(TERM|HUP)")
    sources = files("cli", "actors", "gateways", "cluster", "torture")

    assert [file for file in sources if choice.search(file.read_text())] == []


def test_commands_that_show_progress_have_advice_for_an_interruption():
    texts = {file: file.read_text() for file in files("cli")}
    long = [file for file, text in texts.items() if "..progress import" in text]

    without_advice = [file for file in long if "if_interrupted(" not in texts[file]]

    # These change nothing: they measure keys, verify a file, and inspect a cluster.
    harmless = "clerk/usage.py", "kvorum/backup_files.py", "kvorum/doctor.py"
    assert without_advice == [ROOT / "cli" / name for name in harmless]
