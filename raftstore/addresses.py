"""Nodes that were added or moved announce their addresses, which other nodes may have missed.

Addresses are a part of the replicated state. A follower that was away when its leader was added
could never answer that leader, and so would never get the entry with the leader's address.
"""

from ..messages.codec import MEMBERS_MAX
from ..messages.hello import node_of
from ..messages.local import DesiredMembers
from ..messages.meta import ENDPOINT
from ..messages.peer import PeerAddress
from ..raft.membership import membership_at
from ..raft.state.record import Raft

ANNOUNCE_TICKS = 50
"""How often such a node tells its address."""

BELIEVED_TICKS = 4 * ANNOUNCE_TICKS
"""An address is forgotten after this long without an announcement: a wrong one does not last."""


class Addresses:
    """What one node tells of its own address, and what it knows of the others'."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._replicated: dict[int, str] = {}
        self._removed: set[int] = set()
        self._announced: dict[int, tuple[str, int]] = {}  # by node: the endpoint, and until when

    def on_wanted(self, wanted: DesiredMembers) -> None:
        """The replicated state has these addresses."""
        self._replicated.update(wanted.endpoints)
        self._removed = set(wanted.removed)
        self._announced.clear()

    def on_announcement(self, message: PeerAddress) -> None:
        """Believe only a sender that is ahead of this node: a late message must not undo a move."""
        node, endpoint = node_of(message.source), message.endpoint.decode(errors="replace")
        is_news = message.applied_index > self._raft.commit_index
        has_room = node in self._announced or len(self._announced) < MEMBERS_MAX
        if is_news and has_room and ENDPOINT.fullmatch(endpoint):
            self._announced[node] = endpoint, self._raft.clock + BELIEVED_TICKS

    def announcements(self) -> list[PeerAddress]:
        """What to tell the other members; nothing if only the configurations have this node."""
        raft = self._raft
        own = self._replicated.get(node_of(raft.server_id), "").encode()
        others = sorted(raft.membership.servers() - {raft.server_id}) if own else []
        return [
            PeerAddress(raft.group, raft.server_id, to, raft.last_applied, own) for to in others
        ]

    def endpoints(self) -> dict[int, str]:
        """Where to connect now, by node; a removed node is needed until Raft has removed it too."""
        raft = self._raft
        servers = raft.membership.servers() | membership_at(raft, raft.commit_index).servers()
        gone = self._removed - set(map(node_of, servers))
        self._announced = {node: it for node, it in self._announced.items() if raft.clock < it[1]}
        found = {node: at for node, at in self._replicated.items() if at and node not in gone}
        return found | {node: at for node, (at, _) in self._announced.items()}
