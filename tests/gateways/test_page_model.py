"""Runs the page's JavaScript unit tests in page/ with Node.js."""

import shutil
import subprocess

import pytest

from tests import ROOT

NODE = shutil.which("node")


@pytest.mark.slow
def test_javascript_unit_tests_pass():
    if NODE is None or node_version() < (20, 19):
        pytest.skip("the JavaScript tests need Node.js 20.19 or newer")
    files = sorted((ROOT / "tests/gateways/page").glob("*.test.js"))
    command = [str(NODE), "--test", *map(str, files)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def node_version():
    """Return (major, minor). Versions before 20.19 do not detect ES modules."""
    result = subprocess.run([str(NODE), "--version"], capture_output=True, text=True, check=True)
    return tuple(int(part) for part in result.stdout.strip().lstrip("v").split(".")[:2])
