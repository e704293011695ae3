"""The state of one server: Figure 2 and what an implementation adds, and the values of `Ready`.

Raft is a plain record. The other files of this package are functions over it: election.py holds
RequestVote, replication.py AppendEntries, snapshot.py InstallSnapshot.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, Protocol

from ...messages.codec import FRAME_BYTES_MAX
from ...messages.peer import (
    NOBODY,
    Entry,
    HardState,
    InstallSnapshot,
    Membership,
    Message,
    Snapshot,
)
from .log import Log
from .progress import Progress


class RandomSource(Protocol):
    """What Raft needs of random.Random; the caller passes it, so a seed decides every run."""

    def randrange(self, start: int, stop: int, /) -> int:
        """A number from start on, below stop."""

    def getrandbits(self, k: int, /) -> int:
        """A number of k random bits."""


class Role(Enum):
    """The roles of Figure 4, and the pre-candidate of pre-vote (thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


LEADER, CANDIDATE = Role.LEADER, Role.CANDIDATE
"""Aliases for speed: looking a member up in its enum takes 60 ns."""


class Refusal(Enum):
    """Why a request was refused; it changed nothing, so the caller may try again."""

    NOT_LEADER = "not the leader"
    OVERLOADED = "too many pending requests"
    TOO_LARGE = "payload exceeds the maximum entry size"
    TRANSFERRING = "leadership transfer in progress"
    NOT_READY = "no entry committed in this term yet"
    CHANGE_PENDING = "another membership change is not committed yet"
    NO_CHANGE = "the change has no effect"
    INVALID_ID = "server ID must be a positive integer"
    REMOVED_ID = "the ID of a removed server cannot be reused"
    UNKNOWN_SERVER = "server is not a member"
    NOT_CAUGHT_UP = "the learner has not caught up yet"
    NO_VOTERS = "at least one voter must remain"
    TOO_MANY = "too many members or removed IDs"
    NOT_A_VOTER = "the transferee must be a voter other than the leader"
    LEASE_READS = "cannot forget the leader while lease reads are enabled"


class RaftConfig(NamedTuple):
    """All settings of one server; a tick is the driver's unit of time (10 ms in a real node)."""

    election_ticks_min: int = 15
    election_ticks_max: int = 30
    heartbeat_ticks: int = 5
    majority_first: bool = True  # the driver delays what no majority needs (delayed_sends.py)
    append_bytes_max: int = 1_048_576  # of entries in one AppendEntries
    inflight_messages_max: int = 64  # per follower; at the bound the leader waits for answers
    inflight_bytes_max: int = 8_388_608
    unapplied_bytes_max: int = 67_108_864  # at the bound the leader refuses proposals: Overloaded
    apply_bytes_max: int = 4_194_304  # handed out and not yet applied; at the bound: wait
    reads_max: int = 65_536  # reads waiting for an index; at the bound new ones are refused
    snapshot_window_bytes: int = 4_194_304  # chunks in flight to one follower
    snapshot_retry_ticks: int = 20  # without an answer for so long, chunks are sent again
    log_trailing_entries: int = 10_000  # kept before the saved state for followers a little late
    log_trailing_bytes: int = 33_554_432  # and no more than this of them
    log_behind_bytes_max: int = 134_217_728  # kept for a slow follower; beyond, it gets a snapshot
    promote_lag_entries_max: int = 1_000  # a learner that lacks no more entries has caught up
    transfer_ticks_max: int = 30  # then a leadership transfer is given up, and proposals flow again
    disk_stall_ticks_max: int = 100  # a leader whose write takes longer transfers leadership
    pre_vote: bool = True
    check_quorum: bool = True
    lease_reads: bool = False
    lease_drift_percent: int = 10  # how much faster a follower's clock may run than the leader's

    def check(self) -> None:
        """Assert that the numbers fit together; for users, the launcher explains what is wrong."""
        assert 0 < self.heartbeat_ticks < self.election_ticks_min < self.election_ticks_max
        assert 0 < self.append_bytes_max <= FRAME_BYTES_MAX // 2, "no peer takes a longer frame"
        assert min(self.inflight_messages_max, self.inflight_bytes_max) > 0, "nothing would leave"
        assert min(self.unapplied_bytes_max, self.apply_bytes_max) > 0, "nothing would be applied"
        assert min(self.snapshot_window_bytes, self.snapshot_retry_ticks) > 0
        assert min(self.transfer_ticks_max, self.disk_stall_ticks_max) > 0
        assert self.check_quorum or not self.lease_reads, "a lease needs voters that refuse votes"
        assert 0 <= self.lease_drift_percent < 100

    def lease_ticks(self) -> int:
        """How long after it sent a heartbeat a leader knows that no other server can be elected.

        Two ticks less than the voters wait, since each clock may be about to tick.
        """
        return (self.election_ticks_min - 2) * (100 - self.lease_drift_percent) // 100


class PersistentState(NamedTuple):
    """What a server finds on its disk when it starts."""

    hard_state: HardState
    base: Snapshot  # the entries follow it; in a new cluster: index 0 and the first voters
    entries: tuple[Entry, ...]
    last_applied: int


class RoleChangeCause(Enum):
    """Why a server's role changed, or it lost its leader: a sentence for its log."""

    ELECTION_TIMEOUT = "no contact with a leader for {ms} ms"
    ELECTED = "won the election"
    ELECTION_LOST = "lost the election"
    TIMEOUT_NOW = "leadership transfer from node {node}"
    TRANSFERRED = "transferred leadership to node {node}"
    HIGHER_TERM = "node {node} has a higher term"
    QUORUM_LOST = "no response from a quorum for {ms} ms"
    DISK_STALLED = "disk write stalled for {ms} ms"
    REMOVED = "removed from the cluster"


class RoleChangeReason(NamedTuple):
    """A cause, for how many ticks it lasted, and the other server that had a part in it."""

    cause: RoleChangeCause
    ticks: int = 0
    server: int = NOBODY


class SoftState(NamedTuple):
    """What a node shows its users; it need not be durable."""

    role: Role
    leader_id: int
    current_term: int
    reason: RoleChangeReason | None = None  # None if this server only followed another one


class Write(NamedTuple):
    """Make all of it durable, then send the messages, then report persisted().

    A snapshot first replaces the state, in a transaction of its own. After a crash between the two
    the state is ahead of the log, and the log restarts from it. The rest is one transaction: start
    the log after the snapshot, replace the log from first_index on by the entries, set base (the
    entries up to it may be deleted), and set hard_state.
    """

    number: int
    hard_state: HardState
    snapshot: Snapshot | None
    base: Snapshot | None
    first_index: int
    entries: tuple[Entry, ...]
    messages: tuple[Message, ...]

    @property
    def last_index(self) -> int:
        """The index of the last entry to write."""
        return self.first_index + len(self.entries) - 1


class CommittedEntries(NamedTuple):
    """Apply these entries in order, then report applied(); the first one is at first_index."""

    first_index: int
    entries: tuple[Entry, ...]

    @property
    def last_index(self) -> int:
        """The index to report when all entries are applied."""
        return self.first_index + len(self.entries) - 1


class ReadState(NamedTuple):
    """Answer the read once read_index is applied; None: leadership moved, so ask again."""

    context: int
    read_index: int | None


class ProposedAt(NamedTuple):
    """Where the proposals are in the log; a later leader may still overwrite them."""

    term: int
    first_index: int
    last_index: int


class Ready(NamedTuple):
    """The driver's duties, in field order; none depends on a later one."""

    soft_state: SoftState | None  # show it to users
    messages: tuple[Message, ...]  # send at once, even while a write is in flight
    write: Write | None  # make durable; the next one comes only after persisted()
    chunks_received: tuple[
        InstallSnapshot, ...
    ]  # stage each chunk, verify the last: snapshot_staged()
    chunks_to_send: tuple[
        InstallSnapshot, ...
    ]  # fill in data and done, send, report snapshot_sent()
    committed: CommittedEntries | None  # apply
    reads: tuple[ReadState, ...]  # answer as soon as their index is applied


@dataclass(slots=True)
class IncomingSnapshot:
    """A snapshot that arrives in chunks. A new term keeps it: the same leader may win again."""

    source: int
    snapshot: Snapshot
    next_offset: int = 0  # the driver got all bytes before this offset
    staged_offset: int = 0  # the driver staged, and we acknowledged, all bytes before this offset
    complete: bool = False  # the driver got the last chunk
    verified: bool = False  # the next write installs it


class ReadRound(NamedTuple):
    """One round of heartbeats, and the reads that it confirms."""

    read_round: int
    read_index: int
    reads: tuple[tuple[int, int], ...]  # (server that asked, its id for the read)


class ForwardedReads(NamedTuple):
    """Reads of a follower that wait for one ReadIndexReply of the leader."""

    contexts: tuple[int, ...]
    sent_at: int


@dataclass(slots=True, eq=False)
class Raft:
    """One server of one group. Only the functions of this package change it."""

    group: int
    server_id: int
    config: RaftConfig
    random: RandomSource
    # Figure 2, persistent
    current_term: int
    voted_for: int
    log: Log
    # Figure 2, volatile; truncated <= saved <= last_applied <= handed <= commit_index <= last
    commit_index: int
    last_applied: int
    applying_index: int  # the driver got the committed entries up to here, to apply them
    saved_index: int  # the state machine is durable up to here
    # membership.py
    memberships: list[tuple[int, Membership]]  # (index, membership); the last one is in force
    # roles.py
    role: Role = Role.FOLLOWER
    leader_id: int = NOBODY
    votes: dict[int, bool] = field(default_factory=dict)
    progress: dict[int, Progress] = field(default_factory=dict)
    # time, in ticks
    clock: int = 0
    election_elapsed: int = 0
    election_timeout: int = 0
    heartbeat_elapsed: int = 0
    no_vote_before: int = 0  # with lease reads: a leader may hold a lease until this tick
    # transfer.py
    transferee: int = NOBODY
    transfer_elapsed: int = 0
    # reads.py, on the leader
    round_number: int = 0  # of the last round of heartbeats; never used twice in a term
    reads_waiting: list[tuple[int, int]] = field(default_factory=list)  # for the next round
    read_rounds: deque[ReadRound] = field(default_factory=deque)  # in flight
    reads_in_rounds: int = 0
    rounds_sent: deque[tuple[int, int]] = field(default_factory=deque)  # (round, tick), for leases
    lease_until: int = 0
    lease_disabled: bool = False  # a transfer was tried: no lease in this term
    # reads.py, on a follower
    read_number: int = 0  # of the last ReadIndex; starts at random, so a restart reuses none
    reads_to_forward: list[int] = field(default_factory=list)  # with the next ReadIndex
    forwarded: dict[int, ForwardedReads] = field(default_factory=dict)  # by read_number
    reads_forwarded: int = 0
    # snapshot.py
    receiving: IncomingSnapshot | None = None
    # ready.py: what is durable, the write in flight, and the driver's next duties
    durable_term: int = 0
    durable_vote: int = NOBODY
    durable_base: int = 0
    writing: Write | None = None
    writing_last: int = 0  # the last entry of that write that was not truncated since
    write_number: int = 0
    write_elapsed: int = 0
    outbox: list[Message] = field(default_factory=list)
    after_write: dict[tuple[type, int], Message] = field(default_factory=dict)  # by kind and target
    chunks_received: list[InstallSnapshot] = field(default_factory=list)
    read_states: list[ReadState] = field(default_factory=list)
    soft_state_reported: tuple[Role, int, int] | None = None
    role_change_reason: RoleChangeReason | None = None  # what changed the role since the last Ready
    apply_postponed: bool = False  # the last Ready had a write instead of committed entries
    # invariants.py
    checked: tuple[int, ...] = ()  # term, commit, applied and vote at the last check

    @property
    def membership(self) -> Membership:
        """The membership in force: the latest in the log, committed or not (§6)."""
        return self.memberships[-1][1]

    @property
    def hard_state_is_durable(self) -> bool:
        """Whether the disk holds the current term and vote."""
        return self.durable_term == self.current_term and self.durable_vote == self.voted_for


def header(raft: Raft, target: int) -> tuple[int, int, int, int]:
    """The fields that every message begins with: group, source, target and term."""
    return raft.group, raft.server_id, target, raft.current_term


def send(raft: Raft, message: Message) -> None:
    """Send it at once, unless the term or vote that it reveals is not durable yet (D1)."""
    if raft.hard_state_is_durable:
        raft.outbox.append(message)
    else:
        send_when_durable(raft, message)


def send_when_durable(raft: Raft, message: Message) -> None:
    """Send it as soon as a write has made durable all that this server knows now.

    Only the latest message of a kind waits for each server, so a slow disk cannot pile them up. A
    reply or a vote request includes all that the earlier ones said, and lost reads are retried.
    """
    raft.after_write[type(message), message.target] = message


def match_indexes(raft: Raft) -> Mapping[int, int]:
    """The matchIndex of each server, the leader's own among them."""
    return {server: progress.match_index for server, progress in raft.progress.items()}
