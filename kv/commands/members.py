"""Which nodes belong to the cluster, and which one leads it.

What stands here is what an operator wants. The leader brings Raft's membership there, one safe step
after the other (raftstore/reconcile.py).
"""

from typing import NamedTuple

from ...messages.client import ErrorCode
from ...messages.meta import MemberAddress
from .command import Keys, Rejected, Request, Value

ADDRESS_BYTES_MAX = 300
"""Of a name, or of a host and its port."""


class SetMember(NamedTuple):
    """A node belongs to the cluster, and is found there; it votes as soon as it has caught up."""

    node: int
    name: Value
    client: Value
    peer: Value

    def apply(self, keys: Keys) -> bool:
        """Remember it."""
        keys.set_member(self.node, _address(*self, votes=True))
        return True


class SetLearner(NamedTuple):
    """A node belongs to the cluster as a learner: it does not vote until a SetMember says so."""

    node: int
    name: Value
    client: Value
    peer: Value

    def apply(self, keys: Keys) -> bool:
        """Record the node as a learner."""
        keys.set_member(self.node, _address(*self, votes=False))
        return True


def _address(_: int, *found: Value, votes: bool) -> MemberAddress:
    if max(map(len, found)) > ADDRESS_BYTES_MAX:
        raise Rejected(ErrorCode.TOO_LARGE, ADDRESS_BYTES_MAX)
    name, client, peer = (part.decode(errors="replace") for part in found)
    return MemberAddress(name, client, peer, votes)


class RemoveMember(NamedTuple):
    """A node does not belong to the cluster any more."""

    node: int

    def apply(self, keys: Keys) -> bool:
        """Forget its address, and that it was a member."""
        keys.set_member(self.node, None)
        return True


class Lead(NamedTuple):
    """Another node shall lead."""

    node: int  # 0: the one that is fittest

    def apply(self, keys: Keys) -> bool:
        """The leader hands over, if that node can lead."""
        keys.wanted_leader = self.node
        return True


def set_member(
    node: int, name: str, client: str, peer: str, timeout: float | None = None
) -> Request[bool]:
    """Let a node belong to the cluster, and say where clients and other nodes find it."""
    found = (Value(part.encode()) for part in (name, client, peer))
    return Request(SetMember(node, *found), timeout)


def set_learner(
    node: int, name: str, client: str, peer: str, timeout: float | None = None
) -> Request[bool]:
    """Let a node belong to the cluster without a vote, until set_member gives it one."""
    found = (Value(part.encode()) for part in (name, client, peer))
    return Request(SetLearner(node, *found), timeout)


def remove_member(node: int, timeout: float | None = None) -> Request[bool]:
    """Let a node not belong to the cluster any more."""
    return Request(RemoveMember(node), timeout)


def lead(node: int = 0, timeout: float | None = None) -> Request[bool]:
    """Ask the leader to hand over to that node, or to the fittest one."""
    return Request(Lead(node), timeout)
