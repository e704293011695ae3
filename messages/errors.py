"""The error codes used by every layer, from Raft to the client."""

from enum import IntEnum
from typing import Self


class ErrorCode(IntEnum):
    """Why a request or an operation failed.

    The numbers are part of the wire and log formats: add new ones, never reuse old ones. A request
    that fails with one of these codes was not executed, with two exceptions. After LEADERSHIP_LOST,
    the request may still be executed. After OUT_OF_ORDER, some of its writes may have executed.

    Attributes:
        message: A description for users.
    """

    message: str

    def __new__(cls, number: int, message: str = "") -> Self:
        """Create an error code from its number and its description for users."""
        code = int.__new__(cls, number)
        code._value_, code.message = number, message
        return code

    OK = 0, "success"

    # Returned by a server for a whole request.
    NOT_LEADER = 1, "this node is not the leader"
    OVERLOADED = 2, "the cluster is overloaded; retry later"
    DISK_FULL = 3, "the leader's disk is full, or its followers'; delete keys or free disk space"
    SESSION_EXPIRED = 4, "the session expired"
    OUT_OF_ORDER = 5, "an earlier write of this session is missing"
    TOO_LARGE = 6, "the request exceeds a size limit"
    BAD_REQUEST = 7, "the request is malformed or has an invalid argument"
    BAD_VERSION = 8, "the client and the nodes use incompatible protocol versions"
    REGION_NOT_FOUND = 9, "this node does not host the region"
    STOPPING = 10, "this node is shutting down"
    LEADERSHIP_LOST = 11, "the leader stepped down before the write was committed"
    UNSUPPORTED = 12, "some nodes do not support this operation; upgrade all nodes"
    UNACKNOWLEDGED = 13, "the session has too many unacknowledged results"
    UNAUTHENTICATED = 23, "authentication is enabled; provide a user and a password or key"
    INVALID_CREDENTIALS = 24, "authentication failed: invalid user name or password"
    INTERNAL = 62, "the request hit a bug in the node; please report it, with the node's log"

    # Returned by the state machine for one operation, together with a number: the exceeded limit,
    # the oldest available revision (COMPACTED), the current revision (FUTURE_REVISION), or 0.
    COMPACTED = 14, "the requested revision has been compacted"
    FUTURE_REVISION = 15, "the requested revision is in the future"
    NOT_A_NUMBER = 16, "the value is not a 64-bit integer, or the result would overflow"
    SPACE_NOT_FOUND = 18, "the space does not exist; create it first"
    TOO_MANY_SPACES = 19, "the cluster has too many spaces"
    LEASE_NOT_FOUND = 20, "the lease has expired or does not exist"
    KEY_NOT_FOUND = 22, "the key does not exist"
    PERMISSION_DENIED = 25, "permission denied: none of the user's roles allows this operation"
    QUOTA_EXCEEDED = 26, "the NOSPACE alarm is active; delete keys, compact, then disarm the alarm"
    SPACE_QUOTA_EXCEEDED = 27, "the space would exceed quotas.bytes_per_space; delete keys"
    LEASE_QUOTA_EXCEEDED = 28, "the user has reached quotas.leases_per_user; revoke a lease"
    WATCH_QUOTA_EXCEEDED = 29, "the user has reached quotas.watches_per_user; close a watch"
    SHARE_EXCEEDED = (
        61,
        (
            "this user or connection holds its full share of the watches, leases or transactions,"
            " or its transactions across regions have kept others waiting; retry later"
        ),
    )

    # Sharded spaces and their regions.
    SHARDED = 30, "the space is sharded, so the request must be sent to one of its regions"
    REGION_SEALED = 31, "the region has been split or dropped"
    REGION_GONE = 32, "the region does not exist, or has been split; see `kvorum region list`"
    WRONG_REGION = 33, "the request is for keys that the region does not hold"
    CROSS_SHARD = 34, "in a sharded space, a revision applies to only one shard key"
    LEASE_NOT_PINNED = 35, "a lease must be pinned before a key of a sharded space is attached"
    REGION_BUSY = 36, "the region or one of its nodes is being changed; retry later"
    INVALID_MOVE = 37, "the region has no replica on the source node, or the target cannot take one"
    NOT_SPLITTABLE = 38, "only a sharded space that was created with splittable=True can be split"
    TOO_MANY_PEERS = 39, "a node hosts too many regions; add nodes"
    NOT_ADJACENT = 52, "only two neighboring regions of the same space can be merged"

    # Membership changes.
    QUORUM_AT_RISK = (
        40,
        "too few voters are healthy for this change; start the others first, or force the change",
    )
    MEMBER_BUSY = 41, "another membership change is in progress; retry when it has finished"
    LAST_VOTER = 42, "the last voter cannot be removed; add another voter first"
    MEMBER_EXISTS = 43, "another member already has this ID or name"
    REGION_AT_RISK = (
        44,
        "a region needs this node for its quorum; repair or move its replicas, or force the change",
    )

    # Imports and restores.
    IMPORTING = (
        45,
        (
            "a restore or an import has not finished; wait for it or, if it was interrupted, repeat"
            " `kvorum backup restore FILE` or `kvorum etcd import SOURCE`. To abandon it, stop the"
            " nodes, run `kvorum wipe` and create the cluster again, which loses its data, its"
            " users and cluster.key"
        ),
    )
    NOT_EMPTY = (
        46,
        (
            "the cluster is not empty: it has keys, leases or spaces, or has already reached the"
            " source's revision; import into a new cluster"
        ),
    )

    # Transactions across regions. With LOCKED comes the number of requests that are ahead.
    LOCKED = 56, "the keys are locked by a transaction across regions, which may lack a quorum"
    CONFLICT = 57, "other transactions kept conflicting with this one; nothing was written"

    # Detected by the client; these never appear on the wire.
    UNAVAILABLE = 64, "no leader responded before the timeout; the cluster may have no quorum"
    ENCRYPTED = 65, "this is a peer port, not a client port, or the nodes require public_key"
    NOT_ENCRYPTED = 66, "the nodes do not use encryption, but this client requires it"
    HUNG_UP = (
        67,
        "the nodes hung up: this is a peer port, they are starting, or public_key is wrong",
    )
    QUEUE_FULL = 68, "this client has too many pending requests"
    NO_DESCRIPTOR = 69, "the process is out of file descriptors; raise `ulimit -n`"
    CLOSED = 70, "the client is closed"
    CONNECTION_REFUSED = 71, "connection refused; check the port and that the cluster is running"
    UNKNOWN_HOST = 72, "the host name cannot be resolved; check its spelling"
    UNREACHABLE = 73, "no node is reachable; check the addresses, the network and the nodes"
    NOT_RESPONDING = 74, "the nodes accept connections but do not respond"
    TIMEOUT_TOO_SHORT = 75, "the timeout is too short for a round trip to the cluster"
    INVALID_KEY = (
        76,
        (
            "authentication failed: the key may have been revoked, or its user deleted;"
            " create a new key file with `kvorum user add-key`"
        ),
    )
