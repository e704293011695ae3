"""At startup, a region's log and state are consistent, are repaired, or are refused."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from kvorum.messages.peer import HardState, Membership, Snapshot
from kvorum.storage.boot import RecoveredState, load_region
from kvorum.storage.directory import open_node
from kvorum.storage.errors import Damaged
from kvorum.storage.log import LogStore
from kvorum.storage.snapshot import SnapshotWriter
from kvorum.storage.state import StateStore
from tests.storage.chunks import read, stage
from tests.storage.fakes import IDENTITY, MEMBERS, commands, fill, position


class Node(NamedTuple):
    log: LogStore
    state: StateStore


@pytest.fixture
def node(directory: Path) -> Iterator[Node]:
    opened = open_node(directory / "node", IDENTITY)
    yield Node(LogStore(opened.log), StateStore(opened.state))
    opened.close()


def test_a_new_node_starts_empty(node):
    empty = Snapshot(0, 0, Membership())

    assert load_region(node.log, node.state, 0) == RecoveredState(HardState(0, 0, 0), empty, (), 0)


def test_an_initial_member_starts_from_the_bootstrap_membership(node):
    """The initial voters are stored as the base at index 0."""
    node.log.write(0, HardState(0, 0, 0), position(0, 0), 1, ())

    assert load_region(node.log, node.state, 0).base == Snapshot(0, 0, MEMBERS)


def test_replay_starts_after_the_applied_index(node):
    node.log.write(0, HardState(1, 1, 3), position(1), 2, commands(1, b"b", b"c", b"d"))
    fill(node.state, 3, {})

    recovered = load_region(node.log, node.state, 0)

    expected = tuple(commands(1, b"b", b"c", b"d"))
    assert recovered == RecoveredState(HardState(1, 1, 3), position(1), expected, 3)


@pytest.mark.parametrize("last", [0, 3, 5, 9], ids=["empty", "behind", "up to", "beyond"])
def test_a_crash_between_installing_state_and_log_is_repaired(node, directory, last):
    node.log.write(0, HardState(2, 1, 0), position(0, 0), 1, commands(1, *[b"x"] * last))
    install(node.state, directory, position(5, 2))

    recovered = load_region(node.log, node.state, 0)

    assert recovered == RecoveredState(HardState(2, 1, 5), position(5, 2), (), 5)
    assert load_region(node.log, node.state, 0) == recovered, "the repair is durable"


def test_a_repaired_log_adopts_the_snapshot_term(node, directory):
    """The snapshot's term never reached the log, so the node cannot have voted in that term."""
    node.log.write(0, HardState(2, 1, 0), position(0, 0), 1, commands(1, b"a"))
    install(node.state, directory, position(5, 4))

    assert load_region(node.log, node.state, 0).hard_state == HardState(4, 0, 5)


def test_an_installed_state_inside_the_log_needs_no_repair(node, directory):
    node.log.write(0, HardState(2, 1, 0), position(0, 0), 1, commands(1, *[b"x"] * 9))
    install(node.state, directory, position(5, 1))

    recovered = load_region(node.log, node.state, 0)

    assert (recovered.last_applied, len(recovered.entries)) == (5, 9)


def test_a_log_older_than_its_state_is_refused(node):
    """A flushed state is never ahead of its log. With a stale log, the node might vote twice."""
    node.log.write(0, HardState(1, 1, 1), position(0, 0), 1, commands(1, b"a"))
    fill(node.state, 5, {})

    with pytest.raises(Damaged, match="the log is damaged: region 0 lacks entry"):
        load_region(node.log, node.state, 0)


def test_an_empty_log_with_a_nonempty_state_is_refused(node):
    fill(node.state, 5, {})

    with pytest.raises(Damaged, match="the log is damaged: region 0 lacks entry"):
        load_region(node.log, node.state, 0)


def test_a_state_older_than_the_log_is_refused(node):
    """The entries between them were compacted, so they can never be applied."""
    node.log.write(0, HardState(1, 1, 0), position(0, 0), 1, commands(1, *[b"x"] * 9))
    node.log.write(0, HardState(1, 1, 9), position(6), 10, ())
    fill(node.state, 5, {})

    with pytest.raises(Damaged, match="the state is damaged: it ends at index 5"):
        load_region(node.log, node.state, 0)


def test_an_installed_state_never_undoes_committed_entries(node, directory):
    node.log.write(0, HardState(2, 1, 9), position(0, 0), 1, commands(1, *[b"x"] * 9))
    install(node.state, directory, position(5, 2))

    with pytest.raises(Damaged, match="the log is damaged: region 0 lacks entry"):
        load_region(node.log, node.state, 0)


def test_a_state_with_a_conflicting_term_is_refused(node):
    node.log.write(0, HardState(3, 1, 0), position(0, 0), 1, commands(3, b"a", b"b"))
    fill(node.state, 2, {})

    with pytest.raises(Damaged, match="the log is damaged: region 0 lacks entry"):
        load_region(node.log, node.state, 0)


def test_a_log_that_ends_before_its_commit_index_is_refused(node):
    node.log.write(0, HardState(1, 1, 5), position(0, 0), 1, commands(1, b"a"))

    with pytest.raises(Damaged, match="ends at index 1"):
        load_region(node.log, node.state, 0)


def install(state: StateStore, directory: Path, snapshot: Snapshot) -> None:
    """Install a snapshot into the state without updating the log."""
    opened = open_node(directory / "elsewhere", IDENTITY)
    source = StateStore(opened.state)
    source.freeze(b"", snapshot, {0: 0})
    source.flush()
    source.release()
    writer = SnapshotWriter(state, snapshot)
    stage(writer, read(source))
    writer.install()
    state.adopt()
    source.close()
    opened.close()
