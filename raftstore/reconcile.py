"""How the members change: the leader takes one safe step after the other towards what is wanted.

A node that has lost its disk, or that an operator has added, says again and again that it would
like to join. Each time the leader takes the next step that is possible: it adds the server as a
learner, and when that has caught up, makes it a voter and removes the node's earlier ids, in one
change. So no majority ever counts a server that has forgotten anything, and a new leader can go on
where the last one stopped.
"""

from collections.abc import Collection

from ..messages.hello import node_of
from ..raft.core import Action, Change, propose_membership
from ..raft.state.record import Raft


def dismiss(raft: Raft, removed: Collection[int]) -> None:
    """Remove the servers of these nodes, one after the other.

    A removal waits until a majority of the remaining voters answers: else nothing would commit.
    """
    for server in sorted(raft.membership.servers()):
        if node_of(server) in removed and can_go_on(raft, server):
            propose_membership(raft, [Change(Action.REMOVE, server)])
            return


def can_go_on(raft: Raft, without: int) -> bool:
    """Whether a majority of the voters other than `without` answers."""
    rest = set(raft.membership.voters) - {without}
    active = {each for each in rest if each == raft.server_id or raft.progress[each].recent_active}
    return 2 * len(active) > len(rest)


def admit(raft: Raft, newcomer: int, silent: set[int], *, is_added: bool, votes: bool) -> None:
    """Take the next step for a server that wants to join: an added node, or an emptied one.

    An operator may want it to stay a learner.
    """
    changes = next_changes(raft, newcomer, silent, is_added=is_added, votes=votes)
    if changes:
        propose_membership(raft, changes)  # refused while it lags: it will ask again


def next_changes(
    raft: Raft, newcomer: int, silent: set[int], *, is_added: bool = False, votes: bool = True
) -> list[Change]:
    """The next changes; none while the node's earlier id still answers, or if nobody added it."""
    membership = raft.membership
    earlier = {
        server
        for server in membership.servers() - {newcomer}
        if node_of(server) == node_of(newcomer)
    }
    is_alive = not earlier <= silent
    if (
        newcomer in {*membership.voters, *membership.removed}
        or is_alive
        or not (earlier or is_added)
    ):
        return []
    if newcomer not in membership.servers():
        return [Change(Action.ADD_LEARNER, newcomer)]
    promotion = [Change(Action.PROMOTE, newcomer)] if votes else []
    return promotion + [Change(Action.REMOVE, server) for server in sorted(earlier)]
