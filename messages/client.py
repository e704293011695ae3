"""The messages between clerks and servers; docs/wire.md specifies them for other languages.

The writes of a session are numbered without a gap. They take effect in that order, each once,
however often they are sent, so one number, Wrote.through, answers all writes up to it.
Reads are numbered by the clerk and need no session, as repeating a read does no harm.
"""

from typing import Any, NamedTuple

VERSION = 1
"""The version of this protocol; a Hello of another version is refused."""

LINEARIZABLE, LEASE, STALE, WAIT = 0, 1, 2, 3
"""Levels of a read: confirmed by a majority, by the leader's lease, or not at all. With WAIT any
server answers from what it has, but not before there is something to tell."""


Operation = tuple[Any, ...]
"""[number, *fields], as kv/commands defines them; here it is only an array of plain values."""

Counted = tuple[tuple[str, int], ...]
"""Counters by name, in no order that means anything."""

TraceRow = tuple[int, ...]
"""Only integers; what each means depends on where it stands."""

SENT, RECEIVED, ROLE_CHANGED = 0, 1, 2
"""Kinds of rows in a trace: a message that was sent, one that was received, and a change of role;
append, never renumber."""

ROLES = ("follower", "pre-candidate", "candidate", "leader")
"""On wire, a role is its index in this tuple."""


class ErrorCode:
    """Why a server refuses, on wire: append, never renumber.

    A refused request was not executed and never will be; only after UNSEATED it may be, and after
    OUT_OF_ORDER a part of it.
    """

    NONE = 0  # in a Result: it was executed
    NOT_LEADER = 1  # ask the server at `leader`, or any other when it is empty
    OVERLOADED = 2  # back off, then ask again
    DISK_FULL = 3  # reads go on; ask again later
    SESSION_EXPIRED = 4  # open another one; the outcome of writes in flight stays unknown
    OUT_OF_ORDER = 5  # resend from `number` on: all below it is executed, and nothing else
    TOO_LARGE = 6  # `number` passes a limit that Welcome names; of Reads: ask for fewer keys
    BAD_REQUEST = 7  # not a request of this protocol
    BAD_VERSION = 8  # this server speaks another version
    STOPPING = 10  # this server is about to stop; ask another
    LEADERSHIP_LOST = (
        11  # the server lost leadership after it took the writes: send them to `leader`
    )
    UNSUPPORTED = 12  # the operation needs a higher feature level: upgrade all nodes
    UNACKNOWLEDGED = 13  # the session has too many results that are not acknowledged
    COMPACTED = 14  # the revision is forgotten; the value is the oldest one left
    FUTURE_REVISION = 15  # no revision is that high yet; the value is the latest one
    NOT_A_NUMBER = 16  # the value is no decimal number of 64 bits, or would not be one any more
    TOO_MANY_KEYS = 17  # it would change more keys than one operation may; the value is the limit
    SPACE_NOT_FOUND = 18  # there is no space of that name
    TOO_MANY_SPACES = 19  # the value is the limit
    LEASE_NOT_FOUND = 20  # that lease has ended, or never was
    TOO_MANY_LEASES = 21  # the value is the limit
    KEY_NOT_FOUND = 22  # the key has none that could be kept
    UNAUTHENTICATED = 23  # this cluster serves only known users: send a Login, then ask again
    INVALID_CREDENTIALS = 24  # there is no such user, or that is not its secret
    PERMISSION_DENIED = 25  # no role of the user allows it


class Hello(NamedTuple):
    """The first message on a connection; later ones do no harm, and keep the connection alive."""

    request_id: int
    version: int


class Welcome(NamedTuple):
    """The server that answers, the leader that it knows of, and its limits."""

    request_id: int
    version: int
    cluster: str
    node: int
    leader: str  # the leader's client endpoint, host:port; empty if unknown
    key_bytes_max: int
    value_bytes_max: int
    open_before_ms: int  # a session may be opened until the replicated clock has passed this


class Login(NamedTuple):
    """From now on, this connection speaks for that user; answered by LoggedIn.

    Without a secret it only asks for the salt of the user's password.
    """

    request_id: int
    user: str
    secret: str  # in hexadecimal digits


class LoginResponse(NamedTuple):
    """The user that the connection speaks for, and the salt of its password."""

    request_id: int
    user: str  # empty: nobody yet, or the operator
    salt: str


class OpenSession(NamedTuple):
    """Open a session under a random number that the clerk has chosen.

    The server refuses it once the replicated clock has passed before_ms, which the clerk has from
    Welcome. Otherwise a message that was delayed for hours could open an expired session again, and
    its writes would be executed twice.
    """

    request_id: int
    session: int
    before_ms: int


class SessionOpened(NamedTuple):
    """The session of that request is open."""

    request_id: int
    session: int


class WriteRequest(NamedTuple):
    """Operations first_sequence, first_sequence + 1, ... of one session.

    The clerk has the results of all operations below acknowledged_below: servers may forget them.
    """

    session: int
    first_sequence: int
    acknowledged_below: int
    operations: tuple[Operation, ...]


class Result(NamedTuple):
    """The outcome of one operation; if the reason is not NONE, it changed nothing.

    Then the value is the limit that the operation would have exceeded.
    """

    revision: int
    reason: int
    value: Any  # as the operation's definition says


class BatchResult(NamedTuple):
    """The operations of a session that were executed together, up to last_sequence.

    If results is empty, each operation made one revision and has no other result; the last one made
    `revision`, the one before it `revision - 1`, and so on.
    """

    last_sequence: int
    revision: int
    results: tuple[Result, ...]


class WriteResponse(NamedTuple):
    """All operations up to `through` are executed, each once; `executed` has their results."""

    session: int
    through: int
    revision: int  # of the store, now
    executed: tuple[BatchResult, ...]


class ReadRequest(NamedTuple):
    """Answer all of these reads from one state."""

    request_id: int
    level: int
    operations: tuple[Operation, ...]


class ReadResponse(NamedTuple):
    """Answers to the reads from position `first` on; None where there is no value.

    An array opens with a reason; one other than NONE is followed by the limit that was passed. A
    long answer comes in several messages, all from the same state.
    """

    request_id: int
    revision: int  # of the store, at that moment
    first: int
    values: tuple[Any, ...]


class StatusRequest(NamedTuple):
    """Asks for this node's Status."""

    request_id: int


class Status(NamedTuple):
    """What `kvorum status` shows of a node; indexes as in Figure 2."""

    request_id: int
    cluster: str
    node: int
    name: str
    role: str
    leader: int
    term: int
    commit_index: int
    applied_index: int
    last_index: int
    truncated_index: int
    writes: int  # operations executed since the node started
    pid: int
    cluster_id: str = ""  # two clusters may have one name
    reason: str = ""  # why the node does not take part, if it does not
    members: Counted = ()  # "voter" or "learner", and the node, as far as this one knows


class MembersRequest(NamedTuple):
    """Asks for the MemberList that this node knows."""

    request_id: int


class ListedMember(NamedTuple):
    """A node, as the replicated state has it."""

    node: int
    kind: str  # voter; joining: a voter soon; learner: it stays one; removed
    name: str  # empty for a removed node, and for a founder that only config.yaml names
    client: str  # host:port for clients; empty if this node does not know it
    peer: str  # host:port for other nodes; empty if the name is empty


class MemberList(NamedTuple):
    """All nodes that belong to the cluster, and those that did."""

    request_id: int
    members: tuple[ListedMember, ...]


LENGTHS = 64
"""Durations are counted by the length in bits of their nanoseconds; 63 bits are 292 years."""


class Durations:
    """A histogram of how long something took, such as a commit; it is reported in Counters."""

    __slots__ = ("_counts", "_total_ns")

    def __init__(self) -> None:
        self._counts = [0] * LENGTHS
        self._total_ns = 0

    def add(self, took_ns: int) -> None:
        """Count one more duration."""
        self._total_ns += took_ns
        self._counts[took_ns.bit_length()] += 1

    def counted(self, name: str) -> Counted:
        """The count, the sum, and for each n how many durations were from 2^(n-1) to 2^n ns.

        Empty buckets are left out.
        """
        by_length = ((f"{name}_ns_{n}", count) for n, count in enumerate(self._counts) if count)
        return ((name, sum(self._counts)), (f"{name}_ns", self._total_ns), *by_length)


class CountersRequest(NamedTuple):
    """Asks for this node's Counters."""

    request_id: int


class Counters(NamedTuple):
    """All counters since the node started; docs/wire.md explains each."""

    request_id: int
    counted: Counted


class RaftViewRequest(NamedTuple):
    """Asks for this node's Live; for some seconds the node keeps what it needs for the next one."""

    request_id: int
    after: int  # the time of the last row that the asker has
    every: int  # the trace keeps one message for this many entries, or rounds of reads


class RaftView(NamedTuple):
    """What this node's Raft is doing; docs/wire.md has the names and the rows."""

    request_id: int
    clock_us: int  # the node's monotonic clock, which also dates the rows; that of the rows
    state: Counted
    terms: tuple[TraceRow, ...]  # the latest in the log: [term, its first index]
    snapshots: tuple[TraceRow, ...]  # on their way: [server, bytes acknowledged, all or 0]
    trace: tuple[TraceRow, ...]


class SamplesRequest(NamedTuple):
    """Asks for this node's Samples."""

    request_id: int


class Samples(NamedTuple):
    """What the node remembers of its last ten minutes; docs/wire.md has the rows."""

    request_id: int
    rows: tuple[TraceRow, ...]


class ClientsRequest(NamedTuple):
    """Asks for this node's ClientList."""

    request_id: int


class WatchedRange(NamedTuple):
    """Keys from first up to last, without it, and how many clients wait for a change of them."""

    space: bytes
    first: bytes
    last: bytes
    clients: int


class ClientList(NamedTuple):
    """The sessions that were used last, and what is watched on this node."""

    request_id: int
    sessions: tuple[TraceRow, ...]  # [the end of its number, ms since its last write, writes]
    watches: tuple[WatchedRange, ...]


class ErrorResponse(NamedTuple):
    """No operation of that frame was or will be executed, but for UNSEATED and OUT_OF_ORDER.

    For Writes, session is set and number is a sequence; else session is 0, number a request_id.
    """

    session: int
    number: int
    reason: int
    leader: str


KEY_BYTES_LIMIT = 500
"""No configuration allows longer keys: LMDB takes 511 bytes, a prefix included."""

VALUE_BYTES_LIMIT = 1_835_008
"""No configuration allows longer values: one must fit into an entry of the log (codec.py)."""

ClientRequest = (
    Hello
    | Login
    | OpenSession
    | WriteRequest
    | ReadRequest
    | StatusRequest
    | CountersRequest
    | MembersRequest
    | RaftViewRequest
    | SamplesRequest
    | ClientsRequest
)
ClientReply = (
    Welcome
    | LoginResponse
    | SessionOpened
    | WriteResponse
    | ReadResponse
    | Status
    | ErrorResponse
    | Counters
    | MemberList
    | RaftView
    | Samples
    | ClientList
)
