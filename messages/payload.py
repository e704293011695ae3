"""The payload of a command entry in the Raft log: a batch of client requests.

One entry holds a whole batch, so under load hundreds of writes share the cost of replicating and
syncing it. The leader also records the elapsed time and its configured limits in the entry, so that
all replicas apply it identically.

The format is independent of the client protocol. It starts with a version number, the feature
level, which a node must support to apply the entry.
"""

from typing import NamedTuple

import msgpack
import msgspec

from .client import VALUE_BYTES_LIMIT, Operation
from .codec import ENTRY_BYTES_MAX, INTEGER_MAX, CodecError

PAYLOAD_BYTES_MAX = 512 * 1024
"""The size limit for the batch of requests in a log entry. A larger request gets its own entry."""

REQUESTS_MAX = 4_096
"""The most requests in one entry."""


class _Array(msgspec.Struct, array_like=True, forbid_unknown_fields=True, frozen=True):
    """Encoded as an array of its fields, after its tag if it has one. Never reuse a tag."""


class SessionOpen(_Array, tag=1, frozen=True):
    """A request to open a client session, as stored in a Raft log entry.

    The request is refused after the deadline `before_ms`, so that a delayed duplicate cannot reopen
    an expired session. The deadline is on the replicated clock: the sum of the elapsed times that
    leaders have recorded in the log.
    """

    session: int
    before_ms: int
    user: bytes | None = None  # whose quota the session counts against
    connection: bytes = b""  # the account of its transactions, if there is no user


class SessionWrite(_Array, tag=2, frozen=True):
    """A batch of one client session's writes in a log entry, with the user who sent them.

    The other fields are those of `WriteRequest`.
    """

    session: int
    first_sequence: int
    acknowledged_below: int
    operations: tuple[Operation, ...]
    user: bytes | None = None  # None if the client has not logged in; b"" for the operator


class AuditedWrite(SessionWrite, tag=3, frozen=True):
    """Writes for the audit log, with when and from where the leader received them."""

    time_ms: int = 0  # Unix time
    source: str = ""


LogRequest = SessionOpen | SessionWrite | AuditedWrite


class Quotas(NamedTuple):
    """The quotas that are enforced when a write is applied. 0 disables a quota.

    Clients that have not logged in count as one user. The operator (a client with the cluster.key
    file) is exempt from per-user quotas.
    """

    bytes_per_space: int = 0
    leases_per_user: int = 0
    sessions_per_user: int = 0


NO_QUOTAS = Quotas()


Voters = tuple[tuple[int, bool], ...]
"""Each voter's server ID, and whether the leader found it healthy."""

PeerFlags = tuple[tuple[int, int], ...]
"""`(replica ID, flags)` for the replicas of sharded spaces, from the nodes' latest reports.

The flags are VOTES and DAMAGED, as in a `PeerReport`. A replica on a node that is down is not
listed.
"""


class Payload(_Array, frozen=True):
    """The contents of one Raft log entry: a batch of client requests, and how to apply them.

    The entry includes the leader's size limits and quotas, so that every replica applies the same
    ones regardless of its own configuration.
    """

    feature_level: int  # what a node must support to apply this entry
    elapsed_ms: int  # advances the replicated clock
    compact: int  # discard the history before this revision; 0 for no change
    requests: tuple[LogRequest, ...]
    value_bytes_max: int = VALUE_BYTES_LIMIT  # the leader's setting
    is_over_quota: bool = False  # raise the NOSPACE alarm before executing the requests
    ends_sessions: bool = False  # expire all sessions before executing the requests
    lease_grace_ms: int = 0  # only leases that are overdue by at least this long expire
    quotas: Quotas = NO_QUOTAS  # the leader's settings
    renewed: tuple[int, ...] = ()  # these leases are renewed before any lease expires
    operations: tuple[Operation, ...] = ()  # the leader's own commands, run after the requests
    voters: Voters = ()  # only if the entry changes members; see `with_voters`
    peer_flags: PeerFlags = ()  # only if the entry changes members
    first_id: int = 0  # where a new cluster starts its lease IDs and epochs; ignored afterwards
    full: int = 0  # if the leader found the region full, the error code that says why
    wall_ms: int = 0  # the leader's Unix time


class UnsupportedFeatureLevel(Exception):  # noqa: N818 - mirrors ErrorCode.UNSUPPORTED
    """The log or the stored state requires a newer version of Kvorum."""


def encode_payload(payload: Payload) -> bytes:
    """Encode the payload of a COMMAND entry."""
    data = msgspec.msgpack.encode(payload)
    assert len(data) <= ENTRY_BYTES_MAX
    return data


def with_voters(data: bytes, voters: Voters) -> bytes:
    """Return an encoded log entry payload with its `voters` field replaced.

    The field lists each voter and whether it is healthy. It is filled in after encoding, because
    the leader checks the voters' health just before it appends a membership change.
    """
    return encode_payload(msgspec.structs.replace(decode_payload(data, INTEGER_MAX), voters=voters))


def without_requests(data: bytes) -> bytes:
    """Return an encoded payload with the same settings that executes nothing and ends no lease."""
    payload = decode_payload(data, INTEGER_MAX)
    empty = Payload(payload.feature_level, 0, 0, (), payload.value_bytes_max)
    return encode_payload(
        msgspec.structs.replace(empty, lease_grace_ms=INTEGER_MAX, quotas=payload.quotas)
    )


def decode_payload(data: bytes, supported_level: int) -> Payload:
    """Decode the payload of a COMMAND entry.

    Raises:
        UnsupportedFeatureLevel: The entry's feature level is above `supported_level`.
        CodecError: The payload is malformed.
    """
    try:
        # msgspec would decode the arrays inside an operation as lists.
        feature_level, *_ = fields = msgpack.unpackb(data, use_list=False)
        if feature_level > supported_level:
            raise UnsupportedFeatureLevel(
                f"the log requires feature level {feature_level}, but this version supports only"
                f" {supported_level}; install the version the other nodes run"
            )
        return msgspec.convert(fields, Payload, builtin_types=(bytes,))
    except (ValueError, TypeError, msgspec.ValidationError) as error:
        raise CodecError("malformed command payload") from error
