"""Runs the page's JavaScript unit tests in page/ with Node.js."""

import subprocess

import pytest

from tests import ROOT
from tests.gateways.node import NODE, needs_node


@pytest.mark.slow
@needs_node
def test_javascript_unit_tests_pass():
    files = sorted((ROOT / "tests/gateways/page").glob("*.test.js"))
    command = [str(NODE), "--test", *map(str, files)]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
