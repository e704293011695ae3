"""Finds a node that runs on a copy of its data from when it was the only voter (decision 0095).

Such a node elects itself, and may know of no other member, so the others must find it. Nothing is
committed without the only voter. If it lacks what another member has committed, it therefore cannot
merely be lagging.
"""

from ..messages.hello import NODE_IDS, node_of
from ..messages.peer import CommitNotice
from ..raft.membership import membership_at
from ..raft.state.record import Raft


class OutdatedCopy(Exception):  # noqa: N818 - it names the state of the data
    """The node must stop, because it leads a second cluster."""


def commit_notices(raft: Raft) -> list[CommitNotice]:
    """Return what a member regularly tells the other nodes, under their former server IDs too."""
    index = raft.commit_index
    membership = membership_at(raft, index)
    term = raft.log.term_at(index)
    servers = membership.servers()
    known = servers.union(membership.removed)
    has_grown = max(known, default=0) >= NODE_IDS  # only servers that joined have such IDs
    if term is None or raft.server_id not in servers or not has_grown:
        return []
    # An initial member, whose server ID is its node ID, is told even after it has been removed.
    nodes = {*map(node_of, servers), *known} - {node_of(raft.server_id)}
    return [
        CommitNotice(raft.group, raft.server_id, target, index, term, membership)
        for target in sorted(known)
        if node_of(target) in nodes
    ]


def is_superseded(raft: Raft, notice: CommitNotice) -> bool:
    """Return whether this node has rejoined its cluster with another data directory."""
    theirs = notice.membership
    nodes = set(map(node_of, theirs.servers() - {raft.server_id}))
    return raft.server_id in theirs.removed and node_of(raft.server_id) in nodes


def check_notice(raft: Raft, notice: CommitNotice) -> None:
    """Raise `OutdatedCopy` if this server is the only voter, and lacks what a member committed."""
    own = raft.membership
    theirs = notice.membership
    log = raft.log
    is_only_voter = {*own.voters, *own.outgoing} == {raft.server_id}
    if not is_only_voter or notice.source not in theirs.servers():
        return
    if notice.commit_index >= log.truncated_index:
        is_known = log.term_at(notice.commit_index) == notice.commit_term
        is_known = is_known and membership_at(raft, notice.commit_index) == theirs
    else:
        # The entry is compacted. A later membership still lists every server of an earlier one.
        is_known = theirs.servers() <= own.servers().union(own.removed)
        is_known = is_known and set(theirs.removed) <= set(own.removed)
    if not is_known:
        raise OutdatedCopy(f"node {node_of(notice.source)} has committed entries that it lacks")
