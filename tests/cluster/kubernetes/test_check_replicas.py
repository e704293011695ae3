"""The chart's check of `replicas`, with a stand-in for `kvorum`. This needs no Helm."""

import json
import subprocess
import sys

import pytest

from tests.cluster.kubernetes.chart import CHART


def listing(role: str) -> str:
    members = [{"name": "kvorum-0", "role": "leader"}, {"name": "kvorum-1", "role": role}]
    return f"echo '{json.dumps({'members': members})}'"


@pytest.mark.parametrize(
    ("script", "complaint"),
    [(listing("removed"), ""), (listing("voter"), "drop kvorum-1"), ("exit 1", "not be listed")],
)
def test_the_check_passes_only_if_it_sees_that_no_member_is_dropped(script, complaint, tmp_path):
    kvorum = tmp_path / "kvorum"
    kvorum.write_text(f"#!/bin/sh\n{script}\n")
    kvorum.chmod(0o755)

    command = [sys.executable, str(CHART / "files/check_replicas.py"), "kvorum-0"]
    variables = {"PATH": str(tmp_path)}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)

    assert done.returncode == (1 if complaint else 0)
    assert complaint in done.stderr
