"""Runs `kvorum torture` as a user would."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests import ROOT

TIMEOUT_S = 600


def command(options: str, tree: Path = ROOT) -> list[str]:
    return [sys.executable, str(tree / "launcher.py"), "torture", "--json", *options.split()]


def torture(directory: Path, options: str, tree: Path = ROOT) -> tuple[int, dict[str, Any]]:
    """Return the exit code and the JSON output."""
    process = subprocess.run(
        command(options, tree),
        cwd=directory,
        stdout=subprocess.PIPE,
        timeout=TIMEOUT_S,
        check=False,
        # Linux shares the CPU between sessions, and each node has its own. In pytest's session, the
        # clients would share one part with all other tests, and time out on a healthy cluster.
        start_new_session=True,
    )
    return process.returncode, json.loads(process.stdout)
