"""Commands that change the desired membership or move the leader.

They only record what the operator wants. The leader then changes Raft's membership to match, one
safe step at a time (raftstore/reconcile.py).
"""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from ...messages.meta import MemberAddress
from .command import Rejected, Txn, Value

ADDRESS_BYTES_MAX = 300
"""The longest node name or host:port address."""


class SetMember(NamedTuple):
    """Add a node or update its addresses. It becomes a voter once it has caught up."""

    node: int
    name: Value
    client: Value
    peer: Value

    def apply(self, txn: Txn) -> bool:
        txn.admin().set_member(self.node, _address(*self[1:], votes=True))
        return True


class SetLearner(NamedTuple):
    """Add a node or update its addresses. It stays a learner until SetMember promotes it."""

    node: int
    name: Value
    client: Value
    peer: Value

    def apply(self, txn: Txn) -> bool:
        txn.admin().set_member(self.node, _address(*self[1:], votes=False))
        return True


class RemoveMember(NamedTuple):
    """Remove a node from the cluster."""

    node: int

    def apply(self, txn: Txn) -> bool:
        txn.admin().set_member(self.node, None)
        return True


class MoveLeader(NamedTuple):
    """Ask the leader to transfer leadership to another voter."""

    node: int  # 0 picks the most up-to-date voter

    def apply(self, txn: Txn) -> bool:
        txn.admin().transfer_leadership(self.node)
        return True


def _address(*fields: Value, votes: bool) -> MemberAddress:
    if max(map(len, fields)) > ADDRESS_BYTES_MAX:
        raise Rejected(ErrorCode.TOO_LARGE, ADDRESS_BYTES_MAX)
    name, client, peer = (field.decode(errors="replace") for field in fields)
    return MemberAddress(name, client, peer, votes)
