"""Builds the wheel from this checkout and checks what it contains."""

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest
from packaging.version import Version

from tests import ROOT
from tests.rules.packages import SHIPPED, files

pytestmark = pytest.mark.slow


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Copy the checkout to a directory with another name, without any link."""
    ignored = shutil.ignore_patterns(
        ".*", "__pycache__", "build", "data", "dist", "docs", "VERSION"
    )
    return Path(shutil.copytree(ROOT, tmp_path / "some-clone", ignore=ignored))


def build(checkout: Path, hook: str = "build_wheel") -> Path:
    program = f"import hatchling.build as backend; print(backend.{hook}('dist'))"
    name = subprocess.check_output([sys.executable, "-P", "-c", program], cwd=checkout, text=True)
    return checkout / "dist" / name.strip()


def built_version(checkout: Path) -> Version:
    """Return the version of the checkout's wheel, after checking that its code reports the same."""
    file, site = build(checkout), checkout / "dist/site"
    with ZipFile(file) as wheel:
        wheel.extractall(site)
    program = "import kvorum; print(kvorum.__version__)"
    reported = subprocess.check_output([sys.executable, "-c", program], cwd=site, text=True)
    assert reported.strip() == file.name.split("-")[1]
    return Version(reported)


def git(directory: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
    subprocess.run(["git", *identity, *arguments], cwd=directory, check=True, capture_output=True)


def build_wheel(checkout: Path, hook: str = "build_wheel") -> set[str]:
    with ZipFile(build(checkout, hook)) as wheel:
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


@pytest.mark.exhaustive
def test_earlier_builds_do_not_end_up_in_the_wheel(checkout):
    first = build_wheel(checkout)
    build_wheel(checkout, "build_editable")

    assert (checkout / "build/editable/kvorum/launcher.py").exists()
    assert build_wheel(checkout) == first


@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_an_archive_a_clone_an_sdist_and_a_tag_each_have_a_version(checkout, tmp_path):
    assert built_version(checkout) == Version("0.1.dev0")

    git(checkout, "init")
    (checkout / ".gitignore").write_text("dist/\n")
    git(checkout, "add", ".")
    git(checkout, "commit", "--message=first")
    first = built_version(checkout)
    git(checkout, "commit", "--allow-empty", "--message=second")
    git(checkout, "tag", "deploy-eu1")
    second = built_version(checkout)
    assert Version(first.public) < Version(second.public)

    with tarfile.open(build(checkout, "build_sdist")) as sdist:
        sdist.extraction_filter = lambda member, _: member
        sdist.extractall(checkout / "dist/unpacked")
    assert built_version(next(checkout.glob("dist/unpacked/*"))) == second

    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    assert built_version(tmp_path / "shallow").local == second.local

    git(checkout, "tag", "v1.2.3")
    assert built_version(checkout) == Version("1.2.3")
