"""Replays the etcdctl transcript in etcdctl.txt. `--rewrite` regenerates it."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TRANSCRIPT = Path(__file__).parent / "etcdctl.txt"
PROMPT = "$ "


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_etcdctl_output_matches_the_transcript(gateway, request, tmp_path):
    expected = TRANSCRIPT.read_text()
    commands = [line for line in expected.splitlines() if line.startswith(PROMPT)]

    actual = "".join(
        f"{line}\n{run_shell(line.removeprefix(PROMPT), gateway, tmp_path)}" for line in commands
    )

    if request.config.getoption("--rewrite"):
        TRANSCRIPT.write_text(actual)
    assert actual == TRANSCRIPT.read_text()


def run_shell(command: str, gateway: str, directory: Path) -> str:
    """Run a command and return its output, masking the parts that vary between runs."""
    environment = {**os.environ, "ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": gateway}
    environment |= {"ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}
    output = subprocess.run(
        command,
        shell=True,
        cwd=directory,  # for the files that commands write
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=60,
        check=False,
    ).stdout
    # Drop the JSON log lines of etcdctl.
    lines = [line for line in output.splitlines(keepends=True) if not line.startswith("{")]
    output = "".join(lines).replace(gateway, "GATEWAY")
    output = re.sub(r"127\.0\.0\.1:\d+", "NODE", output)
    output = re.sub(r"\b000[0-9a-f]{13}\b", "LEASE", output)
    return re.sub(r"took = \S+|remaining\(\d+s\)", "...", output)
