"""Messages between Raft servers and the records they persist, named as in Figures 2 and 13.

Differences from the paper:

- Every Raft message starts with `group`, `source`, `target` and `term`. The group lets several
  Raft groups share a connection. `source` replaces leaderId and candidateId, and is also needed
  in replies, which are independent messages rather than RPC results.
- An Entry does not carry its index, which follows from `prev_log_index` and its position.
- Heartbeat is a separate message rather than an empty AppendEntries, so a slow or lost append
  never delays it. Its `read_round` confirms leadership for reads (thesis §6.4).
- AppendEntriesReply identifies what it acknowledges (`match_index`) or rejects (`prev_log_index`),
  because appends are pipelined. A rejection includes a hint that lets the leader skip whole terms.
- PreVote carries the sender's current term, not the term it would campaign in (thesis §9.6).
- RequestVote has a `leadership_transfer` flag, which makes servers vote even though they have an
  active leader (thesis §3.10).
- InstallSnapshot includes the membership as of its last index. Its data is opaque to Raft.
- An empty AppendEntries can be a probe, which finds out whether snapshot chunks were lost.

The messages defined after TimeoutNow are not part of Raft; they only share its connections.
"""

from typing import NamedTuple

NOBODY = 0
"""A reserved server ID that means "no vote" or "no known leader"."""

SYSTEM_REGION = 0
"""The ID of the system region, which every node replicates. It holds the cluster's metadata."""

COMMAND, NOOP, MEMBERSHIP = 0, 1, 2
"""Entry kinds: a client command, a new leader's no-op, a membership. Never renumber them."""

SNAPSHOT_PROBE_MIN = 10**15
"""No log reaches this index. A `prev_log_index` of at least this value marks a snapshot probe."""


class Entry(NamedTuple):
    """A log entry: the term in which the leader created it, its kind and its payload."""

    term: int
    kind: int
    payload: bytes


class Membership(NamedTuple):
    """The servers of a Raft group, as sorted tuples of IDs.

    Attributes:
        voters: Servers that vote and count toward commits.
        outgoing: The previous voters during joint consensus, and otherwise empty. Decisions then
            need a majority of both sets (thesis §4.3).
        learners: Servers that receive the log but do not count toward a quorum.
        learners_next: Outgoing voters that become learners when joint consensus ends.
        removed: IDs of former members, which can never be reused.
    """

    voters: tuple[int, ...] = ()
    outgoing: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    removed: tuple[int, ...] = ()

    def is_only(self, server: int) -> bool:
        """Return whether `server` is the only voter, and there are no learners."""
        return self.voters == (server,) and not (self.outgoing or self.learners)

    def servers(self) -> set[int]:
        """Return the IDs of all current voters and learners."""
        return {*self.voters, *self.outgoing, *self.learners, *self.learners_next}


class Snapshot(NamedTuple):
    """Snapshot metadata: the last log entry it includes, and the membership at that entry."""

    last_included_index: int
    last_included_term: int
    membership: Membership


class HardState(NamedTuple):
    """State that is persisted with the log.

    The term and vote must be durable before any message reveals them. The commit index may lag; it
    tells a restarted server which entries it can apply immediately.
    """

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
    """Grants or denies a vote (§5.2, §5.4)."""

    group: int
    source: int
    target: int
    term: int
    vote_granted: bool


class PreVote(NamedTuple):
    """Asks whether the target would vote for the sender in the next term (thesis §9.6)."""

    group: int
    source: int
    target: int
    term: int
    last_log_index: int
    last_log_term: int


class PreVoteReply(NamedTuple):
    """Says whether the sender would grant its vote. It is not binding."""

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
    """Acknowledges or rejects an AppendEntries.

    Attributes:
        match_index: On success, the last index that the follower has durably stored and that
            matches the leader's log. On rejection, the highest index that could still match.
        prev_log_index: On rejection, the `prev_log_index` of the rejected AppendEntries.
        hint_term: On rejection, the term of the follower's entry at `match_index`.
    """

    group: int
    source: int
    target: int
    term: int
    success: bool
    match_index: int
    prev_log_index: int
    hint_term: int


class Heartbeat(NamedTuple):
    """A leader's message that keeps followers from starting elections, with its commit index.

    The follower echoes `read_round` in its reply, which confirms the leadership for linearizable
    reads. It does not reply if `read_round` is 0.
    """

    group: int
    source: int
    target: int
    term: int
    leader_commit: int
    read_round: int


class HeartbeatReply(NamedTuple):
    """A follower's reply to a Heartbeat, confirming that it still recognizes the leader's term."""

    group: int
    source: int
    target: int
    term: int
    read_round: int


class ReadIndex(NamedTuple):
    """Sent by a follower to ask the leader for a read index (thesis §6.4)."""

    group: int
    source: int
    target: int
    term: int
    read_id: int


class ReadIndexReply(NamedTuple):
    """Tells a follower that it may serve request `read_id` once it has applied `read_index`."""

    group: int
    source: int
    target: int
    term: int
    read_id: int
    read_index: int


class InstallSnapshot(NamedTuple):
    """One chunk of a snapshot, sent to a follower that lags behind the leader's log (Figure 13)."""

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
    """Acknowledges all bytes of a snapshot before `next_offset`."""

    group: int
    source: int
    target: int
    term: int
    last_included_index: int
    next_offset: int


class TransferLeader(NamedTuple):
    """Sent by a follower to forward a leadership transfer request (thesis §3.10)."""

    group: int
    source: int
    target: int
    term: int
    transferee: int


class TimeoutNow(NamedTuple):
    """Sent by the leader to make the target start an election immediately (thesis §3.10)."""

    group: int
    source: int
    target: int
    term: int


class StateHashRequest(NamedTuple):
    """Asks a peer for its state machine's hash at `log_index`, to detect divergence."""

    group: int
    source: int
    target: int
    log_index: int


class StateHashReply(NamedTuple):
    """The reply to a StateHashRequest. A node that no longer has the hash does not reply."""

    group: int
    source: int
    target: int
    log_index: int
    state_hash: int


class StateRequest(NamedTuple):
    """Asks a replica for a chunk of a snapshot, to replace the sender's damaged state.

    The first request (offset 0) accepts any snapshot at or after `log_index`. Later requests name
    the index of the snapshot that is being transferred. A replica that has no such snapshot does
    not reply.
    """

    group: int
    source: int
    target: int
    log_index: int
    offset: int


class StateChunk(NamedTuple):
    """A snapshot chunk in reply to a StateRequest. Its sender need not be the leader."""

    group: int
    source: int
    target: int
    last_included_index: int
    last_included_term: int
    membership: Membership
    offset: int
    data: bytes
    done: bool


class SupportedLevel(NamedTuple):
    """Tells the leader the highest feature level (log format version) that the sender supports."""

    group: int
    source: int
    target: int
    level: int


class ZoneReport(NamedTuple):
    """Tells the system region's leader the zone that the sender was started with."""

    group: int
    source: int
    target: int
    zone: bytes


class FullDisk(NamedTuple):
    """Tells a region's leader that the sender's disk is full."""

    group: int
    source: int
    target: int


class LimitWrites(NamedTuple):
    """Asks a region's leader to slow its writers for a while (see kv/region/throttle.py)."""

    group: int
    source: int
    target: int
    cost_per_s: int


class StoreReport(NamedTuple):
    """Reports a node's free disk space and the status of its region replicas.

    It is sent to the leader of the system region, which places the replicas.
    """

    group: int
    source: int
    target: int
    status: bytes  # an encoded StoreStatus


class RegionNotices(NamedTuple):
    """Carries notices about transactions from the sender's regions to the receiver's."""

    group: int
    source: int
    target: int
    notices: bytes  # see messages/notices.py


class StoreHeartbeat(NamedTuple):
    """Tells another node that the sender is up.

    It also serves as the Raft heartbeat of the idle regions that the sender leads, so that they
    need not send one each.
    """

    group: int
    source: int
    target: int
    idle_regions: bytes  # each region's ID, term and commit index, as 64-bit integers


class Ping(NamedTuple):
    """Measures the round trip to another node, and tells it the sender's speed and condition.

    All times are in ticks. A reply repeats the `sent_at` of the request.
    """

    group: int
    source: int
    target: int
    is_reply: bool
    sent_at: int
    write_ticks: int  # how long a log write takes
    pause_ticks: int  # how late the node wakes up
    with_space: tuple[int, ...] = ()  # the nodes that it reaches whose disks are not full
    reaches_system: bool = True  # the system region's leader answers its pings
    writers: tuple[int, ...] = ()  # the nodes that it reaches whose disks work, including itself


class StoreRemoved(NamedTuple):
    """Tells a node that it has been removed from the cluster, in reply to its `StoreHeartbeat`."""

    group: int
    source: int
    target: int


class PeerAddress(NamedTuple):
    """Tells another node the sender's network address.

    `applied_index` is the sender's applied index. The receiver ignores the message if its own
    commit index is at least that high, because its log may already contain a newer address.
    """

    group: int
    source: int
    target: int
    applied_index: int
    endpoint: bytes


class CommitNotice(NamedTuple):
    """The sender's last committed entry and its membership there; see raftstore/outdated.py."""

    group: int
    source: int
    target: int
    commit_index: int
    commit_term: int
    membership: Membership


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
"""Any Raft message."""

ServerMessage = (
    StateHashRequest
    | StateHashReply
    | SupportedLevel
    | ZoneReport
    | FullDisk
    | LimitWrites
    | StateRequest
    | StateChunk
    | StoreReport
    | RegionNotices
    | StoreRemoved
)
"""Any message that another node sends to a KVServer."""

StoreMessage = PeerAddress | StoreHeartbeat | Ping | CommitNotice
"""Any message that is for a node as a whole, and is handled by its Raft actor."""

PeerMessage = Message | ServerMessage | StoreMessage
"""Any message between the members of a running cluster."""
