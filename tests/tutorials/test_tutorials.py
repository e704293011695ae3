"""Runs the tutorials as written, in namespaces that free the default ports and reap the nodes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

pytestmark = pytest.mark.exhaustive

ISOLATED = [
    *("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"),
    # `ip netns` writes to /run, and the shell reaps orphans.
    *("sh", "-c", 'mount -t tmpfs run /run && ip link set lo up && "$@"; exit', "sh"),
]


@pytest.mark.parametrize(
    "page", sorted((ROOT / "docs/tutorials").glob("*.md")), ids=lambda page: page.stem
)
def test_a_tutorial_works_as_written(page, tmp_path):
    if sys.platform != "linux" or subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("cannot create namespaces")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

    subprocess.run(
        [*ISOLATED, sys.executable, Path(__file__).with_name("follow.py"), page],
        cwd=tmp_path,
        env={"PATH": path, "PYTHONPATH": os.environ["PYTHONPATH"]},
        timeout=600,
        check=True,
    )
