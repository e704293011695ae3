"""Runs the README's Python example against a real cluster."""

import re

from kvorum import Cluster
from tests import ROOT


def test_the_quick_start_example_runs(monkeypatch, capsys):
    readme = (ROOT / "README.md").read_text()
    (example,) = re.findall(r"^```python\n(.*?)^```", readme, re.MULTILINE | re.DOTALL)

    with Cluster(nodes=1) as cluster:
        monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(cluster.endpoints))
        exec(compile(example, "README.md", "exec"), {})

    assert "b'session/42' b'ann'" in capsys.readouterr().out
