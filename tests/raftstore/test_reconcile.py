"""A wiped node rejoins under a new server ID, and removals keep a quorum."""

import pytest

from kvorum.messages.hello import NODE_IDS, node_of
from kvorum.messages.peer import Membership
from kvorum.raft.core import Action, Change
from kvorum.raft.state.progress import Progress
from kvorum.raftstore.reconcile import has_quorum_without, next_changes

NEWER, NEWEST = 3 + 7 * NODE_IDS, 3 + 8 * NODE_IDS


class Leader:
    """The parts of a leader that reconciliation reads: its members, and which are active."""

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
    ids=[
        "lost",
        "still alive",
        "caught up",
        "a member",
        "an earlier incarnation",
        "never a member",
    ],
)
def test_the_leader_takes_the_next_safe_step(membership, active, changes):
    assert node_of(NEWER) == 3
    silent = membership.servers() - set(active)
    assert next_changes(Leader(membership), NEWER, silent) == changes  # type: ignore[arg-type]


def test_the_latest_incarnation_replaces_all_earlier_ones():
    leader = Leader(Membership((1, 2, 3), (), (NEWER, NEWEST)), 1, 2, NEWEST)

    changes = next_changes(leader, NEWEST, {3, NEWER})  # type: ignore[arg-type]

    assert changes == [
        Change(Action.PROMOTE, NEWEST),
        Change(Action.REMOVE, 3),
        Change(Action.REMOVE, NEWER),
    ]


def test_a_new_node_joins_only_if_an_operator_added_it():
    unknown = 4 + 9 * NODE_IDS
    leader = Leader(Membership((1, 2, 3)), 1, 2, 3)

    assert next_changes(leader, unknown, set()) == []  # type: ignore[arg-type]
    added = next_changes(leader, unknown, set(), is_added=True)  # type: ignore[arg-type]

    assert added == [Change(Action.ADD_LEARNER, unknown)]


def test_a_desired_learner_is_not_promoted():
    leader = Leader(Membership((1, 2), (), (3, NEWER)), 1, 2, NEWER)

    changes = next_changes(leader, NEWER, {3}, votes=False)  # type: ignore[arg-type]

    assert changes == [Change(Action.REMOVE, 3)]


def test_a_server_is_removed_only_if_a_quorum_remains():
    leader = Leader(Membership((1, 2, 3)), 2)

    assert not has_quorum_without(leader, 2)  # type: ignore[arg-type]
    assert has_quorum_without(leader, 3)  # type: ignore[arg-type]
