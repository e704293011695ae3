"""The protocol between clients and servers.

docs/internals/wire.md specifies it for other languages.

A session numbers its writes without gaps. They take effect in that order and exactly once, however
often they are sent, so the single number `WriteResponse.through` acknowledges all writes up to it.
Reads are idempotent and need only a request ID.
"""

from collections.abc import Mapping
from typing import Annotated, Any, NamedTuple

from msgspec import Meta

from .domains import Domain
from .history import Row
from .peer import SYSTEM_REGION
from .region_waits import ReportedWait

VERSION = 4
"""The protocol version. A server refuses a Hello with any other."""

VERSION_PREFIX = "version_"
"""Counters are integers, so a node reports Kvorum's version in a name, such as `version_1.2.3`."""

KEY_BYTES_LIMIT = 16 * 1024
"""The highest allowed `key_bytes_max`."""

VALUE_BYTES_LIMIT = 16 * 1024 * 1024
"""The highest allowed `value_bytes_max`. A value has to fit into one log entry."""

WATCHES_PER_CLIENT_MAX = 16_384
"""The most watches that one connection may have in a region."""

NAME_BYTES_MAX, SAMPLED_KEY_BYTES_MAX = 64, 128
"""A `WorkSample` has at most this much of a program's or a user's name, and of a key."""

LINEARIZABLE, LEASE, STALE, WAIT, RENEW = 0, 1, 2, 3, 4
"""The consistency levels of a read request.

A LINEARIZABLE read is confirmed by a quorum, and a LEASE read by the leader's lease. A STALE read
uses the node's local state without confirmation. WAIT is never sent: within a client, it marks the
request that opens a watch.
RENEW marks a request of lease renewals, which the leader serves like a linearizable read.
"""

SENT, RECEIVED, ROLE_CHANGED = 0, 1, 2
"""The kinds of rows in a Raft trace."""

ROLES = ("follower", "pre-candidate", "candidate", "leader")
"""On the wire, a Raft role is its index in this tuple."""

Natural = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""An integer field. The codec checks each message against its annotations."""

Operation = tuple[Any, ...]
"""A command as plain values: `(opcode, *fields)`. kv/commands defines the opcodes."""

CounterList = tuple[tuple[str, Natural], ...]
"""Named integers, in no particular order."""

NodeTimes = tuple[tuple[Natural, Natural], ...]
"""Pairs of a node ID and a time on the clock of a `RaftView`."""

TraceRow = Annotated[tuple[Natural, ...], Meta(min_length=1)]
"""One row of a diagnostic table, such as a Raft trace. docs/internals/wire.md lists the columns."""


# Connections and sessions


class Hello(NamedTuple):
    """The first request on a connection. Clients repeat it as a keep-alive."""

    request_id: Natural
    version: Natural
    region: Natural = SYSTEM_REGION


class Welcome(NamedTuple):
    """The response to Hello: the server's identity and limits, and the region's leader."""

    request_id: Natural
    version: Natural
    cluster: str
    node: Natural
    leader: str  # the leader's client address as host:port; empty if unknown
    key_bytes_max: Natural
    value_bytes_max: Natural
    open_before_ms: Natural  # the deadline to pass in OpenSession
    lineage: Natural = 0  # differs after each bootstrap or recovery
    nodes: Natural = 0  # how many nodes the cluster has ever had, as far as the server knows
    is_only_voter: Natural = 0


class Introduction(NamedTuple):
    """Name the process that uses this connection, for `kvorum top`. It has no response.

    This is not a part of Hello, which servers of every version must be able to decode.
    """

    request_id: Natural
    program: bytes
    pid: Natural


class Login(NamedTuple):
    """Authenticate this connection as a user.

    For a password login, `secret` is derived from the password and a salt. To get the salt, the
    client first sends this request with an empty `secret`.
    """

    request_id: Natural
    user: str
    secret: str  # hex-encoded


class LoginResponse(NamedTuple):
    """Confirms a login, or answers a client's request for a user's password salt."""

    request_id: Natural
    user: str  # empty for the operator and in a salt response
    salt: str


class Forward(NamedTuple):
    """Declare that this connection carries the calls of a gateway's clients. It has no response.

    The audit log then attributes its changes to `source`, and leaves it to the gateway to report
    denials. The message grants no permission, and is ignored unless the secret is valid.
    """

    request_id: Natural
    secret: str  # the operator's secret, hex-encoded
    source: str  # the client's IP address; empty if several clients share the connection


class OpenSession(NamedTuple):
    """Open a session under a random ID chosen by the client.

    `before_ms` is a deadline on the cluster's clock, which is replicated through the log. Without
    it, a request delayed for hours could reopen an expired session, and that session's writes could
    be executed twice.
    """

    request_id: Natural
    session: Natural
    before_ms: Natural
    region: Natural = SYSTEM_REGION


class SessionOpened(NamedTuple):
    """The response to OpenSession."""

    request_id: Natural
    session: Natural


class ErrorResponse(NamedTuple):
    """The response to a failed request. `code` tells whether the request may have been executed.

    See `ErrorCode` for the codes.
    """

    session: Natural  # 0 unless the request was a WriteRequest
    number: Natural  # the sequence number of the write that failed, or the request ID
    code: Natural
    leader: str  # the leader's client address; empty if unknown


# Writes and reads


class WriteRequest(NamedTuple):
    """Execute a session's writes, numbered consecutively from `first_sequence`."""

    session: Natural
    first_sequence: Natural
    acknowledged_below: (
        Natural  # the client has all earlier results, so the server may discard them
    )
    operations: tuple[Operation, ...]
    region: Natural = SYSTEM_REGION


class Result(NamedTuple):
    """The outcome of one write. Unless `code` is OK, the write changed nothing."""

    revision: Natural
    code: Natural
    value: Any  # the command's result, or the number that belongs to the error code


class BatchResult(NamedTuple):
    """The results of consecutive writes of one session that were executed together."""

    last_sequence: Natural  # the sequence number of the last write
    revision: Natural  # the store's revision after the last write
    # Empty if each write succeeded, took the next revision and returned no value.
    results: tuple[Result, ...]


class WriteResponse(NamedTuple):
    """All writes of the session up to sequence number `through` have been executed."""

    session: Natural
    through: Natural
    revision: Natural  # the store's current revision
    batches: tuple[BatchResult, ...]  # all unacknowledged results


class Sealed(NamedTuple):
    """The response to a write request in a region that has been split or dropped.

    The region executed the session's writes up to sequence number `through`, and `batches` holds
    their results. It will never execute the later writes, so after a split the client resends them
    to the new regions.
    """

    session: Natural
    through: Natural
    revision: Natural
    batches: tuple[BatchResult, ...]


class ReadRequest(NamedTuple):
    """Execute reads against one consistent state."""

    request_id: Natural
    consistency: Natural
    operations: tuple[Operation, ...]
    region: Natural = SYSTEM_REGION


class ReadResponse(NamedTuple):
    """The results of a ReadRequest's operations, starting with the one at index `offset`.

    Each result is a value, None, or, if the operation failed, an array that starts with an error
    code. A large response is split into several messages, whose results were all read at the same
    revision.
    """

    request_id: Natural
    revision: Natural  # the store's revision when the reads were executed
    offset: Natural
    values: tuple[Any, ...]


class Busy(NamedTuple):
    """The server is making progress on a long command, so the client should keep waiting."""

    request_id: Natural  # of a long read; 0 if a write delays all of the client's requests
    region: Natural


# Watches


class OpenWatch(NamedTuple):
    """Start a stream of the changes to a range. The request's ID identifies the watch."""

    request_id: Natural
    credit: Natural  # the server sends events until their bytes have used this up
    operations: tuple[Operation, ...]  # one `Changes`, with the range and the starting position
    region: Natural = SYSTEM_REGION


class ContinueWatch(NamedTuple):
    """Add to a watch's credit, and optionally ask for an update once it reaches a revision."""

    request_id: Natural  # of the watch
    credit: Natural
    report_revision: Natural = 0
    region: Natural = SYSTEM_REGION


class CloseWatch(NamedTuple):
    """End a watch. The server does not respond."""

    request_id: Natural  # of the watch
    region: Natural = SYSTEM_REGION


class CheckWatches(NamedTuple):
    """Keep this connection's watches alive, and ask for an update on each of them."""

    request_id: Natural
    region: Natural = SYSTEM_REGION


class WatchUpdate(NamedTuple):
    """States which events some watches have between two positions in the history.

    A position is a revision, and an offset into the next revision. A message can be lost, so the
    client must check that the update starts at the position that each watch has reached.
    """

    watches: tuple[Natural, ...]  # their IDs
    from_revision: Natural
    from_offset: Natural
    revision: Natural
    offset: Natural
    page: Natural  # an index into `WatchEvents.pages`
    code: Natural  # unless it is OK, the watches have ended with this error
    limit: Natural  # the number that belongs to the error code


Change = tuple[Row, Row | None]
"""A key after a change, and before it if the watch asked for that."""


class WatchEvents(NamedTuple):
    """What happened to a connection's watches. A change appears once, however many it matches."""

    request_id: Natural  # if not 0, this answers a CheckWatches, and unlisted watches are not open
    region: Natural
    revision: Natural  # the store's current revision
    changes: tuple[Change, ...]
    pages: tuple[tuple[Natural, ...], ...]  # the credit used, then indexes into `changes`
    updates: tuple[WatchUpdate, ...]


# Status and monitoring. These need no login, except for ClientsRequest and WorkloadRequest.


class StatusRequest(NamedTuple):
    """Ask a node for its identity and Raft state. The response is `Status`."""

    request_id: Natural
    region: Natural = SYSTEM_REGION


class Status(NamedTuple):
    """A node's identity and its Raft state in one region, as `kvorum status` shows them."""

    request_id: Natural
    cluster: str
    node: Natural
    name: str
    role: str
    leader: Natural
    term: Natural
    commit_index: Natural
    applied_index: Natural
    last_index: Natural
    truncated_index: Natural
    writes: Natural  # operations executed since the node started
    pid: Natural
    cluster_id: str = ""  # unique, unlike the cluster's name
    reason: str = ""  # why the node is not participating; empty if it is
    members: CounterList = ()  # ("voter", "learner", "draining" or "stopping", node ID)
    regions: Natural = 0  # in this node's catalog; 0 unless a sharded space exists
    size: Natural = 0  # the bytes of the region's current keys and values, without users and roles
    keys: Natural = 0  # the number of those keys
    importing: Natural = 0  # 1 while an unfinished import keeps clients out, or 2 for a restore
    key_generation: Natural = 0  # of the cluster key in use
    key_fingerprint: str = ""  # of its newest secret
    slowness: str = ""  # what has made the node lengthen its timeouts; empty if nothing has


class BootstrapRequest(NamedTuple):
    """Give a node that has not joined a cluster permission to create a new one.

    The permission expires after a short time. The response is `Status`.
    """

    request_id: Natural
    secret: str  # the operator's secret, hex-encoded
    starts_closed: bool = False  # keep clients out until a backup has been restored


class MembersRequest(NamedTuple):
    """Ask a node to list the cluster's members. The response is `MemberList`."""

    request_id: Natural


class ListedMember(NamedTuple):
    """One node of the cluster, according to the replicated state."""

    node: Natural
    kind: str  # "voter", "joining" (a learner that will be promoted), "learner" or "removed"
    name: str  # empty for removed nodes, and if unknown
    client: str  # host:port for clients; empty if unknown
    peer: str  # host:port for other nodes; empty for members that only config.yaml describes
    zone: str = ""  # as the cluster has recorded it; empty if there is none


class MemberList(NamedTuple):
    """All current and removed members of the cluster."""

    request_id: Natural
    members: tuple[ListedMember, ...]


class CountersRequest(NamedTuple):
    """Ask a node for its current metrics. The response is `Counters`.

    Neither message may ever change, because they tell a client the version of an incompatible node.
    """

    request_id: Natural


class Counters(NamedTuple):
    """A node's metrics: current gauges, and counters since startup.

    docs/internals/wire.md lists them.
    """

    request_id: Natural
    counters: CounterList


class HealthRequest(NamedTuple):
    """Ask a node for its metrics, and for the problems that numbers cannot describe."""

    request_id: Natural


class PlacementProblems(NamedTuple):
    """What is wrong with the placement of the regions. Only the cluster's leader knows that."""

    waits: tuple[ReportedWait, ...] = ()
    fatal_domains: tuple[Domain, ...] = ()  # their loss would leave a region without a quorum
    # (node ID, the number of regions that it has no disk space to split or merge)
    copies_without_room: tuple[tuple[Natural, Natural], ...] = ()


class HealthResponse(NamedTuple):
    """The response to HealthRequest. Unlike `Counters`, it can grow."""

    request_id: Natural
    counters: CounterList
    placement: PlacementProblems


class RaftViewRequest(NamedTuple):
    """Ask a node for its detailed Raft state, and turn on message tracing for a few seconds."""

    request_id: Natural
    after: Natural  # return only trace rows with a later timestamp
    every: Natural  # the sampling rate: trace one message per this many entries or read rounds
    region: Natural = SYSTEM_REGION


class TracedState(NamedTuple):
    """A replica's Raft state at the moment when it recorded a row of its trace."""

    role: Natural  # an index into ROLES
    term: Natural
    leader: Natural
    voted_for: Natural
    quorum: Natural  # the votes that would elect it, including its own, or 0 if no number would
    first: Natural  # this and the next three are log indexes
    last: Natural
    commit: Natural
    applied: Natural
    terms: tuple[TraceRow, ...]  # as in `RaftView`


class RaftView(NamedTuple):
    """A detailed view of a region's Raft state and recent messages, for the web page."""

    request_id: Natural
    clock_us: Natural  # the node's monotonic clock, which also timestamps the trace
    state: CounterList
    terms: tuple[TraceRow, ...]  # (term, first index) for the latest terms in the log
    snapshots: tuple[TraceRow, ...]  # (server, acknowledged bytes, total bytes or 0) in transfer
    trace: tuple[TraceRow, ...]
    changed_at: NodeTimes = ()  # when each node's role in the membership last changed
    lost_at: NodeTimes = ()  # when each node stopped responding
    states: tuple[TracedState, ...] = ()  # one for each row of `trace`
    # Between these times, the replica was running, and its trace lacks no vote or role change.
    traced_from_us: Natural = 0
    traced_until_us: Natural = 0


class SamplesRequest(NamedTuple):
    """Ask a node for its metrics of the last ten minutes. The response is `Samples`."""

    request_id: Natural


class Samples(NamedTuple):
    """One row of metrics for each second of the last ten minutes."""

    request_id: Natural
    rows: tuple[TraceRow, ...]


class PeersRequest(NamedTuple):
    """Ask a node for the status of the region replicas that it holds."""

    request_id: Natural


class PeerList(NamedTuple):
    """The response to PeersRequest."""

    request_id: Natural
    rows: tuple[TraceRow, ...]  # the integer fields of each replica's `PeerReport`


class ClientsRequest(NamedTuple):
    """Ask a node to list the key ranges that its clients are watching."""

    request_id: Natural


class WatchedRange(NamedTuple):
    """A key range `[start, end)` and the number of watches on it."""

    space: bytes
    start: bytes
    end: bytes
    clients: Natural


class ClientList(NamedTuple):
    """The ranges that are watched on this node."""

    request_id: Natural
    watches: tuple[WatchedRange, ...]


class WorkloadRequest(NamedTuple):
    """Ask a node which clients have caused its recent work. The response is `Workload`."""

    request_id: Natural


class WorkSample(NamedTuple):
    """One operation, with the estimated totals of the requests that it stands for."""

    program: bytes  # from the connection's `Introduction`; empty if it has sent none
    pid: Natural
    address: str
    user: bytes | None  # None without a login, and empty for the operator
    operation: str  # such as "scan"
    space: bytes
    key: bytes  # one of its keys, or the start of its range
    steps: Annotated[int, Meta(ge=1)]
    calls: Natural
    size: Natural


class Workload(NamedTuple):
    """Samples of the work that a node has done in the last few seconds."""

    request_id: Natural
    duration_ms: Annotated[int, Meta(ge=1)]
    busy_percent: Natural
    samples: tuple[WorkSample, ...]


# Maintenance


class DefragmentRequest(NamedTuple):
    """Ask a node to replace its files with compact copies. Only an administrator may do that."""

    request_id: Natural


class DefragmentResponse(NamedTuple):
    """The node has finished defragmenting."""

    request_id: Natural
    error: str  # why a file was left as it is; empty if all were replaced


def reported_release(counters: Mapping[str, int]) -> str | None:
    """Return the version of Kvorum that a node reports in its `Counters`, if any."""
    names = (name for name in counters if name.startswith(VERSION_PREFIX))
    return next((name.removeprefix(VERSION_PREFIX) for name in names), None)


def reported_protocol(counters: Mapping[str, int]) -> int:
    """Return the `VERSION` that a node reports in its `Counters`, or 0."""
    return counters.get("protocol", 0)


class Durations:
    """A histogram of durations with power-of-two buckets, reported as part of `Counters`."""

    __slots__ = ("_buckets", "count", "total_ns")

    def __init__(self) -> None:
        self._buckets = [0] * 64  # indexed by bit length; 63 bits of nanoseconds are 292 years
        self.count = 0
        self.total_ns = 0

    def add(self, duration_ns: int, count: int = 1) -> None:
        """Record a duration, `count` times."""
        self.count += count
        self.total_ns += count * duration_ns
        self._buckets[duration_ns.bit_length()] += count

    def counters(self, name: str) -> CounterList:
        """Return the histogram as counters: the count, the sum, and one for each non-empty bucket.

        Bucket n counts the durations from 2^(n-1) up to, but not including, 2^n nanoseconds.
        """
        buckets = ((f"{name}_ns_{n}", count) for n, count in enumerate(self._buckets) if count)
        return ((name, self.count), (f"{name}_ns", self.total_ns), *buckets)


ClientRequest = (
    Hello
    | Introduction
    | Login
    | Forward
    | OpenSession
    | WriteRequest
    | ReadRequest
    | OpenWatch
    | ContinueWatch
    | CloseWatch
    | CheckWatches
    | StatusRequest
    | CountersRequest
    | HealthRequest
    | MembersRequest
    | RaftViewRequest
    | SamplesRequest
    | ClientsRequest
    | WorkloadRequest
    | PeersRequest
    | BootstrapRequest
    | DefragmentRequest
)
ClientReply = (
    Welcome
    | LoginResponse
    | SessionOpened
    | WriteResponse
    | ReadResponse
    | WatchEvents
    | Busy
    | Status
    | ErrorResponse
    | Counters
    | HealthResponse
    | MemberList
    | RaftView
    | Samples
    | ClientList
    | Workload
    | PeerList
    | DefragmentResponse
    | Sealed
)
