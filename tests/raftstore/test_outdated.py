"""A node that was restored from when it was the only voter stops, and no other node does."""

from random import Random

import pytest

from kvorum.messages.codec import encode_membership
from kvorum.messages.hello import NODE_IDS
from kvorum.messages.local import LogStatus, LogStatusRequest
from kvorum.messages.peer import (
    MEMBERSHIP,
    NOOP,
    SYSTEM_REGION,
    CommitNotice,
    Entry,
    HardState,
    Membership,
    Snapshot,
)
from kvorum.raft.state.record import PersistentState
from kvorum.raftstore.outdated import OutdatedCopy
from kvorum.raftstore.store import ANNOUNCE_TICKS
from kvorum.sim.wiring import start_store

TWO, THREE, NEW_ONE = 2 + NODE_IDS, 3 + NODE_IDS, 1 + NODE_IDS
ALONE = Membership((1,))
WITH_LEARNER = Membership((1,), learners=(TWO,))
GROWN = Membership((1, TWO, THREE))
REPLACED = Membership((NEW_ONE, TWO, THREE), removed=(1,))
SHRUNK = Membership((1,), removed=(TWO, THREE))


def store_of(server, *log: Membership | int, commit=None, compacted=0):
    """Start a server whose log has these memberships, and no-ops of these terms."""
    entries = [
        Entry(each, NOOP, b"")
        if isinstance(each, int)
        else Entry(1, MEMBERSHIP, encode_membership(each))
        for each in log
    ]
    changes = [each for each in log[:compacted] if type(each) is Membership]
    base = Snapshot(compacted, compacted and entries[compacted - 1].term, [ALONE, *changes][-1])
    hard_state = HardState(9, 0, len(log) if commit is None else commit)
    state = PersistentState(hard_state, base, tuple(entries[compacted:]), compacted)
    return start_store(server, state, random=Random(1))


def tell(member, first):
    """Deliver what a member without a leader sends to server 1."""
    for _ in range(ANNOUNCE_TICKS):
        member.tick()
    sent = member.turn().to_peers
    (notice,) = [each for each in sent if type(each) is CommitNotice and each.target == 1]
    first.on_remote([notice])


@pytest.mark.parametrize(
    ("image", "compacted", "later"),
    [
        ((), 0, (WITH_LEARNER,)),
        ((1, 1, 1), 0, (WITH_LEARNER, GROWN)),
        ((1, 1, 1), 3, (WITH_LEARNER, GROWN)),
        ((WITH_LEARNER, 1, 1), 3, (WITH_LEARNER, GROWN)),
        ((WITH_LEARNER, 2), 0, (WITH_LEARNER, 1)),
        ((), 0, (GROWN, REPLACED)),
        ((), 0, (GROWN, Membership((TWO, THREE), removed=(1,)))),
    ],
    ids=["shorter", "longer", "compacted", "with a learner", "other entries", "wiped", "removed"],
)
def test_an_old_image_stops(image, compacted, later):
    with pytest.raises(OutdatedCopy, match="node 2"):
        tell(store_of(TWO, *later), store_of(1, *image, compacted=compacted))


@pytest.mark.parametrize(
    ("first", "compacted", "second", "commit"),
    [
        ((GROWN,), 0, (GROWN, 1, REPLACED), 3),
        ((WITH_LEARNER,), 0, (WITH_LEARNER, GROWN), 1),
        ((GROWN, SHRUNK), 0, (GROWN,), 1),
        ((GROWN, SHRUNK, 1), 3, (GROWN,), 1),
    ],
    ids=["it lags", "it crashed before its sync", "it removed the sender", "and compacted"],
)
def test_a_node_with_its_own_data_keeps_running(first, compacted, second, commit):
    tell(store_of(TWO, *second, commit=commit), store_of(1, *first, compacted=compacted))


def test_only_a_member_is_believed():
    store_of(1).on_remote([CommitNotice(SYSTEM_REGION, 4 + NODE_IDS, 1, 5, 1, GROWN)])


@pytest.mark.parametrize(
    ("later", "is_reported"),
    [(REPLACED, True), (Membership((TWO, THREE), removed=(1,)), False)],
    ids=["resynced", "removed"],
)
def test_a_node_reports_that_it_has_rejoined_with_another_directory(later, is_reported):
    old = store_of(1, GROWN)
    tell(store_of(TWO, GROWN, later), old)

    old.on_local([LogStatusRequest(SYSTEM_REGION)])

    (status,) = [each for each in old.turn().to_server if type(each) is LogStatus]
    assert ("superseded" in dict(status.counters)) is is_reported
