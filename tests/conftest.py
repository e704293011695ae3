"""What every test shares: the command line's options and a repeatable Hypothesis."""

import os
import sys
from importlib.util import find_spec

import pytest

NEEDED = ("hypothesis", "lmdb", "msgpack", "rich", "yaml", "zmq", "zstandard")

if missing := [package for package in NEEDED if find_spec(package) is None]:
    # Raised before pytest has a screen: the sentence is all that its user sees.
    raise SystemExit(f"the tests need {', '.join(missing)}, not installed: run `make env`")

from tests import ROOT  # noqa: E402 - they may be missing

os.environ["PYTHONPATH"] = str(ROOT / "build/editable")  # for every process that a test starts

# Tests start hundreds of nodes. Where Python may not keep what it has compiled, each one compiles
# all sources: 0.2 s of its 0.6 s of CPU time until there is a leader.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

from hypothesis import settings  # noqa: E402 - it may be missing

settings.register_profile("repeatable", derandomize=True, deadline=None, database=None)
settings.load_profile("repeatable")

UNTRACED = tuple(
    f"tests/{path}"
    for path in (
        "bench/",
        "cluster/",
        "etcd/",
        "fuzz/",
        "kv/client/test_router.py",
        "kv/state/test_machine_against_model.py",
        "storage/crashes/",
        "sim/",
    )
)
"""Long tests that do not count for coverage: tracing makes their own code three times as slow."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Switch coverage off for the long tests."""
    for item in items:
        if item.nodeid.startswith(UNTRACED):
            item.add_marker("no_cover")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Let the caller choose how much is proven, and renew the transcripts."""
    group = parser.getgroup("kvorum")
    group.addoption("--seeds", type=int, default=300, help="simulated worlds to run")
    group.addoption("--mutants", action="store_true", help="also plant bugs and catch them (slow)")
    group.addoption("--rewrite", action="store_true", help="write the scenarios' answers anew")
