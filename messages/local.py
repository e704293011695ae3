"""What the actors of one node say to one another; they trust each other, so nothing is checked.

KVServer -> Raft       Propose AskRead AskMarks Applied StateSaved Handover Wanted
                       ChunkRead SnapshotUnavailable Staged StagingFailed StateInstalled
                       StateHashRequest StateHash SupportedLevel, for other nodes
                       AskLive, of a client
Raft -> KVServer       Proposed ProposalRefused Committed ReadAt RoleIs Marks DiskSpace
                       ReadChunk StageChunk InstallState
                       StateHashRequest StateHash SupportedLevel, from other nodes
                       Live, for that client
Raft -> LogWriter      WriteLog
LogWriter -> Raft      Written DiskSpace

The KVServer passes the work on snapshots on to the StateWriter, and also sends it FlushState.
"""

from typing import NamedTuple

from .client import Counted, RaftView, RaftViewRequest
from .peer import Entry, HardState, InstallSnapshot, ServerMessage, Snapshot


class Propose(NamedTuple):
    """Put this payload into the log; answered by Proposed or ProposalRefused of that number."""

    number: int
    payload: bytes
    fits_reserve: bool = False  # a full disk takes it too, as it makes room


class Proposed(NamedTuple):
    """It lies at index, unless a later term overwrites it."""

    number: int
    term: int
    log_index: int


class ProposalRefused(NamedTuple):
    """It is not in the log: not the leader, or no room (Refusal.name)."""

    number: int
    refusal: str


class Committed(NamedTuple):
    """Apply these, the first of them at first_index, and say Applied."""

    first_index: int
    entries: tuple[Entry, ...]


class Applied(NamedTuple):
    """The state machine has applied up to here."""

    applied_index: int


class StateSaved(NamedTuple):
    """The state machine is durable up to here."""

    saved_index: int


class AskRead(NamedTuple):
    """Find an index for the reads of this context; answered by ReadAt."""

    context: int
    lease: bool


class ReadAt(NamedTuple):
    """Answer the reads of context from a state applied that far; None: they must ask again."""

    context: int
    read_index: int | None


class RoleIs(NamedTuple):
    """This node's role now, and the leader that it follows (0: none)."""

    role: str
    leader_id: int
    term: int
    because: str = ""  # a sentence, where this node had a part in the change


class AskMarks(NamedTuple):
    """Asks Raft for its Marks."""


class Marks(NamedTuple):
    """The indexes of this node's log, and what its actors counted (raftstore/counters.py)."""

    commit_index: int
    last_index: int
    truncated_index: int
    counted: Counted = ()


class Handover(NamedTuple):
    """Transfer leadership to the target; 0: to the best successor."""

    target: int
    reason: str = ""  # for the log


class Wanted(NamedTuple):
    """The nodes that operators have added, moved or removed since the cluster was founded."""

    endpoints: tuple[tuple[int, str], ...]  # host:port for other nodes, by node
    removed: tuple[int, ...]
    learners: tuple[int, ...] = ()  # the members that shall not vote


class ReadChunk(NamedTuple):
    """Fill in data and done of this chunk: ChunkRead, or SnapshotUnavailable for its target."""

    chunk: InstallSnapshot


class ChunkRead(NamedTuple):
    """The chunk with its bytes."""

    chunk: InstallSnapshot
    expected_bytes: int = 0  # of all chunks, judged by those that were read; 0: unknown


class SnapshotUnavailable(NamedTuple):
    """No snapshot of exactly that index can be read here (any more)."""

    peer: int


class StageChunk(NamedTuple):
    """Store this chunk of the leader's snapshot, and verify all after the last; answer Staged."""

    chunk: InstallSnapshot


class Staged(NamedTuple):
    """All bytes of that snapshot before next_offset are here; if there are no more: verified."""

    source: int
    last_included_index: int
    next_offset: int


class StagingFailed(NamedTuple):
    """The received chunks were discarded: they are damaged, or the disk is full."""

    source: int
    last_included_index: int


class InstallState(NamedTuple):
    """Replace the state by the staged snapshot, durably; then StateInstalled."""

    snapshot: Snapshot


class StateInstalled(NamedTuple):
    """The state is that of the snapshot, and will be after a crash."""

    last_included_index: int


class WriteLog(NamedTuple):
    """One synced transaction, then Written; see Write in raft/state/record.py for the order."""

    number: int
    hard_state: HardState
    snapshot: Snapshot | None
    base: Snapshot | None
    first_index: int
    entries: tuple[Entry, ...]


class Written(NamedTuple):
    """The write of that number is durable, and how long that took."""

    number: int
    took_ns: int = 0


class DiskSpace(NamedTuple):
    """Whether the disk has room for clients' writes, beyond its reserve (storage/reserve.py)."""

    is_left: bool
    is_left_for_deletions: bool = True  # and for all that makes room


class FlushState(NamedTuple):
    """Make the frozen memtable durable; then StateFlushed."""


class StateFlushed(NamedTuple):
    """The frozen memtable is durable."""


class StateNotFlushed(NamedTuple):
    """The disk has no room for the frozen memtable, and nothing was written."""


ToRaft = (
    Propose
    | AskRead
    | AskMarks
    | Applied
    | StateSaved
    | Handover
    | Wanted
    | ChunkRead
    | SnapshotUnavailable
    | Staged
    | StagingFailed
    | StateInstalled
    | Written
    | DiskSpace
    | ServerMessage
    | RaftViewRequest
)
ToServer = (
    Proposed
    | ProposalRefused
    | Committed
    | ReadAt
    | RoleIs
    | Marks
    | DiskSpace
    | ReadChunk
    | StageChunk
    | InstallState
    | ServerMessage
    | RaftView
)
