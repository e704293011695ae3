"""Runs the README's Python examples against real nodes."""

import re
import shutil
import subprocess
import sys

import pytest

from kvorum import Cluster
from tests import ROOT

QUICK_START, EMBEDDED = re.findall(
    r"^```python\n(.*?)^```", (ROOT / "README.md").read_text(), re.MULTILINE | re.DOTALL
)


@pytest.mark.slow
def test_the_embedded_example_runs(tmp_path):
    command = [sys.executable, "-c", EMBEDDED]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=120, check=True)
    shutil.rmtree(tmp_path / "app-data")

    assert done.stdout.startswith(b"report 1\n")
    assert done.stderr == b""


def test_the_quick_start_example_runs(monkeypatch, capsys):
    with Cluster(nodes=1) as cluster:
        monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(cluster.endpoints))
        exec(compile(QUICK_START, "README.md", "exec"), {})

    assert "b'session/42' b'ann'" in capsys.readouterr().out
