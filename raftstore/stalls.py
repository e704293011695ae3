"""Notices writes that do not commit, and voters that do not receive them, whatever the cause.

Each leader remembers its last index of ten seconds ago. Its group is *stalled* if that entry is not
committed. Otherwise, a voter that lacks the entry is *late*. Neither affects Raft.
"""

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ..messages.client import CounterList
from ..messages.health import STALL_S
from ..messages.hello import node_of
from ..raft.state.record import LEADER
from .peer import Peer

SAMPLE_MS = 1_000


class _History(NamedTuple):
    """A leader's last index at each of the latest samples in its term, the oldest first."""

    term: int
    last_indexes: deque[int]

    @property
    def overdue_index(self) -> int:
        """The last index of `STALL_S` ago, or 0 if the server has not led for that long."""
        return self.last_indexes[0] if len(self.last_indexes) > STALL_S else 0


class StallDetector:
    """Watches the Raft groups that a store leads.

    Args:
        peers: The store's replicas, by region.
    """

    def __init__(self, peers: Mapping[int, Peer]) -> None:
        self._peers = peers
        self._histories: dict[int, _History] = {}  # by region
        self._sample_at_ms = 0

    def on_time(self, now_ms: int) -> None:
        """Sample the leaders' last indexes, if a second has passed.

        A pause of the process yields one sample however long it was, so it does not look like a
        stall.
        """
        if now_ms < self._sample_at_ms:
            return
        self._sample_at_ms = now_ms + SAMPLE_MS
        self._histories = {
            region: self._history_of(peer)
            for region, peer in self._peers.items()
            if peer.raft.role is LEADER
        }
        for region, history in self._histories.items():
            history.last_indexes.append(self._peers[region].raft.log.last_index)

    def counters(self, refusing_regions: Sequence[int]) -> CounterList:
        """Count the stalled groups, and for each voter the groups in which it lacks the entry.

        `refusing_regions` are stalled too, because the KVServer refuses all of their users.
        """
        stalled = 0
        stalled_by = Counter[int]()
        late = Counter[int]()
        for peer in self._peers.values():
            raft = peer.raft
            if raft.role is not LEADER:
                continue
            index = self._history_of(peer).overdue_index
            voters = {*raft.membership.voters, *raft.membership.outgoing}
            lacking = {each for each in voters if raft.progress[each].match_index < index}
            if raft.commit_index < index:
                stalled += 1
                stalled_by.update(set(map(node_of, lacking)))
            elif peer.region in refusing_regions:
                stalled += 1
            else:
                late.update(set(map(node_of, lacking - {raft.server_id})))
        return (
            ("stalled_regions", stalled),
            *((f"stalled_by_{node}", count) for node, count in stalled_by.items()),
            *((f"late_regions_{node}", count) for node, count in late.items()),
        )

    def _history_of(self, leader: Peer) -> _History:
        term = leader.raft.current_term
        history = self._histories.get(leader.region)
        if history is not None and history.term == term:
            return history
        return _History(term, deque(maxlen=STALL_S + 1))
