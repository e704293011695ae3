"""A short run of the server's fuzzer."""

from collections import Counter

import pytest

from kvorum.kv.commands import COMMANDS
from tests.fuzz.server import run_seed


@pytest.mark.exhaustive
def test_no_sequence_of_commands_raises_under_any_condition():
    seen = sum(map(run_seed, range(20)), Counter())

    assert set(seen) == {*COMMANDS, "cold", "full", "throttled", "splitting", "sealed"}
