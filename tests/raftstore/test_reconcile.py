"""raftstore/reconcile.py: a node that has lost its disk comes back under another id."""

import pytest

from kvorum.messages.hello import NODE_IDS, node_of
from kvorum.messages.peer import Membership
from kvorum.raft.core import Action, Change
from kvorum.raft.state.progress import Progress
from kvorum.raftstore.reconcile import can_go_on, next_changes

NEWER, NEWEST = 3 + 7 * NODE_IDS, 3 + 8 * NODE_IDS


class Leader:
    """What is looked at of a leader: the members, and which of them answer."""

    def __init__(self, membership: Membership, *active: int) -> None:
        self.server_id = 1
        self.membership = membership
        self.progress = {
            server: Progress(1, recent_active=server in active) for server in membership.servers()
        }


@pytest.mark.parametrize(
    ("membership", "active", "changes"),
    [
        (Membership((1, 2, 3)), (1, 2), [Change(Action.ADD_LEARNER, NEWER)]),
        (Membership((1, 2, 3)), (1, 2, 3), []),
        (
            Membership((1, 2, 3), (), (NEWER,)),
            (1, 2, NEWER),
            [Change(Action.PROMOTE, NEWER), Change(Action.REMOVE, 3)],
        ),
        (Membership((1, 2, NEWER)), (1, 2, NEWER), []),
        (Membership((1, 2, NEWEST), (), (), (), (3, NEWER)), (1, 2), []),
        (Membership((1, 2)), (1, 2), []),
    ],
    ids=["lost", "still alive", "caught up", "a member", "an earlier life", "never was one"],
)
def test_the_leader_takes_the_next_step(membership, active, changes):
    """A majority never counts a server that has forgotten what it promised."""
    assert node_of(NEWER) == 3
    silent = membership.servers() - set(active)
    assert next_changes(Leader(membership), NEWER, silent) == changes  # type: ignore[arg-type]


def test_a_disk_may_be_lost_again_meanwhile():
    """The latest life takes the place of all earlier ones."""
    leader = Leader(Membership((1, 2, 3), (), (NEWER, NEWEST)), 1, 2, NEWEST)

    changes = next_changes(leader, NEWEST, {3, NEWER})  # type: ignore[arg-type]

    assert changes == [
        Change(Action.PROMOTE, NEWEST),
        Change(Action.REMOVE, 3),
        Change(Action.REMOVE, NEWER),
    ]


def test_an_operator_may_add_a_node_that_never_was_there():
    """One that nobody has added is a stranger, whatever key it has."""
    stranger = 4 + 9 * NODE_IDS
    leader = Leader(Membership((1, 2, 3)), 1, 2, 3)

    assert next_changes(leader, stranger, set()) == []  # type: ignore[arg-type]
    added = next_changes(leader, stranger, set(), is_added=True)  # type: ignore[arg-type]

    assert added == [Change(Action.ADD_LEARNER, stranger)]


def test_an_operator_may_want_a_server_that_does_not_vote():
    """It has all data; its earlier lives go as those of any other."""
    leader = Leader(Membership((1, 2), (), (3, NEWER)), 1, 2, NEWER)

    changes = next_changes(leader, NEWER, {3}, votes=False)  # type: ignore[arg-type]

    assert changes == [Change(Action.REMOVE, 3)]


def test_a_server_is_removed_only_if_the_others_go_on_without_it():
    """Three with one that does not answer: without another one, nothing would commit any more."""
    leader = Leader(Membership((1, 2, 3)), 2)

    assert not can_go_on(leader, 2)  # type: ignore[arg-type]
    assert can_go_on(leader, 3)  # type: ignore[arg-type]
