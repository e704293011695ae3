"""Starts one cluster per test module, because tests leave users and revisions behind."""

import subprocess
from pathlib import Path

import pytest

CLUSTER = Path(__file__).parent / "cluster"


@pytest.fixture(scope="module")
def gateway():
    """Return the etcd endpoint of a single-node cluster."""
    command = [str(CLUSTER), "1"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None and process.stdin is not None
        yield process.stdout.readline().strip()
        process.stdin.close()  # it exits at EOF
        assert process.wait() == 0
