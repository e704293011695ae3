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
    )
    return process.returncode, json.loads(process.stdout)
