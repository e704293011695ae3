"""Runs seeds with fixed settings, or in another process."""

import os
import subprocess
import sys
from typing import Any

from kvorum.sim.nodes import simulation as simulation_module
from kvorum.sim.nodes.swarm import draw_nodes


def override(monkeypatch, swarm_fields=(), **plan_fields: Any):  # noqa: ANN401
    """Fix some settings for every seed."""

    def draw(random):
        swarm, plan = draw_nodes(random)
        return swarm._replace(**dict(swarm_fields)), plan._replace(**plan_fields)

    monkeypatch.setattr(simulation_module, "draw_nodes", draw)


def transcript_digest(seed, hash_seed, flag="--nodes"):
    command = [sys.executable, "-m", "kvorum.sim", flag, f"--seed={seed}"]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    process = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return process.stdout.split()[-1]
