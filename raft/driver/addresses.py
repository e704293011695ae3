"""A node that was added or moved tells the others where it is, as they may have missed it.

Addresses are a part of the replicated state. A follower that was away when its leader was added
could never answer that leader, and so would never get the entry with the leader's address.
"""

from kvorum.messages.codec import MEMBERS_MAX
from kvorum.messages.hello import node_of
from kvorum.messages.local import Wanted
from kvorum.messages.meta import ENDPOINT
from kvorum.messages.peer import ListensAt
from kvorum.raft.state.record import Raft


class Addresses:
    """What one node tells of its own address, and what it believes of the others'."""

    def __init__(self, raft: Raft) -> None:
        self.endpoints: dict[int, str] = {}  # of the nodes that were added or moved
        self._raft = raft
        self._own = ""  # empty while only the configurations tell it

    def on_wanted(self, wanted: Wanted) -> None:
        """The replicated state has these addresses."""
        self.endpoints = dict(wanted.endpoints)
        self._own = self.endpoints.get(node_of(self._raft.server_id), "")

    def announcements(self) -> list[ListensAt]:
        """What to tell the other members, again and again."""
        raft = self._raft
        others = sorted(raft.membership.servers() - {raft.server_id}) if self._own else []
        told = raft.last_applied, self._own.encode()
        return [ListensAt(raft.group, raft.server_id, other, *told) for other in others]

    def on_announcement(self, message: ListensAt) -> None:
        """Believe only a sender that is ahead of this node: a late message must not undo a move."""
        node, endpoint = node_of(message.source), message.endpoint.decode(errors="replace")
        is_news = message.applied_index > self._raft.commit_index
        has_room = node in self.endpoints or len(self.endpoints) < MEMBERS_MAX
        if is_news and has_room and ENDPOINT.fullmatch(endpoint):
            self.endpoints[node] = endpoint
