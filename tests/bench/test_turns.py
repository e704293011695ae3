"""Only one of the compared systems runs at a time."""

import os
import subprocess

from kvorum.bench.support.turns import Turns


def next_change(process: subprocess.Popen[bytes]) -> str:
    _, status = os.waitpid(process.pid, os.WUNTRACED | os.WCONTINUED)
    return "paused" if os.WIFSTOPPED(status) else "resumed"


def test_the_other_systems_are_paused_until_their_turn_or_the_end():
    first, second = (subprocess.Popen(["cat"], stdin=subprocess.PIPE) for _ in range(2))
    with first, second:
        with Turns(settle_s=0) as turns:
            turns.add("first", [first.pid])
            turns.add("second", [second.pid])
            turns.give_to("first")
            assert next_change(second) == "paused"
            turns.give_to("second")
            assert (next_change(first), next_change(second)) == ("paused", "resumed")
        assert next_change(first) == "resumed"
