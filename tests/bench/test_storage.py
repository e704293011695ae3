"""Smoke test for `bench.storage`."""

import pytest

pytestmark = pytest.mark.exhaustive


def test_storage_prints_its_table(run, tmp_path):
    code, output, errors = run("kvorum.bench.storage", "--quick", "--directory", str(tmp_path))

    assert (code, errors) == (0, "")
    assert [line.split()[0] for line in output.splitlines()] == [
        "fdatasync",
        *["log"] * 3,
        *["flush"] * 2,
        "release",
        "open",
        "verify",
        *["read", "stage", "install"],
    ]
