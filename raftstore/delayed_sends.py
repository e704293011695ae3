"""Batches a leader's messages to the followers that a commit does not wait for."""

from ..messages.peer import AppendEntries, Heartbeat, PeerMessage
from ..raft.state.progress import REPLICATE
from ..raft.state.quorum import majority
from ..raft.state.record import LEADER, Raft

NO_FOLLOWERS: frozenset[int] = frozenset()


class DelayedSends:
    """Delays a leader's messages to the followers that it does not need for a quorum.

    Those followers get their messages with the next heartbeat, so they can write many appends with
    one disk sync. To Raft, they just appear to have a slower network. Raft's limit on appends in
    flight bounds the backlog. The other followers, called *prompt* here, get messages immediately.

    If a write or read has waited a whole tick for its quorum, all delayed messages are sent, in
    case a prompt follower is stuck.

    Delaying yields 8% more puts per second with 64 clients, and saves a fifth of the CPU time of a
    single put. `RaftConfig.majority_first` turns it on or off.
    """

    def __init__(self) -> None:
        self._prompt = NO_FOLLOWERS  # together with the leader, these followers form a quorum
        self._appends: dict[int, list[PeerMessage]] = {}  # follower -> its delayed appends
        self._heartbeats: dict[int, Heartbeat] = {}  # follower -> its latest delayed heartbeat
        self._clock = 0  # Raft's clock at the last tick
        self._awaited: tuple[int | None, int | None] = (None, None)  # _awaited() at the last tick

    def release(
        self, raft: Raft, messages: list[PeerMessage], *, has_ticked: bool
    ) -> list[PeerMessage]:
        """Return the Raft messages that the leader must send now, and buffer the others.

        Appends and heartbeats to followers that are not needed for a quorum are buffered, so that
        those followers can write many appends with one disk sync. The result includes buffered
        messages that are now due. `has_ticked` says whether Raft's clock has just advanced.
        """
        if raft.role is not LEADER and not self._appends and not self._heartbeats:
            return messages
        send_all = has_ticked and self._on_tick(raft)
        others: list[PeerMessage] = []
        may_wait = not has_ticked
        for message in messages:
            may_wait = may_wait and type(message) is Heartbeat and not message.read_round
            if not self._delay(message):
                others.append(message)
        if may_wait:
            return []
        urgent = {message.target for message in others} if others else ()
        delayed = NO_FOLLOWERS if send_all else self._delayed_followers(raft)
        outgoing: list[PeerMessage] = []
        for peer in self._appends.keys() | self._heartbeats.keys():
            if peer in urgent or peer not in delayed:
                outgoing += self._appends.pop(peer, ())
                # A heartbeat without a read round only carries the commit index. It can wait,
                # because the next append carries the commit index too.
                is_due = has_ticked or peer in urgent
                if peer in self._heartbeats and (is_due or self._heartbeats[peer].read_round):
                    outgoing.append(self._heartbeats.pop(peer))
        return outgoing + others

    def _on_tick(self, raft: Raft) -> bool:
        """Handle a tick, and return whether the leader must send all its buffered messages now.

        Messages to followers that are not needed for a quorum are buffered, to batch them. They
        must be sent if a heartbeat is due, or if a write or read has waited a whole tick for a
        quorum.
        """
        # After a process pause, one call covers several ticks. A heartbeat at any of them counts.
        is_heartbeat = raft.clock - self._clock > raft.heartbeat_elapsed
        awaited = _awaited(raft)
        pairs = zip(awaited, self._awaited, strict=True)
        self._clock, self._awaited = raft.clock, awaited
        self._prompt = _prompt_followers(raft, self._prompt)
        return is_heartbeat or any(now is not None and now == previous for now, previous in pairs)

    def _delay(self, message: PeerMessage) -> bool:
        """Buffer `message` and return True if it is an append or a heartbeat."""
        peer = message.target
        if type(message) is AppendEntries:
            if peer in self._heartbeats and not self._heartbeats[peer].read_round:
                del self._heartbeats[peer]  # the append carries the commit index too
            self._appends.setdefault(peer, []).append(message)
        elif type(message) is Heartbeat:
            previous = self._heartbeats.get(peer)
            if previous and previous.term == message.term and not message.read_round:
                message = message._replace(read_round=previous.read_round)
            self._heartbeats[peer] = message
        else:
            return False
        return True

    def _delayed_followers(self, raft: Raft) -> frozenset[int]:
        """Return the followers to which the leader may delay messages, in order to batch them.

        A follower qualifies only if the followers that get messages at once are enough for a
        quorum.
        """
        if not self._prompt or raft.role is not LEADER or raft.transferee:
            return NO_FOLLOWERS
        progress = raft.progress
        replicating = frozenset([peer for peer in progress if progress[peer].state is REPLICATE])
        return replicating - self._prompt if self._prompt <= replicating else NO_FOLLOWERS


def _awaited(raft: Raft) -> tuple[int | None, int | None]:
    """Return the values that advance when a quorum responds, to detect a stalled quorum.

    They are the commit index, or None if all entries are committed, and the number of the oldest
    unconfirmed ReadIndex heartbeat round, or None if no read is waiting. If either number is the
    same in two calls, the quorum made no progress on it in between.
    """
    is_committed = raft.commit_index == raft.log.last_index
    oldest = raft.read_rounds[0].read_round if raft.read_rounds else None
    return None if is_committed else raft.commit_index, oldest


def _prompt_followers(raft: Raft, previous: frozenset[int]) -> frozenset[int]:
    """Choose the followers that the leader sends to at once: just enough for a quorum.

    Messages to the other followers can be delayed and batched. An empty set means that no messages
    may be delayed, for example during joint consensus.
    The longest acknowledged logs are preferred, and then the `previous` choice.
    """
    voters = raft.membership.voters
    is_enabled = raft.config.majority_first and not raft.membership.outgoing
    if raft.role is not LEADER or not is_enabled:
        return NO_FOLLOWERS
    leader, progress = raft.server_id, raft.progress

    def rank(peer: int) -> tuple[int, bool, int]:
        return -progress[peer].match_index, peer not in previous, peer

    candidates = [peer for peer in voters if peer != leader and _is_replicating(raft, peer)]
    needed = majority(voters) - (leader in voters)
    if len(candidates) < needed:
        return NO_FOLLOWERS
    return frozenset(sorted(candidates, key=rank)[:needed])


def _is_replicating(raft: Raft, peer: int) -> bool:
    progress = raft.progress.get(peer)
    return progress is not None and progress.state is REPLICATE
