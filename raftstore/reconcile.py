"""Moves a region's membership toward the desired one, one safe step at a time.

A node that was wiped or newly added has a new server ID, and repeatedly asks to join. On each
request, the leader takes the next possible step. It first adds the server as a learner. Once the
learner has caught up, a single change promotes it and removes the node's earlier server IDs. No
quorum ever counts a server that has lost data, and a new leader can resume the process at any step.

The regions of sharded spaces take the same steps, but follow the catalog instead of join requests.
"""

from collections.abc import Collection

from ..messages.hello import node_of
from ..messages.local import DesiredPeers
from ..messages.peer import NOBODY
from ..raft.core import Action, Change, propose_membership
from ..raft.state.record import Raft
from .catch_up import is_behind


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
    return _has_active_quorum(raft, set(raft.membership.voters) - {server})


def _has_active_quorum(raft: Raft, voters: set[int], silent: Collection[int] = ()) -> bool:
    active = {
        voter for voter in voters if voter == raft.server_id or raft.progress[voter].recent_active
    }
    return 2 * len(active.difference(silent)) > len(voters)


def admit_server(
    raft: Raft, joining: int, silent: set[int], *, is_added: bool, votes: bool
) -> None:
    """Propose the next membership change needed to add the server `joining`.

    Args:
        raft: The leader.
        joining: The ID of the server that asks to join.
        silent: The servers that have stopped responding.
        is_added: Whether an operator added the node. If not, it may join only as a wiped member,
            whose new server ID replaces its old one.
        votes: Whether the server should become a voter, rather than remain a learner.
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


def next_peer_changes(raft: Raft, desired: DesiredPeers) -> list[Change]:
    """Return the next membership changes that bring a region closer to its `desired` replicas.

    New replicas are added as learners and then promoted. Only replicas in `desired.leaving` are
    removed, and Raft never readmits a removed ID, so an outdated `desired` cannot undo a move. A
    leaving replica that never joined is added and then removed, so that its ID is barred too.
    """
    membership = raft.membership
    # If a desired voter has been removed, a move raced with its cancellation: `desired` is stale.
    # Following it would remove both the source and the target, so wait for a newer catalog.
    if any(server in membership.removed for server in desired.voters):
        return []
    missing = {*desired.voters, *desired.leaving} - membership.servers() - set(membership.removed)
    if missing:
        return [Change(Action.ADD_LEARNER, server) for server in sorted(missing)]
    if abandoned := [server for server in desired.leaving if server in membership.learners]:
        return [Change(Action.REMOVE, server) for server in abandoned]
    joining = [server for server in desired.voters if server in membership.learners]
    leaving = [server for server in desired.leaving if server in membership.voters]
    changes = [Change(Action.PROMOTE, server) for server in joining]
    return changes + [Change(Action.REMOVE, server) for server in leaving]


def change_peers(raft: Raft, desired: DesiredPeers, silent: Collection[int] = ()) -> None:
    """Propose the next membership change that brings a region closer to `desired`.

    Do nothing unless a majority of the resulting voters has responded recently. The `silent`
    servers have not, even if Raft still considers them active because it was suspended.
    """
    changes = next_peer_changes(raft, desired)
    if any(action is Action.PROMOTE and is_behind(raft, server) for action, server in changes):
        return  # Raft limits only the number of missing entries, and they may be large
    voters = set(raft.membership.voters)
    voters |= {server for action, server in changes if action is Action.PROMOTE}
    voters -= {server for action, server in changes if action is Action.REMOVE}
    if changes and _has_active_quorum(raft, voters, silent):
        propose_membership(raft, changes)  # refused while a learner lags; the caller tries again


def preferred_leader(raft: Raft, desired: DesiredPeers) -> int:
    """Return the voter to which this leader should transfer leadership, or `NOBODY`."""
    for server in desired.voters:
        if node_of(server) == desired.preferred_leader and server in raft.membership.voters:
            return NOBODY if server == raft.server_id else server
    return NOBODY
