"""Runs the tutorials as written, in namespaces that free the default ports and reap the nodes."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT
from tests.support.namespaces import UNSHARE

pytestmark = pytest.mark.exhaustive

ISOLATED = [
    *(*UNSHARE, "--net", "--pid", "--mount-proc", "--kill-child"),
    # `ip netns` writes to /run, and the shell reaps orphans.
    *("sh", "-c", 'mount -t tmpfs run /run && ip link set lo up && "$@"; exit', "sh"),
]


@pytest.mark.parametrize(
    "page", sorted((ROOT / "docs/tutorials").glob("*.md")), ids=lambda page: page.stem
)
def test_a_tutorial_works_as_written(page, tmp_path):
    follow(page, tmp_path)


def test_the_commands_for_readers_of_the_courses_work_on_the_default_cluster(tmp_path):
    shutil.copy(ROOT / "config.yaml", tmp_path)
    for name in ("examples", "tests"):
        (tmp_path / name).symlink_to(ROOT / name)

    follow(ROOT / "docs/courses.md", tmp_path, preparation="kvorum up --detach")


def follow(page: Path, directory: Path, preparation: str = "true") -> None:
    if not shutil.which("unshare") or subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("needs Linux's namespaces, and the programs unshare and ip")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    reader = [sys.executable, str(Path(__file__).with_name("follow.py")), str(page)]

    subprocess.run(
        [*ISOLATED, "sh", "-c", f'{preparation} && "$@"', "sh", *reader],
        cwd=directory,
        env={"PATH": path, "PYTHONPATH": os.environ["PYTHONPATH"]},
        timeout=600,
        check=True,
    )
