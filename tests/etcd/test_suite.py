"""Runs the etcd integration tests listed in suite.txt against Kvorum."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests import ROOT

# etcd's tests have fixed deadlines of a few seconds, which they miss beside other clusters.
pytestmark = pytest.mark.serial

HERE = Path(__file__).parent

HARNESS = Path(os.environ.get("ETCDTESTS", "nowhere")).absolute()
"""A directory with a `build` script, which patches etcd's tests to use an external cluster, and a
`run` script, which runs them."""

SOURCES = Path("/usr/share/gocode/src/go.etcd.io/etcd/integration")
"""Installed by the Debian package golang-etcd-server-dev."""

MISSING = [
    reason
    for reason, is_available in {
        "Go is not installed": shutil.which("go"),
        f"etcd's sources are not in {SOURCES}": SOURCES.exists(),
        "ETCDTESTS does not name a harness for etcd's tests": (HARNESS / "run").exists(),
    }.items()
    if not is_available
]


@pytest.mark.skipif(bool(MISSING), reason=", ".join(MISSING))
def test_etcd_integration_tests_pass(tmp_path_factory):
    built = ROOT / Path(
        os.environ.get("ETCDTESTS_BUILT", tmp_path_factory.getbasetemp() / "etcdtests")
    )
    if not (built / "server.test").exists():
        subprocess.run([HARNESS / "build", built], check=True, capture_output=True)

    command = [HARNESS / "run", built, HERE / "suite.txt", HERE / "cluster"]
    run = subprocess.run(command, capture_output=True, text=True, check=False)

    assert run.returncode == 0, run.stdout
