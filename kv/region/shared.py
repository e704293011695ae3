"""What the regions of a node share: limits, memory budgets, disk status and outgoing messages."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple, Protocol

from ...messages.client import ClientReply, ErrorResponse, Operation
from ...messages.errors import ErrorCode
from ...messages.local import DiskSpace, FlushReason, ToDefragmenter, ToRaft, ToStateWriter
from ...messages.payload import PeerFlags, Quotas
from ..audit.auditor import Auditor
from ..containment import Containment
from ..shares import Shares, is_within_share
from ..state.machine import StateMachine
from ..timers import Timers
from ..work_sampler import WorkSampler
from .disk_queue import DiskQueue
from .read_latency import ReadLatency
from .scan_pace import ScanPace

LARGE_BYTES = 65_536
"""Responses of at least this size are charged to the response budget."""

RESPONSE_BYTES_MAX = 16_777_216
"""The size limit for the results of one request. On TOO_LARGE, the client splits the request."""

UNSENT_BYTES_MAX = 33_554_432
"""The limit for large responses that are queued for one client. Further reads are OVERLOADED."""

TOTAL_UNSENT_BYTES_MAX = 268_435_456
"""The memory that accounts share for their large responses that are queued."""

JOBS_BYTES_MAX = 134_217_728
"""The memory that accounts share for the reads, renewals and watches that await their turn."""

WATCHES_BYTES_MAX = 134_217_728
"""The memory that accounts share for their open watches, in all regions."""

_ALERTING_CODES = ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED, ErrorCode.DISK_FULL
"""The error codes whose counters are exported from startup, even while they are 0.

Otherwise Prometheus would miss the first increase of each counter.
"""

SLICE_STEPS = 5_000
"""The work of about 5 ms."""


class Limits(NamedTuple):
    """A node's limits, from the `limits` and `storage` sections of the configuration.

    No field has a default, which would silently replace a setting that the node does not pass.
    """

    key_bytes_max: int
    value_bytes_max: int
    pending_bytes_max: int  # of unanswered writes, in all regions
    client_requests_max: int  # unanswered write requests per region and user or connection
    reads_max: int  # waiting read requests per region
    history_ms: int  # history is compacted when it is older than this,
    history_bytes: int  # or when this much has been written since
    quota_bytes: int  # 0 for no quota
    slice_steps: int  # the work of applying entries, or of reading, in one turn
    quotas: Quotas
    watches_per_user: int  # on this node; 0 for no quota
    reserve_bytes: int  # of the disk


class LargeReply(NamedTuple):
    """A response, and the memory that the actor must release once ZeroMQ has sent it."""

    reply: ClientReply
    reserved_bytes: int


class Outgoing(NamedTuple):
    """The messages to send at the end of one turn."""

    to_raft: list[ToRaft]
    to_state_writer: list[ToStateWriter | ToDefragmenter]
    replies: list[tuple[bytes, ClientReply | LargeReply]]  # with each client's connection ID


class Outbox:
    """Collects outgoing messages until the end of the turn."""

    def __init__(self) -> None:
        self.to_raft: list[ToRaft] = []
        self.to_state_writer: list[ToStateWriter | ToDefragmenter] = []
        self.replies: list[tuple[bytes, ClientReply | LargeReply]] = []
        self.refusals = Counter[int](dict.fromkeys(_ALERTING_CODES, 0))  # by code, since startup

    def refuse(self, client: bytes, response: ErrorResponse) -> None:
        """Queue an error response and count it."""
        self.refusals[response.code] += 1
        self.replies.append((client, response))

    def take(self) -> Outgoing:
        """Remove and return all queued messages."""
        outgoing = tuple.__new__(Outgoing, (self.to_raft, self.to_state_writer, self.replies))
        self.to_raft, self.to_state_writer, self.replies = [], [], []
        return outgoing


class ResponseBudget:
    """Bounds the memory of large responses that have not been sent yet.

    ZeroMQ limits a connection's queue only by message count, so a client that sends reads and never
    receives could otherwise exhaust the node's memory.
    """

    def __init__(self, outbox: Outbox, account_of: Callable[[bytes], bytes]) -> None:
        self._outbox = outbox
        self._account_of = account_of
        self._total = 0
        self._by_client: dict[bytes, int] = {}

    def has_capacity(self, client: bytes, size: int) -> bool:
        """Return whether another response of `size` bytes may be queued for the client."""
        if size < LARGE_BYTES:
            return True
        fits_client = (
            client not in self._by_client or self._by_client[client] + size <= UNSENT_BYTES_MAX
        )
        if not fits_client or self._total + size <= TOTAL_UNSENT_BYTES_MAX // 2:
            return fits_client
        account, unsent = self._account_of(client), self._by_client.items()
        used = sum(each for other, each in unsent if self._account_of(other) == account)
        return is_within_share(used, self._total, size, TOTAL_UNSENT_BYTES_MAX)

    def send(self, client: bytes, reply: ClientReply, size: int) -> None:
        """Queue a response of `size` bytes, and charge for it if it is large."""
        if size < LARGE_BYTES:
            self._outbox.replies.append((client, reply))
        else:
            self.charge(client, size)
            self._outbox.replies.append((client, LargeReply(reply, size)))

    def charge(self, client: bytes, size: int) -> None:
        """Take `size` bytes from the memory budget."""
        self._total += size
        self._by_client[client] = self._by_client.get(client, 0) + size

    def release(self, client: bytes, size: int) -> None:
        """Return `size` bytes to the memory budget, after a response was sent or dropped."""
        self._total -= size
        self._by_client[client] -= size
        if not self._by_client[client]:
            del self._by_client[client]


class Budgets(NamedTuple):
    """The memory that accounts share, in all of a node's regions."""

    writes: Shares
    jobs: Shares
    watches: Shares
    responses: ResponseBudget


class DiskStatus:
    """Tracks whether the node's disk is full, that is, whether only the reserve is left.

    Each region's file reuses its own free pages, so some regions may still have space.

    Attributes:
        has_space: Whether every region has space.
    """

    def __init__(self) -> None:
        self.has_space = True
        self.has_space_for_deletions = True  # False once only the reserve for votes is left
        self.full_states: Collection[int] = ()
        self._log_has_space = True

    def on_log_status(self, status: DiskSpace) -> None:
        """Record the log writer's latest report on whether the disk has free space."""
        self._log_has_space, self.has_space_for_deletions, _ = status
        self.has_space = self._log_has_space and not self.full_states

    def on_state_status(self, full_states: Collection[int]) -> None:
        """Record which regions lack the space to flush their memtables."""
        self.full_states = full_states
        self.has_space = self._log_has_space and not full_states

    def is_full_for(self, region: int) -> bool:
        """Return whether a region lacks space for its log or its state."""
        return not self._log_has_space or region in self.full_states


class SystemReplica:
    """The node's replica of the system region, which stores cluster metadata.

    The node's other regions look up users and the list of regions in it.

    Attributes:
        endpoints: The client address of each node.
        may_authorize: Whether this replica's users and roles are recent enough for the other
            regions to check permissions against them.
        peer_flags: Returns the health of all other regions' replicas, for the log entry of a
            membership change.
    """

    machine: StateMachine

    def __init__(self, endpoints: Mapping[int, str]) -> None:
        self.endpoints = dict(endpoints)
        self.may_authorize = False
        self.peer_flags: Callable[[], PeerFlags] = tuple

    def on_loaded(self, machine: StateMachine) -> None:
        """Use the state machine that the system region has loaded from disk."""
        self.machine = machine


class FlushDecisions(Protocol):
    """What regions need from the node's `FlushPolicy`, in kv/server/flush.py."""

    def request(self, region: int, reason: FlushReason, /) -> None:
        """Flush a region as soon as it is between two log entries."""

    def on_applied(self, region: int, stored_bytes: int, /) -> None:
        """Check the space or start a flush, if due after an entry that stored `stored_bytes`."""

    def blocks_writes(self, region: int, /) -> bool:
        """Return whether a region's writes have to wait for a flush."""


class Clients(Protocol):
    """What regions need from the node's `Logins`, in kv/server/logins.py."""

    def user_of(self, client: bytes, /) -> bytes | None:
        """Return the user that a connection has logged in as."""

    def account_of(self, client: bytes, /) -> bytes:
        """Return whose share of the node a connection uses."""

    def audit_rejection(self, client: bytes, operation: Operation, code: int, /) -> None:
        """Record a failed operation, if its error belongs in the audit log."""

    def audit_denial(self, client: bytes, action: str, /) -> None:
        """Record that a connection's user lacks the permission for an action."""


class NodeServices(NamedTuple):
    """What a `Region` is built from. Its constructor gives each part the ones that it uses."""

    limits: Limits
    outbox: Outbox
    timers: Timers
    system: SystemReplica
    clients: Clients
    budgets: Budgets
    disk: DiskStatus
    disk_queue: DiskQueue
    flush_policy: FlushDecisions
    audit: Auditor
    containment: Containment
    work: WorkSampler
    read_latency: ReadLatency
    scan_pace: ScanPace
    wake: Callable[[int], None]  # gives a region a turn
    on_apply_failed: Callable[[int, int, Exception], None]  # takes the region and the index
