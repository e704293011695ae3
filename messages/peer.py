"""The messages between Raft servers, and what they store, with the names of Figures 2 and 13.

Departures from the paper, each with its reason:
- Every Raft message starts with group, source, target, term. A node runs one group, but the format
  allows several on one connection. A reply is a message of its own, so it must name its sender.
  source stands for leaderId and candidateId.
- An Entry does not carry its index, which is prev_log_index + 1 + its position in the message.
- Heartbeat is not an empty AppendEntries, so that a lost or slow append never delays it; its
  read_round confirms leadership for reads (thesis §6.4).
- AppendEntriesReply says what it acknowledges (match_index) or refuses (prev_log_index), because
  many are in flight; on refusal match_index and hint_term let the leader skip whole terms.
- PreVote asks without raising any term (thesis §9.6). Its term is the sender's own; the campaign
  would be for the next one.
- RequestVote says whether the leader itself asked for this election (thesis §3.10): then servers
  vote even if they have just heard from the leader.
- InstallSnapshot names the membership at its last index, and offsets count opaque bytes.
- The messages after TimeoutNow are not part of Raft; they only share its connections.
"""

from typing import NamedTuple

NOBODY = 0
"""No server has this id. It means: no vote given, or no leader known."""

SYSTEM_REGION = 0
"""The ID of the Raft group that every node replicates. It holds the cluster's metadata."""

COMMAND, NOOP, MEMBERSHIP = 0, 1, 2
"""Kinds of entries: a client's command, a leader's first entry, a membership. Never renumber."""


class Entry(NamedTuple):
    """One log entry: the term in which the leader received it, its kind, and opaque bytes."""

    term: int
    kind: int
    payload: bytes


class Membership(NamedTuple):
    """The servers of a group; while outgoing is not empty, both majorities count (thesis §4.3)."""

    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    removed: tuple[int, ...] = ()

    def servers(self) -> set[int]:
        """All servers that the leader replicates to, and the leader itself if it is a member."""
        return {*self.voters, *self.outgoing, *self.learners, *self.learners_next}


class Snapshot(NamedTuple):
    """The last log entry that a state includes, and the membership at that point."""

    last_included_index: int
    last_included_term: int
    membership: Membership


class HardState(NamedTuple):
    """What must be on disk before a message reveals it; commit_index is there for a restart."""

    current_term: int
    voted_for: int
    commit_index: int


class RequestVote(NamedTuple):
    """Invoked by candidates to gather votes (§5.2)."""

    group: int
    source: int
    target: int
    term: int
    last_log_index: int
    last_log_term: int
    leadership_transfer: bool


class RequestVoteReply(NamedTuple):
    """A vote, given or refused (§5.2, §5.4)."""

    group: int
    source: int
    target: int
    term: int
    vote_granted: bool


class PreVote(NamedTuple):
    """Asks whether a campaign for the next term could win (thesis §9.6)."""

    group: int
    source: int
    target: int
    term: int
    last_log_index: int
    last_log_term: int


class PreVoteReply(NamedTuple):
    """Whether the sender would give its vote; this is not a promise."""

    group: int
    source: int
    target: int
    term: int
    vote_granted: bool


class AppendEntries(NamedTuple):
    """Invoked by the leader to replicate log entries (§5.3)."""

    group: int
    source: int
    target: int
    term: int
    prev_log_index: int
    prev_log_term: int
    leader_commit: int
    entries: tuple[Entry, ...]


class AppendEntriesReply(NamedTuple):
    """Success: all up to match_index is durable. Else: no entry after match_index can match."""

    group: int
    source: int
    target: int
    term: int
    success: bool
    match_index: int
    prev_log_index: int
    hint_term: int


class Heartbeat(NamedTuple):
    """Keeps leadership and tells the commit index; read_round 0 asks for no answer."""

    group: int
    source: int
    target: int
    term: int
    leader_commit: int
    read_round: int


class HeartbeatReply(NamedTuple):
    """The sender knew of no later term when it received this round's heartbeat."""

    group: int
    source: int
    target: int
    term: int
    read_round: int


class ReadIndex(NamedTuple):
    """A follower asks the leader which index its waiting reads must see (thesis §6.4)."""

    group: int
    source: int
    target: int
    term: int
    read_id: int


class ReadIndexReply(NamedTuple):
    """The reads of read_id may be answered from a state applied up to read_index."""

    group: int
    source: int
    target: int
    term: int
    read_id: int
    read_index: int


class InstallSnapshot(NamedTuple):
    """One chunk of the leader's state for a follower that is behind the log (Figure 13)."""

    group: int
    source: int
    target: int
    term: int
    last_included_index: int
    last_included_term: int
    membership: Membership
    offset: int
    data: bytes
    done: bool


class InstallSnapshotReply(NamedTuple):
    """All bytes of that snapshot before next_offset have arrived."""

    group: int
    source: int
    target: int
    term: int
    last_included_index: int
    next_offset: int


class TransferLeader(NamedTuple):
    """A follower forwards a user's request to make transferee the leader (thesis §3.10)."""

    group: int
    source: int
    target: int
    term: int
    transferee: int


class TimeoutNow(NamedTuple):
    """The leader asks the target to campaign at once (thesis §3.10)."""

    group: int
    source: int
    target: int
    term: int


class StateHashRequest(NamedTuple):
    """What is the hash of your state after this entry? State machines compare theirs (S6)."""

    group: int
    source: int
    target: int
    log_index: int


class StateHashReply(NamedTuple):
    """The answer to StateHashRequest; a node that no longer knows that hash does not answer."""

    group: int
    source: int
    target: int
    log_index: int
    state_hash: int


class SupportedLevel(NamedTuple):
    """A node tells the leader which feature level its program knows.

    Programs before this message do not know it, so it travels in a frame of its own.
    """

    group: int
    source: int
    target: int
    level: int


class PeerAddress(NamedTuple):
    """The sender's address for other nodes, from its state; it travels in a frame of its own."""

    group: int
    source: int
    target: int
    applied_index: int
    endpoint: bytes


Message = (
    RequestVote
    | RequestVoteReply
    | PreVote
    | PreVoteReply
    | AppendEntries
    | AppendEntriesReply
    | Heartbeat
    | HeartbeatReply
    | ReadIndex
    | ReadIndexReply
    | InstallSnapshot
    | InstallSnapshotReply
    | TransferLeader
    | TimeoutNow
)
"""What Raft says."""

ServerMessage = StateHashRequest | StateHashReply | SupportedLevel
"""What KVServers say to each other."""

PeerMessage = Message | ServerMessage | PeerAddress
"""All that nodes which take part send each other."""
