"""The state of a Raft server, its configuration, and the types it exchanges with the driver.

`Raft` is a plain record, and the rest of the package is functions that operate on it.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple, Protocol

from msgspec import Struct

from ...messages.codec import ENTRY_BYTES_MAX, FRAME_BYTES_MAX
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
    """The subset of `random.Random` that Raft uses. Injecting it makes runs reproducible."""

    def randrange(self, start: int, stop: int, /) -> int:
        """Return a random integer in `[start, stop)`."""

    def getrandbits(self, k: int, /) -> int:
        """Return an integer with `k` random bits."""


class Role(Enum):
    """The roles of Figure 4, plus the pre-candidate used by PreVote (thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


LEADER, CANDIDATE = Role.LEADER, Role.CANDIDATE
"""Module-level aliases, which save a 60 ns enum lookup on the hot path."""


class Refusal(Enum):
    """Why a request was refused. A refused request has no effect, so it is safe to retry."""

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
    """The settings of one server. A tick is the driver's unit of time, 10 ms in production."""

    election_ticks_min: int = 15
    election_ticks_max: int = 30
    heartbeat_ticks: int = 5
    majority_first: bool = True  # the driver delays messages to followers beyond a quorum
    append_bytes_max: int = 1_048_576  # entry bytes per AppendEntries
    inflight_messages_max: int = 64  # unacknowledged appends per follower
    inflight_bytes_max: int = 8_388_608  # unacknowledged entry bytes per follower
    unapplied_bytes_max: int = 67_108_864  # beyond this, proposals are refused as OVERLOADED
    apply_bytes_max: int = 4_194_304  # entry bytes given to the driver but not yet applied
    reads_max: int = 65_536  # pending reads; beyond this, reads are refused as OVERLOADED
    snapshot_window_bytes: int = 4_194_304  # unacknowledged snapshot bytes per follower
    snapshot_retry_ticks: int = 20  # the first timeout of a snapshot transfer
    log_trailing_entries: int = 10_000  # applied entries kept for followers that lag slightly
    log_trailing_bytes: int = 33_554_432  # size limit for those trailing entries
    log_behind_bytes_max: int = 134_217_728  # a follower further behind than this gets a snapshot
    promote_lag_entries_max: int = 1_000  # a learner further behind than this cannot be promoted
    transfer_ticks_max: int = 30  # timeout for a leadership transfer
    disk_stall_ticks_max: int = 100  # a leader whose write takes longer gives way to faster servers
    delay_ticks_max: int = 1_000  # how much slow messages, or slow disks, may lengthen a timeout
    pre_vote: bool = True  # check that an election can be won before raising the term
    check_quorum: bool = True  # a leader that loses contact with a majority steps down
    lease_reads: bool = False  # allow reads that rely on bounded clock drift
    lease_drift_percent: int = 10  # how much faster a follower's clock may run than the leader's

    def check(self) -> None:
        """Assert that the settings are consistent. User input is validated in config/."""
        assert 0 < self.heartbeat_ticks < self.election_ticks_min < self.election_ticks_max
        assert 0 < self.append_bytes_max <= FRAME_BYTES_MAX - ENTRY_BYTES_MAX, (
            "append exceeds the frame limit"
        )
        assert min(self.inflight_messages_max, self.inflight_bytes_max) > 0, "empty send window"
        assert min(self.unapplied_bytes_max, self.apply_bytes_max) > 0, "empty apply window"
        assert min(self.snapshot_window_bytes, self.snapshot_retry_ticks) > 0
        assert min(self.transfer_ticks_max, self.disk_stall_ticks_max) > 0
        assert self.check_quorum or not self.lease_reads, "lease_reads requires check_quorum"
        assert 0 <= self.lease_drift_percent < 100

    def lease_ticks(self) -> int:
        """Return the duration of a leader lease in ticks, counted from when a heartbeat is sent.

        The lease must expire before any follower's election timeout. The duration is therefore the
        minimum election timeout, minus one tick of rounding error for each of the two clocks, minus
        the allowed clock drift.
        """
        return (self.election_ticks_min - 2) * (100 - self.lease_drift_percent) // 100


class Delays(NamedTuple):
    """How many ticks things currently take, as measured by the driver. 0 means negligible."""

    round_trip: int = 0  # to the leader and to a quorum, including the pauses of both ends
    own_write: int = 0
    quorum_write: int = 0  # on the other servers that this one needs for a quorum


NO_DELAYS = Delays()


class PersistentState(NamedTuple):
    """The state that a server loads from disk at startup."""

    hard_state: HardState
    base: Snapshot  # precedes the entries; at bootstrap, index 0 with the initial voters
    entries: tuple[Entry, ...]
    last_applied: int


class RoleChangeCause(Enum):
    """What made a server change role or lose its leader. Each value is a log message template."""

    ELECTION_TIMEOUT = "no contact with a leader for {ms} ms"
    ELECTED = "won the election"
    ELECTION_LOST = "lost the election"
    TIMEOUT_NOW = "leadership transfer from node {node}"
    TRANSFERRED = "transferred leadership to node {node}"
    HIGHER_TERM = "node {node} has a higher term"
    QUORUM_LOST = "no response from a quorum for {ms} ms"
    DISK_STALLED = "disk write stalled for {ms} ms"
    CANNOT_COMMIT = "another node reaches a quorum of working disks, and this one does not"
    REMOVED = "removed from the cluster"


class RoleChangeReason(NamedTuple):
    """The reason for a change of Raft role. It is used only for logging.

    For a timeout, `ticks` is how long the server waited. If another server triggered the change,
    `server` is its ID.
    """

    cause: RoleChangeCause
    ticks: int = 0
    server: int = NOBODY


class SoftState(NamedTuple):
    """Volatile state for logs and status reports. It does not need to be persisted."""

    role: Role
    leader_id: int
    current_term: int
    reason: RoleChangeReason | None = None  # None if this server merely learned of a new leader


class Write(Struct, frozen=True):
    """A batch of state to persist.

    The driver makes the batch durable, sends `messages`, and then calls `persisted`.

    If `snapshot` is set, the driver first installs it in the state machine, in a separate
    transaction. A crash at that point leaves the state machine ahead of the log, and recovery then
    restarts the log after the snapshot.

    The driver then does the following in one transaction:

    1. If `snapshot` is set, discard the log and restart it after the snapshot.
    2. Replace the log from `first_index` onward with `entries`.
    3. If `base` is set, store it. The entries up to `base` may then be deleted.
    4. Store `hard_state`.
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
        """The index of the last log entry in this disk write."""
        return self.first_index + len(self.entries) - 1


class CommittedEntries(Struct, frozen=True):
    """Consecutive entries starting at `first_index`. Apply them in order, then call `applied`."""

    first_index: int
    entries: tuple[Entry, ...]


class ReadState(Struct, frozen=True):
    """The result of `read`: serve the read once `read_index` has been applied.

    A `read_index` of None means that the request timed out or leadership changed. Retry it.
    """

    context: int
    read_index: int | None


class ProposedAt(Struct, frozen=True):
    """The log position of accepted proposals. A later leader may still overwrite them."""

    term: int
    first_index: int
    last_index: int


class Ready(Struct, frozen=True):
    """The output of the Raft core, like etcd's Ready. The caller handles the fields in order."""

    soft_state: SoftState | None  # set when the role, leader or term has changed
    messages: tuple[Message, ...]  # send immediately, even while a write is in flight
    write: Write | None  # persist; no further write is issued until persisted()
    chunks_received: tuple[InstallSnapshot, ...]  # stage on disk, then call snapshot_staged()
    chunks_to_send: tuple[InstallSnapshot, ...]  # fill in data and done, send, then snapshot_sent()
    committed: CommittedEntries | None  # apply, then call applied()
    reads: tuple[ReadState, ...]  # serve each once its index is applied


@dataclass(slots=True)
class IncomingSnapshot:
    """The state of a snapshot that a follower is receiving.

    The state is kept when the term changes, because the same leader may be re-elected and continue
    the transfer.
    """

    source: int
    snapshot: Snapshot
    next_offset: int = 0  # bytes before this offset have been passed to the driver
    staged_offset: int = 0  # bytes before this offset have been staged and acknowledged
    complete: bool = False  # the last chunk has been passed to the driver
    verified: bool = False  # the next write will install it


class ReadRound(Struct, frozen=True):
    """One broadcast of heartbeats, and the reads that wait for a majority to acknowledge it."""

    read_round: int
    read_index: int
    reads: tuple[tuple[int, int], ...]  # (requesting server, its read ID)


class ForwardedReads(NamedTuple):
    """A follower's reads that are waiting for the same ReadIndexReply."""

    contexts: tuple[int, ...]
    sent_at: int


@dataclass(slots=True, eq=False)
class Raft:
    """The state of one server in one Raft group. Only this package may modify it."""

    group: int
    server_id: int
    config: RaftConfig
    random: RandomSource
    # Figure 2, persistent
    current_term: int
    voted_for: int
    log: Log
    # Figure 2, volatile. truncated <= saved <= last_applied <= applying <= commit <= last
    commit_index: int
    last_applied: int
    applying_index: int  # committed entries up to here have been given to the driver
    saved_index: int  # the state machine is durable up to here
    # membership.py
    memberships: list[tuple[int, Membership]]  # (log index, membership); the last is current
    # roles.py
    role: Role = Role.FOLLOWER
    leader_id: int = NOBODY
    votes: dict[int, bool] = field(default_factory=dict)
    progress: dict[int, Progress] = field(default_factory=dict)
    first_command: bytes | None = None  # replaces the next no-op
    # time, in ticks
    clock: int = 0
    election_elapsed: int = 0
    election_timeout: int = 0  # before timeouts.py lengthens it
    delays: Delays = NO_DELAYS
    awaits_election: bool = False  # an election has begun, and has not timed out here yet
    deferred_term: int = -1  # the last term in which a pre-vote restarted the election timer
    heartbeat_elapsed: int = 0
    no_vote_before: int = 0  # until this tick, a leader's lease may rely on us not voting
    # transfer.py
    transferee: int = NOBODY
    transfer_elapsed: int = 0
    # reads.py, on the leader
    round_number: int = 0  # the latest heartbeat round; never reused within a term
    reads_waiting: list[tuple[int, int]] = field(default_factory=list)  # for the next round
    read_rounds: deque[ReadRound] = field(default_factory=deque)  # in flight
    reads_in_rounds: int = 0  # the total number of reads in `read_rounds`
    rounds_sent: deque[tuple[int, int]] = field(default_factory=deque)  # (round, tick), for leases
    lease_until: int = 0
    lease_disabled: bool = False  # set for the rest of the term once TimeoutNow is sent
    # reads.py, on a follower
    read_number: int = 0  # the latest ReadIndex ID; starts at random to avoid reuse on restart
    reads_to_forward: list[int] = field(default_factory=list)  # for the next ReadIndex
    forwarded: dict[int, ForwardedReads] = field(default_factory=dict)  # keyed by read ID
    reads_forwarded: int = 0  # the total number of reads in `forwarded`
    forward_extra_ticks: int = 0  # added to their timeout while the leader replies too late
    # snapshot.py
    receiving: IncomingSnapshot | None = None
    # ready.py: the durable state, the write in flight, and output for the next Ready
    durable_term: int = 0
    durable_vote: int = NOBODY
    durable_base: int = 0
    writing: Write | None = None
    writing_last: int = 0  # the last entry of that write that has not since been truncated
    write_number: int = 0
    write_elapsed: int = 0  # ticks since that write was issued
    write_overtaken: int = 0  # those of them in which the group had committed more than we stored
    outbox: list[Message] = field(default_factory=list)
    # Messages that wait for the next write, keyed by (message type, target).
    after_write: dict[tuple[type, int], Message] = field(default_factory=dict)
    chunks_received: list[InstallSnapshot] = field(default_factory=list)
    read_states: list[ReadState] = field(default_factory=list)
    soft_state_reported: tuple[Role, int, int] | None = None
    role_change_reason: RoleChangeReason | None = None  # reported in the next SoftState
    apply_postponed: bool = False  # the previous Ready withheld committed entries
    # invariants.py
    checked: tuple[int, ...] = ()  # term, commit, applied and vote at the last check

    @property
    def membership(self) -> Membership:
        """The current membership: the latest in the log, whether or not it is committed (§6)."""
        return self.memberships[-1][1]

    @property
    def hard_state_is_durable(self) -> bool:
        """Whether the current term and vote have been persisted."""
        return self.durable_term == self.current_term and self.durable_vote == self.voted_for


def header(raft: Raft, target: int) -> tuple[int, int, int, int]:
    """Return the fields that start every message: group, source, target and term."""
    return raft.group, raft.server_id, target, raft.current_term


def send(raft: Raft, message: Message) -> None:
    """Queue a message for sending.

    If the current term and vote are not on disk yet, the message waits until they are.
    """
    if raft.hard_state_is_durable:
        raft.outbox.append(message)
    else:
        send_when_durable(raft, message)


def send_when_durable(raft: Raft, message: Message) -> None:
    """Queue a message to be sent after the next disk write, which persists the current state.

    Only the latest message of each type is kept per target, so a slow disk cannot build up a
    backlog. That is safe because Raft tolerates lost messages.
    """
    raft.after_write[type(message), message.target] = message


def match_indexes(raft: Raft) -> Mapping[int, int]:
    """Return the matchIndex of every server, including the leader itself."""
    return {server: progress.match_index for server, progress in raft.progress.items()}
