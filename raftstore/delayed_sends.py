"""A leader sends to a majority at once, and to its other followers with the next heartbeat.

A delayed follower takes many appends in one turn and one sync. That gives 8 % more puts a second
with 64 clients, and a lone client's put costs a fifth less CPU. `majority_first: false` switches it
off (docs/decisions/0009-a-majority-first.md).

The followers that get their messages at once are called prompt here. To Raft, the delayed ones are
behind a slower network. If a write or a read waits for a majority from one tick to the next, a
prompt follower may hang, and all delayed messages leave.
"""

from ..messages.peer import AppendEntries, Heartbeat, PeerMessage
from ..raft.state.progress import REPLICATE
from ..raft.state.quorum import majority
from ..raft.state.record import LEADER, Raft

NONE: frozenset[int] = frozenset()


class DelayedSends:
    """The delayed messages of one leader; the window of each follower bounds them."""

    def __init__(self) -> None:
        self._prompt = NONE  # a majority, together with the leader
        self._appends: dict[int, list[PeerMessage]] = {}  # by follower
        self._heartbeats: dict[int, Heartbeat] = {}  # by follower; the latest stands for all
        self._clock = 0  # at the last tick
        self._awaited: tuple[int | None, int | None] = (None, None)  # at the last tick
        self._last_index = 0  # at the last heartbeat: all followers were sent the log up to here

    def release(
        self, raft: Raft, messages: list[PeerMessage], *, has_ticked: bool
    ) -> list[PeerMessage]:
        """Take the new messages, and return those that leave now, delayed ones among them."""
        if raft.role is not LEADER and not self._appends and not self._heartbeats:
            return messages
        all_leave = has_ticked and self._on_tick(raft)
        if not has_ticked and not messages:
            return []
        others = [message for message in messages if not self._delay(message)]
        urgent = {message.target for message in others} if others else ()
        delayed = NONE if all_leave else self._delayed_followers(raft)
        leaving: list[PeerMessage] = []
        for peer in self._appends.keys() | self._heartbeats.keys():
            if peer in urgent or peer not in delayed:
                leaving += self._appends.pop(peer, ())
                # Without a read round it only tells the commit index, as the next append does.
                is_wanted = has_ticked or peer in urgent
                if peer in self._heartbeats and (is_wanted or self._heartbeats[peer].read_round):
                    leaving.append(self._heartbeats.pop(peer))
        return leaving + others

    def _on_tick(self, raft: Raft) -> bool:
        """Whether all messages leave: a heartbeat is due, or a majority is late to answer.

        After a pause the driver hands in several ticks at once; any of them may be the heartbeat.
        """
        is_heartbeat = raft.clock - self._clock > raft.heartbeat_elapsed
        awaited = _awaited(raft)
        pairs = zip(awaited, self._awaited, strict=True)
        self._clock, self._awaited = raft.clock, awaited
        sent_to_all = self._last_index if is_heartbeat else None
        self._prompt = _prompt_followers(raft, self._prompt, sent_to_all)
        if is_heartbeat:
            self._last_index = raft.log.last_index
        return is_heartbeat or any(now is not None and now == before for now, before in pairs)

    def _delay(self, message: PeerMessage) -> bool:
        """Store an append or a heartbeat; other messages are never delayed."""
        peer = message.target
        if type(message) is AppendEntries:
            if peer in self._heartbeats and not self._heartbeats[peer].read_round:
                del self._heartbeats[peer]  # the append tells the commit index too
            self._appends.setdefault(peer, []).append(message)
        elif type(message) is Heartbeat:
            before = self._heartbeats.get(peer)
            if before and before.term == message.term and not message.read_round:
                message = message._replace(read_round=before.read_round)
            self._heartbeats[peer] = message
        else:
            return False
        return True

    def _delayed_followers(self, raft: Raft) -> frozenset[int]:
        """The followers that no majority needs; none while a prompt one is being probed."""
        if not self._prompt or raft.role is not LEADER or raft.transferee:
            return NONE
        progress = raft.progress
        following = frozenset([peer for peer in progress if progress[peer].state is REPLICATE])
        return following - self._prompt if self._prompt <= following else NONE


def _awaited(raft: Raft) -> tuple[int | None, int | None]:
    """The commit index if entries wait for a majority, and the oldest read round that does."""
    is_committed = raft.commit_index == raft.log.last_index
    oldest = raft.read_rounds[0].read_round if raft.read_rounds else None
    return None if is_committed else raft.commit_index, oldest


def _prompt_followers(
    raft: Raft, before: frozenset[int], sent_to_all: int | None
) -> frozenset[int]:
    """As many followers as a majority needs; none during a membership change, so none is delayed.

    At a tick: those that acknowledged most. A delayed follower has more only if a prompt one did
    not answer for a tick. At a heartbeat: the leader's neighbours by id, if they have acknowledged
    all that was sent with the last heartbeat. On one machine they use other cores (decision 0010).
    """
    voters = raft.membership.voters
    is_enabled = raft.config.majority_first and not raft.membership.outgoing
    if raft.role is not LEADER or not is_enabled:
        return NONE
    leader, progress = raft.server_id, raft.progress

    def rank(peer: int) -> tuple[int, bool, int, int]:
        match_index, distance = progress[peer].match_index, abs(peer - leader)
        if sent_to_all is None:
            return -match_index, peer not in before, distance, peer
        return 0, match_index < sent_to_all, distance, peer

    candidates = [peer for peer in voters if peer != leader and _is_replicating(raft, peer)]
    needed = majority(voters) - (leader in voters)
    return frozenset(sorted(candidates, key=rank)[:needed]) if len(candidates) >= needed else NONE


def _is_replicating(raft: Raft, peer: int) -> bool:
    """Whether the follower's log is known to agree with the leader's."""
    progress = raft.progress.get(peer)
    return progress is not None and progress.state is REPLICATE
