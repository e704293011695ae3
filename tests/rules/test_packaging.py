"""Builds the wheel from this checkout and checks what it contains."""

import shutil
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests import ROOT
from tests.rules.test_layers import SHIPPED, files


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Copy the checkout to a directory with another name, without any link."""
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "data", "dist", "docs")
    return Path(shutil.copytree(ROOT, tmp_path / "some-clone", ignore=ignored))


def build_wheel(checkout: Path, hook: str = "build_wheel") -> set[str]:
    program = f"import hatchling.build as backend; print(backend.{hook}('dist'))"
    name = subprocess.check_output([sys.executable, "-P", "-c", program], cwd=checkout, text=True)
    with ZipFile(checkout / "dist" / name.strip()) as wheel:
        return {path for path in wheel.namelist() if ".dist-info/" not in path}


def test_the_wheel_contains_exactly_the_product(checkout):
    contents = build_wheel(checkout)

    modules = {path for path in contents if path.endswith(".py") and "_pb2" not in path}
    expected = {file.relative_to(ROOT) for file in files(*SHIPPED, "__init__", "launcher")}
    assert modules == {f"kvorum/{path}" for path in expected}
    assert {"kvorum/py.typed", "kvorum/gateways/web/page/index.html"} <= contents


def test_init_works_from_the_wheel(checkout, tmp_path):
    build_wheel(checkout)
    with ZipFile(next(checkout.glob("dist/*.whl"))) as wheel:
        wheel.extractall(tmp_path / "site")

    launcher = tmp_path / "site/kvorum/launcher.py"
    subprocess.run([sys.executable, launcher, "init", "--hosts", "a,b,c"], cwd=tmp_path, check=True)


def test_earlier_builds_do_not_end_up_in_the_wheel(checkout):
    first = build_wheel(checkout)
    build_wheel(checkout, "build_editable")

    assert (checkout / "build/editable/kvorum/launcher.py").exists()
    assert build_wheel(checkout) == first
