"""Fixtures for the benchmark tests."""

import os
import subprocess
import sys

import pytest

TIMEOUT_S = 120.0  # ten seconds are enough on an idle machine


@pytest.fixture
def run():
    """Run `python -m ...`: returns its exit code, standard output and standard error."""

    def run(*options: str, **environment: str):
        command = [sys.executable, "-m", *options]
        process = subprocess.run(
            command,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        return process.returncode, process.stdout, process.stderr

    return run
