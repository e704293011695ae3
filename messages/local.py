"""Messages between the actors of one node.

Every message that concerns one region has the region's ID as its first field.

    KVServer -> Raft         Propose, ReadIndexRequest, LogStatusRequest, Applied, StateSaved,
                             TransferLeadership, DesiredMembers, StartPeer, StopPeer, DesiredPeers,
                             StateFull
    Raft -> KVServer         Proposed, ProposalRefused, Committed, ReadIndexResponse, RoleChanged,
                             LogStatus, DiskSpace, Slowness, PeerStopped, SnapshotProgress
    Raft -> LogWriter        WriteLog, StateFull
    LogWriter -> Raft        LogWritten, DiskSpace
    KVServer -> StateWriter  FlushState, ReadChunk, SnapshotEnded, StageChunk, InstallState,
                             StateRequest, CreateState, CopyState, DeleteState, Defragment,
                             StateSwitched
    StateWriter -> KVServer  StateFlushed, FlushFailed, ChunkRead, SnapshotUnavailable,
                             ChunkStaged, StagingFailed, StateInstalled, StateChunk,
                             StateCreated, CopyProgress, StateDeleted, StateDamaged,
                             StateCopied, ReopenState, Defragmented
    StateWriter -> LogWriter Defragment
    LogWriter -> StateWriter Defragmented

The KVServer relays the snapshot messages between Raft and the StateWriter. Raft relays the messages
that KVServers on different nodes exchange (`ServerMessage`), and answers `RaftViewRequest`.
"""

from enum import StrEnum
from typing import NamedTuple

from .client import CounterList, RaftView, RaftViewRequest
from .peer import (
    Entry,
    HardState,
    InstallSnapshot,
    ServerMessage,
    Snapshot,
    StateChunk,
    StateRequest,
)


class Propose(NamedTuple):
    """Append a payload to the log. The response is `Proposed` or `ProposalRefused`."""

    region: int
    number: int  # echoed in the response
    payload: bytes
    fits_reserve: bool = False  # it frees space, so it is accepted even when the disk is full
    changes_members: bool = False  # Raft must add the voters and their health to the payload
    removes_member: bool = False  # their health includes their disk space


class Proposed(NamedTuple):
    """The proposal was appended at `log_index`. A later leader may still overwrite it."""

    region: int
    number: int
    term: int
    log_index: int


class ProposalRefused(NamedTuple):
    """Raft's response to a `Propose` message that it did not append to the log.

    `code` gives the reason, such as a full disk or this node not being the leader.
    """

    region: int
    number: int
    code: int  # an ErrorCode


class Committed(NamedTuple):
    """Committed entries, starting at `first_index`. The KVServer acknowledges with `Applied`."""

    region: int
    first_index: int
    entries: tuple[Entry, ...]


class Applied(NamedTuple):
    """The state machine has applied all entries up to `applied_index`."""

    region: int
    applied_index: int


class StateSaved(NamedTuple):
    """The state machine is durable up to `saved_index`, so the log may be compacted."""

    region: int
    saved_index: int


class ReadIndexRequest(NamedTuple):
    """Request a read index for the batch of reads identified by `context` (thesis §6.4)."""

    region: int
    context: int
    lease: bool  # whether the leader may rely on its lease instead of a heartbeat round


class ReadIndexResponse(NamedTuple):
    """Raft's response to a `ReadIndexRequest`.

    The batch of reads identified by `context` may be served once `read_index` has been applied.
    """

    region: int
    context: int
    read_index: int | None  # None if the request was refused and must be retried


class RoleChanged(NamedTuple):
    """Tells the KVServer that this node's Raft role, known leader or term has changed."""

    region: int
    role: str
    leader_id: int  # 0 if no leader is known
    term: int
    reason: str = ""  # empty if the replica only followed another leader


class LogStatusRequest(NamedTuple):
    """Ask Raft for its log indexes and counters. The response is `LogStatus`."""

    region: int
    refusing_regions: tuple[int, ...] = ()  # they count as stalled, because they refuse all users


class LogStatus(NamedTuple):
    """Reports the log indexes of this node's replica of a region, and Raft's metrics."""

    region: int
    commit_index: int
    last_index: int
    truncated_index: int
    counters: CounterList = ()
    internal_errors: int = 0  # the exceptions that the Raft thread has contained


class TransferLeadership(NamedTuple):
    """Transfer leadership to `target`, or to the most up-to-date voter if it is 0."""

    region: int
    target: int
    reason: str = ""  # appears in the event log


class DesiredMembers(NamedTuple):
    """Tells Raft which nodes were added, removed or given a new address since bootstrap."""

    region: int
    endpoints: tuple[tuple[int, str], ...]  # (node ID, peer address as host:port)
    removed: tuple[int, ...]
    learners: tuple[int, ...] = ()  # the members that must not vote


class ReadChunk(NamedTuple):
    """Ask the state writer to read one chunk of a snapshot, to send to a follower.

    The writer fills in the chunk's `data` and `done` fields. The response is `ChunkRead` or
    `SnapshotUnavailable`.
    """

    region: int
    chunk: InstallSnapshot


class ChunkRead(NamedTuple):
    """A snapshot chunk that is ready to be sent."""

    region: int
    chunk: InstallSnapshot
    expected_bytes: int = 0  # the estimated size of the whole snapshot; 0 if unknown


class SnapshotUnavailable(NamedTuple):
    """Tells Raft that the snapshot being sent to `peer` can no longer be read from disk."""

    region: int
    peer: int
    last_included_index: int


class SnapshotEnded(NamedTuple):
    """Tells the state writer that an attempt to send a snapshot to `peer` is over."""

    region: int
    peer: int
    failure: str  # appears in the event log; empty if the peer needs no other snapshot
    is_repeated: bool = False  # the same snapshot is sent again, so it must stay open


class SnapshotProgress(NamedTuple):
    """How much of its snapshot the slowest follower has, or None if none is catching up."""

    region: int
    percent: int | None


class StageChunk(NamedTuple):
    """Write a chunk of the leader's snapshot to disk, and verify the snapshot after the last one.

    The response is `ChunkStaged` or `StagingFailed`.
    """

    region: int
    chunk: InstallSnapshot


class ChunkStaged(NamedTuple):
    """Confirms that an incoming snapshot is stored on disk up to byte `next_offset`.

    After the last chunk, this also confirms that the whole snapshot was verified.
    """

    region: int
    source: int
    last_included_index: int
    next_offset: int


class StagingFailed(NamedTuple):
    """Reports that a partly received snapshot was discarded: it is corrupt, or the disk is full."""

    region: int
    source: int
    last_included_index: int


class InstallState(NamedTuple):
    """A request to durably replace a replica's key-value data with the snapshot it has received.

    The response is `StateInstalled`.
    """

    region: int
    snapshot: Snapshot


class StateInstalled(NamedTuple):
    """Confirms that the leader's snapshot has durably replaced this node's state."""

    region: int
    last_included_index: int


class WriteLog(NamedTuple):
    """Ask the log writer to store Raft's new entries and hard state atomically.

    The response is `LogWritten`.

    Despite its name, `region` holds a log ID: 0 for the system region, and otherwise the ID of the
    replica. A new replica therefore never inherits the log of an earlier replica of the same region
    on this node.
    """

    region: int
    number: int
    hard_state: HardState
    snapshot: Snapshot | None  # discard the whole log and restart it after this snapshot
    base: Snapshot | None  # compact the log up to here
    first_index: int  # `entries` replace everything from this index on
    entries: tuple[Entry, ...]


class LogWritten(NamedTuple):
    """Confirms that the `WriteLog` request with the same number is durable on disk."""

    region: int  # the log's ID, as in `WriteLog`
    number: int
    duration_ns: int = 0


class DiskSpace(NamedTuple):
    """Whether the node's disk has free space, not counting the space reserved for emergencies."""

    has_space: bool
    has_space_for_deletions: bool = True  # commands that free space may use the reserve
    is_tight: bool = False  # there is space, but none to keep old entries for lagging followers


class StateFull(NamedTuple):
    """A region refuses new data, because this node's disk lacks the space for its next flush.

    It is repeated for as long as that lasts, and starts long before `DiskSpace` reports a full log.
    """


class Slowness(NamedTuple):
    """How long slow disks, links or processors make a commit take on this node, or 0."""

    commit_ms: int


class FlushReason(StrEnum):
    """Why a flush starts. kv/server/flush.py has the conditions, and the log shows the value."""

    AGE = "age"  # the region's last flush was long ago
    BYTES = "bytes"  # the node's memtables or unflushed log entries are large
    KEYS = "keys"  # the node's memtables have many keys
    REGION_BYTES = "region_bytes"  # the memtable of a sharded space's region is large
    GARBAGE = "garbage"  # the last flush left compacted versions on disk
    TIGHT_DISK = "tight_disk"  # a larger memtable might not fit on the disk
    FULL = "full"  # the region is full, and deletions free space only once they are flushed
    QUOTA = "quota"  # compacted history still counts against the quota
    COPY = "copy"  # a split or a merge copies only flushed keys
    DEFRAGMENT = "defragment"
    SHUTDOWN = "shutdown"


class FlushState(NamedTuple):
    """Write the frozen memtable to disk. The response is `StateFlushed` or `FlushFailed`."""

    region: int
    reason: FlushReason


class StateFlushed(NamedTuple):
    """Confirms that the frozen memtable has been durably written to disk."""

    region: int


class FlushFailed(NamedTuple):
    """A region's in-memory changes could not be written, because the disk is full.

    The state on disk is unchanged.
    """

    region: int


# Defragmentation


class Defragment(NamedTuple):
    """Replace the node's files with compact copies. The response is `Defragmented`."""


class Defragmented(NamedTuple):
    """The node's files have been replaced, unless `error` says why one was not."""

    error: str = ""


class StateCopied(NamedTuple):
    """A state has a compact copy. The StateWriter does nothing until it gets `StateSwitched`."""

    region: int


class ReopenState(NamedTuple):
    """Reopen a state's file to free memory. The StateWriter waits for `StateSwitched`."""

    region: int


class StateSwitched(NamedTuple):
    """The KVServer has replaced or reopened a state's file, or no longer uses that state."""

    region: int


# The lifecycle of a replica in a sharded space


class InitialState(NamedTuple):
    """The state with which a new region starts.

    `snapshot` is its position in the Raft log (index 1), and `meta` is its serialized state machine
    without the keys.
    """

    snapshot: Snapshot
    meta: bytes
    revision: int


class CreateState(NamedTuple):
    """A request to create empty storage for a replica. The response is `StateCreated`."""

    region: int
    peer: int
    initial: InitialState | None  # None if the replica will receive a snapshot


class ChildCopy(NamedTuple):
    """A new region that a split or a merge creates: its ID, local replica and key range."""

    region: int
    peer: int
    start: bytes
    end: bytes
    initial: InitialState | None  # set once the parent's final state is on disk


class ParentCopy(NamedTuple):
    """A region whose keys are copied, and how much is added to their deadlines."""

    region: int
    shift_ms: int = 0


class CopyState(NamedTuple):
    """Ask the StateWriter to copy the keys of `parents`, led by `region`, to `children`.

    A split or a merge sends this request twice. The first copies the keys on disk and those that
    are flushed later, and is answered with many `CopyProgress`. The second is sent when the parents
    are sealed, and has each child's `initial` state set. It finishes the copies, and is answered
    with a `StateCreated` for each child. Each request replaces the previous one for the region.
    """

    region: int
    children: tuple[ChildCopy, ...]
    parents: tuple[ParentCopy, ...] = ()


class CopyProgress(NamedTuple):
    """Reports on a copy for a split or a merge, after each step and each flush of a parent."""

    region: int
    children: tuple[int, ...]  # the IDs of the new replicas
    percent: int  # 100 once every key has been visited, although some may have changed since
    is_behind: bool  # whether any flushed keys remain to be copied
    step_keys: int = 0  # what this step has copied
    step_bytes: int = 0


class StateCreated(NamedTuple):
    """The StateWriter has durably created a new replica's state, so the replica can start."""

    region: int
    peer: int


class DeleteState(NamedTuple):
    """Tells the StateWriter to close and delete the key-value data of one region replica.

    The response is `StateDeleted`.
    """

    region: int
    peer: int
    is_damaged: bool = False  # keep the state for inspection instead of deleting it


class StateDeleted(NamedTuple):
    """Confirms that the background disk writer has released a removed replica's data.

    The writer will send no more messages about that replica.
    """

    region: int
    peer: int


class StateDamaged(NamedTuple):
    """Reports that the data on disk of one of this node's region replicas is corrupt.

    Only that replica is stopped. Corruption in the system region stops the whole node instead, and
    is not reported with this message.
    """

    region: int
    reason: str


class StartPeer(NamedTuple):
    """Ask Raft to start a new replica with an empty log.

    `snapshot` gives the index, term and membership at which the log starts.
    """

    region: int
    peer: int
    snapshot: Snapshot
    campaigns: bool  # start an election without waiting for a timeout


class StopPeer(NamedTuple):
    """Stop a replica if it is running. The response is `PeerStopped`."""

    region: int
    peer: int
    deletes_log: bool


class PeerStopped(NamedTuple):
    """Raft has stopped this node's replica of a region, and will send no more messages about it."""

    region: int
    peer: int


class DesiredPeers(NamedTuple):
    """Tells Raft which voters and which leader the placement controller has chosen for a region."""

    region: int
    voters: tuple[int, ...]
    leaving: tuple[int, ...]
    preferred_leader: int  # the ID of the node that should lead
    is_recovering: bool = False  # this replica must become the only voter, without a quorum


ToStateWriter = (
    FlushState
    | ReadChunk
    | SnapshotEnded
    | StageChunk
    | InstallState
    | StateRequest
    | CreateState
    | CopyState
    | DeleteState
)
ToDefragmenter = Defragment | StateSwitched
FromStateWriter = (
    StateFlushed
    | FlushFailed
    | ChunkRead
    | SnapshotUnavailable
    | ChunkStaged
    | StagingFailed
    | StateInstalled
    | StateChunk
    | StateCreated
    | CopyProgress
    | StateDeleted
    | StateDamaged
    | StateCopied
    | ReopenState
    | Defragmented
)
ToRaft = (
    Propose
    | ReadIndexRequest
    | LogStatusRequest
    | Applied
    | StateSaved
    | TransferLeadership
    | DesiredMembers
    | ChunkRead
    | SnapshotUnavailable
    | ChunkStaged
    | StagingFailed
    | StateInstalled
    | LogWritten
    | DiskSpace
    | StateFull
    | ServerMessage
    | RaftViewRequest
    | StartPeer
    | StopPeer
    | DesiredPeers
)
ToServer = (
    Proposed
    | ProposalRefused
    | Committed
    | ReadIndexResponse
    | RoleChanged
    | LogStatus
    | DiskSpace
    | Slowness
    | ReadChunk
    | SnapshotEnded
    | StageChunk
    | InstallState
    | ServerMessage
    | RaftView
    | PeerStopped
    | SnapshotProgress
)
