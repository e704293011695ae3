"""Runs `kvorum torture` and the cluster tests on compiled nodes, and then on a mixed cluster.

    python -m tests.compiled WHEEL [PYTEST_ARGUMENT ...]

The tests import the checkout that they are in, so they run in a copy of it, build/compiled, with
the wheel unpacked on top. The clients are always compiled.
"""

import os
import shutil
import subprocess
import sys
from zipfile import ZipFile

from tests import ROOT

COPY = ROOT / "build/compiled/kvorum"

MIXED_HOOK = f"""
import os, sys
if os.getenv("INTERPRETED_NODE") in sys.argv:
    __path__ = [{str(ROOT)!r}]
"""
"""Appended to the copy's __init__.py, so that one node runs the checkout, whoever starts it."""


def unpack(wheel: str) -> None:
    shutil.rmtree(COPY, ignore_errors=True)
    ignored = shutil.ignore_patterns(".*", "__pycache__", "build", "data", "dist")
    shutil.copytree(ROOT, COPY, ignore=ignored)
    with ZipFile(wheel) as archive:
        archive.extractall(COPY.parent)
    with (COPY / "__init__.py").open("a") as file:
        file.write(MIXED_HOOK)
    (COPY / "build/editable").mkdir(parents=True)
    (COPY / "build/editable/kvorum").symlink_to("../..")


def check(name: str, node2_build: str, pytest_arguments: list[str]) -> None:
    """Test clusters in which node2 runs the given build. Exit at the first failure."""
    environment = os.environ | {"PYTHONPATH": str(COPY / "build/editable")}
    if node2_build == "interpreted":
        environment["INTERPRETED_NODE"] = "node2"
    kvorum = [sys.executable, str(COPY / "launcher.py")]
    for node, build in ("node1", "compiled"), ("node2", node2_build):
        version = subprocess.check_output([*kvorum, "--version", node], env=environment, text=True)
        assert build in version, f"{node} would run {version}"

    print(f"Testing a {name} cluster", flush=True)
    for command in (
        [*kvorum, "torture", "--sharded", "--auth", "--rounds=1", f"--report={name}.html"],
        [sys.executable, "-m", "pytest", "-m", "not interpreted", *pytest_arguments],
    ):
        if code := subprocess.call(command, cwd=COPY, env=environment):
            sys.exit(code)


if __name__ == "__main__":
    wheel, *arguments = sys.argv[1:]
    unpack(wheel)
    check("compiled", "compiled", arguments)
    check("mixed", "interpreted", arguments)
