"""The commands that start a system and its load generator."""

import json
import os
import subprocess
import sys

import pytest

from kvorum.bench.support.systems.base import Load
from kvorum.bench.support.systems.kvorum import Kvorum
from tests import ROOT

pytestmark = pytest.mark.exhaustive


def test_an_earlier_checkout_uses_its_own_load_generator(tmp_path):
    bench = tmp_path / "bench"
    bench.mkdir(parents=True)
    for package in (bench.parent, bench):
        (package / "__init__.py").touch()
    (bench / "load.py").write_text(f"print({json.dumps(json.dumps({'ops': 7}))})")
    tree = Kvorum(tree=tmp_path)

    result = tree.run(Load("get", 1, 1, 16, 1, total=1))

    tree.close()
    assert result["ops"] == 7


@pytest.mark.parametrize(("clients", "cores", "processes"), [(1, 2, 1), (64, 2, 2), (64, 1, 1)])
def test_load_processes_scale_with_clients_and_cores(monkeypatch, clients, cores, processes):
    monkeypatch.setattr(os, "cpu_count", lambda: cores)
    kvorum = Kvorum()
    command = kvorum.load_command(Load("put", clients, clients, 256, 1000, seconds=1.0))
    kvorum.close()
    assert command[command.index("--processes") + 1] == str(processes)


@pytest.mark.parametrize("name", ["bulk", "latency", "peers", "quick", "scale_out", "versus"])
def test_a_benchmark_that_is_run_by_its_path_names_the_right_command(name):
    command = [sys.executable, str(ROOT / "bench" / name)]

    errors = subprocess.run(command, capture_output=True, text=True, check=False).stderr

    assert errors.startswith(f"run this as `python -m kvorum.bench.{name}`")
