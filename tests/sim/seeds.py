"""Runs seeds: with fixed settings, until one detects a bug, or in another process."""

import os
import re
import subprocess
import sys
from typing import Any

import pytest

from kvorum.sim import runner
from kvorum.sim.nodes import simulation as simulation_module
from kvorum.sim.nodes.swarm import draw_nodes
from kvorum.sim.transcript import Transcript


def override(monkeypatch, swarm_fields=(), **plan_fields: Any):  # noqa: ANN401
    """Fix some settings for every seed."""

    def draw(random):
        swarm, plan = draw_nodes(random)
        return swarm._replace(**dict(swarm_fields)), plan._replace(**plan_fields)

    monkeypatch.setattr(simulation_module, "draw_nodes", draw)


def assert_some_seed_detects(simulation_type, seeds_max, pattern):
    """Assert that some seed reports a violation whose message starts with this regex.

    Only the message is matched, so a patch that merely raises an exception does not pass.
    """
    violations = []
    for seed in range(seeds_max):
        failure = runner.run_seed(seed, Transcript(), simulation_type).failure
        if failure:
            violations.append(failure.partition(f"seed {seed} failed: ")[2].splitlines()[0])
            if re.match(pattern, violations[-1]):
                return
    pytest.fail(f"no violation matches {pattern!r}; the first ones were {violations[:3]}")


def run_simulation(*arguments: str, hash_seed: str = "0") -> str:
    """Run the simulator in another process, and return its output."""
    command = [sys.executable, "-m", "kvorum.sim", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.check_output(command, env=environment, text=True)


def transcript_digest(seed: int, hash_seed: str, *flags: str) -> str:
    return run_simulation(*flags, f"--seed={seed}", hash_seed=hash_seed).split()[-1]
