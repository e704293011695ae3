"""After a crash, everything acknowledged is present and nothing is half written."""

import subprocess
import sys
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from kvorum.storage.boot import load_region
from kvorum.storage.directory import open_node
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
from tests.storage.crashes.crash import CASES
from tests.storage.crashes.victim import effect, steps
from tests.storage.fakes import IDENTITY, pairs

pytestmark = pytest.mark.exhaustive


@pytest.mark.parametrize("case", CASES)
def test_a_crash_at_any_line_leaves_the_old_or_new_data(case):
    """Crashes at every fifth line. Run crash.py directly for every line (a minute)."""
    command = [sys.executable, "-m", "tests.storage.crashes.crash", case, "5"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)

    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("seed", range(10))
def test_a_kill_loses_nothing_that_was_acknowledged(seed, directory):
    """SIGKILL arrives during log writes, while another thread is flushing."""
    written, flush_part = kill_after(Random(seed).randint(1, 60), directory, seed)

    opened = open_node(directory, IDENTITY)
    log, state = LogStore(opened.log), StateStore(opened.state)
    history = list(islice(steps(seed), written + 1))
    before = history[-2].after if written else history[-1].after
    loaded = log.load(0)
    assert loaded in (before, history[-1].after)
    assert load_region(log, state, 0).last_applied == state.applied_index >= flush_part

    expected = dict(effect(index) for index in range(1, state.applied_index + 1))
    values = {key: value for key, value in expected.items() if value is not None}
    assert dict(pairs(state)) == values
    state.close()
    opened.close()


def kill_after(acks: int, directory: Path, seed: int) -> tuple[int, int]:
    """Kill a victim after some acknowledgements. Return its last log write and state index."""
    command = [sys.executable, "-m", "tests.storage.crashes.victim", str(directory), str(seed)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as victim:
        assert victim.stdout
        lines = list(islice(victim.stdout, acks))
        victim.kill()
        lines += [line for line in victim.stdout if line.endswith("\n")]
    acknowledged = {"log": 0, "state": 0}
    for line in lines:
        kind, number = line.split()
        acknowledged[kind] = int(number)
    return acknowledged["log"], acknowledged["state"]
