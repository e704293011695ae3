"""Repeats the storage tests with the other LMDB, and with the page sizes of other kernels."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

pytestmark = pytest.mark.exhaustive


def assert_storage_tests_pass(variables: dict[str, str], *options: str) -> None:
    command = [sys.executable, "-m", "pytest", "tests/storage", "--tier=fast", "--tier=slow"]
    result = subprocess.run(
        [*command, "-p", "no:cacheprovider", *options],
        cwd=ROOT,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_storage_works_on_files_of_lmdb_1():
    assert_storage_tests_pass({"STORAGE_TESTS_LMDB": "1"})


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("gcc"), reason="requires gcc")
@pytest.mark.parametrize("page_bytes", [16_384, 65_536])
def test_storage_works_with_large_pages(page_bytes, tmp_path):
    library = tmp_path / "large_pages.so"
    source = Path(__file__).with_name("large_pages.c")
    options = ["-std=c23", "-shared", "-fPIC", f"-DPAGE_BYTES={page_bytes}"]
    subprocess.run(["gcc", *options, "-o", library, source], check=True)

    # These tests evict and count the kernel's real pages.
    assert_storage_tests_pass(
        {"LD_PRELOAD": str(library)}, "--ignore=tests/storage/test_cold_reads.py"
    )
