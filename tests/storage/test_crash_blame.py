"""A crash inside LMDB is traced to one of a node's several states."""

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from kvorum.storage.damage import CRASH_REPORT, MARKER, crash_reports
from kvorum.storage.errors import STATE
from kvorum.storage.peers import PeerDirectory, check_state
from tests.storage.damage import VALUES, write_node
from tests.storage.fakes import IDENTITY, fill
from tests.storage.pages import hide_rows, needs_known_layout

FIRST, SECOND = "regions/1-65537", "regions/2-131073"

CRASH = """Fatal Python error: Bus error

Current thread 0x1 (most recent call first):
  File "/kvorum/storage/state.py", line 1 in get
"""


@pytest.fixture
def node(directory: Path) -> Path:
    write_node(directory)
    with closing(PeerDirectory(directory, IDENTITY, 0)) as peers:
        fill(peers.create(1, 65537), 1, VALUES)
        fill(peers.create(2, 131073), 1, VALUES)
    return directory


def blamed_after(node: Path, report: str) -> list[str]:
    """Start a node that has left a crash report, and take the marks off the blamed states."""
    (node / CRASH_REPORT).write_text(report)
    with crash_reports(node, lambda *_, **__: None, partial(check_state, IDENTITY)):
        markers = sorted(node.rglob(MARKER))
    for marker in markers:
        marker.unlink()
    return [str(marker.parent.relative_to(node)) for marker in markers]


@pytest.fixture(autouse=True)
def _keep_the_fault_handler(monkeypatch):
    monkeypatch.setattr("faulthandler.enable", lambda _: None)
    monkeypatch.setattr("faulthandler.disable", lambda: None)


@pytest.mark.parametrize("part", [STATE, SECOND])
@needs_known_layout
def test_state_that_fails_its_check_is_blamed(node, part):
    hide_rows(node / part / "data.mdb", b"kkey0300")
    assert blamed_after(node, CRASH) == [part]


@needs_known_layout
def test_state_whose_check_crashed_is_blamed_but_not_one_whose_check_was_killed(node):
    checks = f"{CRASH}Checking {STATE}\nChecking {FIRST}\n"
    assert blamed_after(node, checks + CRASH) == [FIRST]
    hide_rows(node / SECOND / "data.mdb", b"kkey0300")
    assert blamed_after(node, checks) == [SECOND]


def test_unexplained_crashes_end_once_every_state_has_been_replaced(node):
    assert blamed_after(node, CRASH) == [STATE]
    assert blamed_after(node, CRASH) == [FIRST, SECOND]
