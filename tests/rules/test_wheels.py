"""`make up` and `make test` need no compiler on the systems of docs/reference/platforms.md.

These tests ask the package index, so they notice when a new release drops a wheel.
"""

import subprocess
import sys
import tomllib

import pytest

from tests import ROOT

pytestmark = pytest.mark.exhaustive

PYTHON = (ROOT / ".python-version").read_text().strip()

GLIBC = ("manylinux_2_28", "manylinux2014")
PLATFORMS = {
    "linux-x86_64": [f"{libc}_x86_64" for libc in GLIBC],
    "linux-aarch64": [f"{libc}_aarch64" for libc in GLIBC],
    "darwin-x86_64": ["macosx_13_0_x86_64"],
    "darwin-arm64": ["macosx_14_0_arm64"],
}


def requirements() -> list[str]:
    """Return what `make test` installs."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    return [*project["dependencies"], *extras["etcd"], *extras["test"]]


@pytest.mark.parametrize("platform", PLATFORMS)
def test_every_dependency_has_a_wheel(platform, tmp_path):
    command = [sys.executable, "-m", "pip", "install", "--dry-run", "--quiet"]
    command += ["--ignore-installed", f"--target={tmp_path}", "--only-binary=:all:"]
    command += [f"--python-version={PYTHON}", *(f"--platform={tag}" for tag in PLATFORMS[platform])]

    subprocess.run([*command, *requirements()], check=True)
