"""The internal index of leases, the keys attached to each lease, and the keys with a TTL.

Each row's key is a one-letter prefix followed by the fields on the left:

    l lease                   the lease's TTL, last saved renewal and owner
    a lease space-id key      the key is attached to the lease; in a sharded space, with this pin
    t deadline space-id key   the key expires at the deadline

One more row, `BACKUP_LIST`, holds the list of the cluster's backups. As a part of the metadata, it
would make every flush larger.

The index is an ordinary keyspace, so it need not fit in memory, and it is flushed, verified, hashed
and sent in snapshots like any other. It counts its own revisions, which clients never see.
"""

from collections.abc import Callable
from struct import Struct

from ...messages.history import KEY, LATEST, KeyRange, Position, Row
from ...messages.meta import EXPIRY_KEY
from ..commands.command import Attachment, Sliced
from .keyspace import Keyspace

LEASES: KeyRange = b"l", b"m"
ATTACHMENTS: KeyRange = b"a", b"b"
BACKUP_LIST = b"backups"

_NUMBER = Struct(">cQ")


class DeadlineBounds:
    """Tracks the earliest TTL deadline, to avoid searching for expired keys before it.

    Attributes:
        earliest_ms: No key expires before this time. None if no key has a TTL.
        added: A running count of the deadlines that have been set.
    """

    def __init__(self, earliest_ms: int | None = None) -> None:
        self.earliest_ms = earliest_ms
        self.added = 0

    def on_added(self, deadline_ms: int) -> None:
        """Record a key's new TTL deadline, and lower `earliest_ms` to it if it is earlier.

        This need not be undone if the write is rolled back: an `earliest_ms` that is too low only
        causes an extra check for expired keys.
        """
        self.added += 1
        if self.earliest_ms is None or deadline_ms < self.earliest_ms:
            self.earliest_ms = deadline_ms

    def take_due(self, index: Keyspace, now_ms: int, limit: int) -> Sliced[list[bytes]]:
        """Find up to `limit` keys whose TTL has expired, earliest first.

        `index` is an internal keyspace that has one row per key with a TTL, sorted by deadline. The
        result lists the keys of those rows, not the expired keys themselves.
        """
        if self.earliest_ms is None or self.earliest_ms >= now_ms:
            return []
        start = _NUMBER.pack(b"t", self.earliest_ms)  # skips the rows that were deleted earlier
        end = _NUMBER.pack(b"t", now_ms)
        due = yield from first_keys(index, (start, end), limit, lambda: LATEST)
        first = due or (yield from first_keys(index, (end, b"u"), 1, lambda: LATEST))
        self.earliest_ms = number_in(first[0]) if first else None
        return due


def lease_key(lease: int) -> bytes:
    """Return the key under which a lease is stored in the internal keyspace for leases and TTLs."""
    return _NUMBER.pack(b"l", lease)


def attachments(lease: int, start: Attachment = (0, b"")) -> KeyRange:
    """Return the key range of the index rows that list the keys attached to a lease.

    The range begins at `start`, a (space ID, key) pair.
    """
    space_id, key = start
    return EXPIRY_KEY.pack(b"a", lease, space_id) + key, _NUMBER.pack(b"a", lease + 1)


def number_in(row_key: bytes) -> int:
    """Extract the lease ID or the TTL deadline from a row key of the lease and TTL index."""
    _, number = _NUMBER.unpack_from(row_key)
    return int(number)


def space_in(key: bytes) -> int | None:
    """Return the space ID of the key that a row attaches, or None if the row lists a lease."""
    lease_prefix, _ = LEASES
    if key.startswith(lease_prefix):
        return None
    space_id, _ = attachment_in(key)
    return space_id


def attachment_in(row_key: bytes) -> Attachment:
    """Return the (space ID, key) that an index row attaches to a lease or a TTL deadline."""
    _, _, space_id = EXPIRY_KEY.unpack_from(row_key)
    return space_id, row_key[EXPIRY_KEY.size :]


def first_keys(
    index: Keyspace, keys: KeyRange, limit: int, before: Callable[[], Position]
) -> Sliced[list[bytes]]:
    """Return the first `limit` row keys in a range of the internal index of leases and TTLs.

    This generator yields between batches of rows, and writes may be applied in between. The index
    keeps no old versions, so each batch calls `before` to get a fresh history position to read at.
    """
    rows: list[Row] = []
    rest: KeyRange | None = keys
    while rest is not None and len(rows) < limit:
        chunk, rest, work = index.scan(*rest, before(), values=False, limit=limit - len(rows))
        rows += chunk
        yield work
    return [row[KEY] for row in rows]
