"""Finds Node.js, which runs the page's JavaScript in tests."""

import shutil
import subprocess

import pytest

NODE = shutil.which("node")


def _major_version() -> int:
    if NODE is None:
        return 0
    result = subprocess.run([NODE, "--version"], capture_output=True, text=True, check=True)
    return int(result.stdout.removeprefix("v").split(".")[0])


needs_node = pytest.mark.skipif(_major_version() < 26, reason="needs Node.js 26 or newer")
