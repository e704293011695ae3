"""Smoke test for `bench.core`."""

import pytest

pytestmark = pytest.mark.exhaustive


def test_core_prints_both_tables(run):
    code, output, errors = run("kvorum.bench.core", "--quick")

    assert (code, errors) == (0, "")
    assert [line.split()[0] for line in output.splitlines()[2:5]] == ["1", "64", "1,000"]
    assert "AppendEntries of 1,000" in output
