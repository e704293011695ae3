"""Moves a region's membership toward the desired one, one safe step at a time.

A node that was wiped or newly added has a new server ID, and repeatedly asks to join. On each
request, the leader takes the next possible step. It first adds the server as a learner. Once the
learner has caught up, a single change promotes it and removes the node's earlier server IDs. No
quorum ever counts a server that has lost data, and a new leader can resume the process at any step.
"""

from collections.abc import Collection

from ..messages.hello import node_of
from ..raft.core import Action, Change, propose_membership
from ..raft.state.record import Raft


def remove_servers(raft: Raft, removed: Collection[int]) -> None:
    """Propose a membership change that removes one of the `removed` nodes from the Raft group.

    Nothing is proposed until a quorum of the remaining voters is active. Without that quorum, the
    group could not commit anything after the removal.
    """
    for server in sorted(raft.membership.servers()):
        if node_of(server) in removed and has_quorum_without(raft, server):
            propose_membership(raft, [Change(Action.REMOVE, server)])
            return


def has_quorum_without(raft: Raft, server: int) -> bool:
    """Return whether a majority of the voters would be active if `server` were removed."""
    remaining = set(raft.membership.voters) - {server}
    active = {
        voter
        for voter in remaining
        if voter == raft.server_id or raft.progress[voter].recent_active
    }
    return 2 * len(active) > len(remaining)


def admit_server(
    raft: Raft, joining: int, silent: set[int], *, is_added: bool, votes: bool
) -> None:
    """Propose the next membership change needed to add the server `joining`.

    See `next_changes` for the meaning of the other arguments.
    """
    changes = next_changes(raft, joining, silent, is_added=is_added, votes=votes)
    if changes:
        propose_membership(raft, changes)  # refused while the server lags; it will ask again


def next_changes(
    raft: Raft, joining: int, silent: set[int], *, is_added: bool = False, votes: bool = True
) -> list[Change]:
    """Return the next membership changes for a joining server, if any are safe.

    A node that was wiped rejoins under a new server ID. The new ID replaces the node's old ID, but
    only once the old ID has stopped responding.

    Args:
        raft: The leader.
        joining: The server ID that asks to join.
        silent: The servers that have stopped responding.
        is_added: Whether an operator added the node. If not, it may join only to replace an old ID.
        votes: False if the node should remain a learner.
    """
    membership = raft.membership
    earlier_ids = {
        server for server in membership.servers() - {joining} if node_of(server) == node_of(joining)
    }
    earlier_id_responds = not earlier_ids <= silent
    if (
        joining in {*membership.voters, *membership.removed}
        or earlier_id_responds
        or not (earlier_ids or is_added)
    ):
        return []
    if joining not in membership.servers():
        return [Change(Action.ADD_LEARNER, joining)]
    promotion = [Change(Action.PROMOTE, joining)] if votes else []
    return promotion + [Change(Action.REMOVE, server) for server in sorted(earlier_ids)]
