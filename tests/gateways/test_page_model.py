"""Runs the page's JavaScript unit tests in page/ with Node.js."""

import shutil
import subprocess

import pytest

from tests import ROOT

NODE = shutil.which("node")


@pytest.mark.slow
def test_javascript_unit_tests_pass():
    if NODE is None or major_version() < 26:
        pytest.skip("the JavaScript tests need Node.js 26 or newer")
    files = sorted((ROOT / "tests/gateways/page").glob("*.test.js"))
    command = [str(NODE), "--test", *map(str, files)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def major_version() -> int:
    result = subprocess.run([str(NODE), "--version"], capture_output=True, text=True, check=True)
    return int(result.stdout.removeprefix("v").split(".")[0])
