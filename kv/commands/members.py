"""Commands that change the desired membership or move the leader.

They record what the operator wants, unless it would risk the quorum (kv/state/members.py). The
leader then changes Raft's membership to match, one safe step at a time (raftstore/reconcile.py).
"""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from ...messages.meta import MemberAddress
from .command import Rejected, Txn, Value
from .spec import Kind, Scope, declare

ADDRESS_BYTES_MAX = 300
"""The longest node name or host:port address."""


@declare(
    11,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    changes_members=True,
    audit=("member.set", "node", "name", "client", "peer", "is_new", "force"),
)
class SetMember(NamedTuple):
    """Add a node or update its addresses. It becomes a voter once it has caught up."""

    node: int
    name: Value
    client: Value
    peer: Value
    is_new: int = 0  # 1 to fail if another member has this ID or name
    force: int = 0  # 1 to skip the quorum check

    def apply(self, txn: Txn) -> bool:
        return _set_member(txn, self, votes=True)


@declare(
    15,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    changes_members=True,
    audit=("member.set_learner", "node", "name", "client", "peer", "is_new", "force"),
)
class SetLearner(NamedTuple):
    """Add a node as a learner (non-voting member), or update a learner's addresses.

    The `SetMember` command promotes it to a voter.
    """

    node: int
    name: Value
    client: Value
    peer: Value
    is_new: int = 0
    force: int = 0

    def apply(self, txn: Txn) -> bool:
        return _set_member(txn, self, votes=False)


@declare(
    12,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    changes_members=True,
    audit=("member.remove", "node", "force"),
)
class RemoveMember(NamedTuple):
    """Remove a node from the cluster."""

    node: int
    force: int = 0  # 1 to skip the quorum check; the last voter is never removed

    def apply(self, txn: Txn) -> bool:
        with txn.admin().edit_members() as members:
            members.remove_member(self.node, force=bool(self.force))
        return True


@declare(
    47,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    changes_members=True,
    audit=("member.outage", "node", "active", "force"),
)
class SetOutage(NamedTuple):
    """Announce that a node is about to be restarted or wiped, or withdraw the announcement.

    For a limited time, the node then counts as down when the cluster checks whether a membership
    change would lose the quorum.
    """

    node: int
    active: int  # 1 to reserve, 0 to release
    force: int = 0

    def apply(self, txn: Txn) -> bool:
        with txn.admin().edit_members() as members:
            if self.active:
                members.reserve_outage(self.node, force=bool(self.force))
            else:
                members.release_outage(self.node)
        return True


@declare(
    93,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    audit=("member.set_zone", "node", "zone"),
)
class SetZone(NamedTuple):
    """Record a node's zone. A node that was started with another zone changes it back."""

    node: int
    zone: Value

    def apply(self, txn: Txn) -> bool:
        txn.admin().set_zone(self.node, self.zone.decode(errors="replace"))
        return True


@declare(
    13,
    Kind.WRITE,
    Scope.CLUSTER,
    on_full_disk=True,
    needs_admin=True,
    audit=("member.move_leader", "node"),
)
class MoveLeader(NamedTuple):
    """Ask the leader to transfer leadership to another voter."""

    node: int  # 0 picks the most up-to-date voter

    def apply(self, txn: Txn) -> bool:
        txn.admin().transfer_leadership(self.node)
        return True


def _set_member(txn: Txn, command: SetMember | SetLearner, *, votes: bool) -> bool:
    node, is_new, force = command.node, bool(command.is_new), bool(command.force)
    fields = command.name, command.client, command.peer
    with txn.admin().edit_members() as members:
        if max(map(len, fields)) > ADDRESS_BYTES_MAX:
            raise Rejected(ErrorCode.TOO_LARGE, ADDRESS_BYTES_MAX)
        name, client, peer = (field.decode(errors="replace") for field in fields)
        address = MemberAddress(name, client, peer, votes)
        members.set_member(node, address, is_new=is_new, force=force)
    return True
