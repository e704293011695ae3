"""A cluster with a gateway for each file of tests: they leave users and revisions behind."""

import subprocess
from pathlib import Path

import pytest

CLUSTER = Path(__file__).parent / "cluster"


@pytest.fixture(scope="module")
def gateway():
    """Where etcd's clients reach a cluster of one node."""
    command = [str(CLUSTER), "1"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None and process.stdin is not None
        yield process.stdout.readline().strip()
        process.stdin.close()  # it ends with its input
        assert process.wait() == 0
