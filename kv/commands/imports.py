"""Commands that fill an empty cluster with another store's keys, keeping their revisions.

From BeginImport to FinishImport, all other access to keys and leases fails with IMPORTING, and no
lease expires. These commands cannot be part of a transaction (decision 0081).
"""

from hashlib import sha256
from typing import NamedTuple

from msgspec import msgpack

from ...messages.history import Record, Row
from .command import Key, Sliced, Txn, Value
from .internal import InternalView
from .spec import Cost, Kind, Scope, declare


@declare(
    51,
    Kind.WRITE,
    Scope.CLUSTER,
    needs_admin=True,
    is_nestable=False,
    audit=("import.begin", "revision"),
)
class BeginImport(NamedTuple):
    """Raise the store's revision to `revision`, and close the store to clients.

    `fingerprint` identifies the data. Repeating the command for an unfinished import has no effect.
    """

    fingerprint: int
    revision: int

    def apply(self, txn: Txn) -> bool:
        txn.admin().importer().begin(self.fingerprint, self.revision)
        return True


@declare(52, Kind.WRITE, Scope.CLUSTER, adds_data=True, needs_admin=True, is_nestable=False)
class ImportLease(NamedTuple):
    """Store a lease that has no owner. Returns False if it was already imported."""

    lease: int
    ttl_ms: int

    def apply(self, txn: Txn) -> bool:
        return txn.admin().importer().add_lease(self.lease, self.ttl_ms)


@declare(53, Kind.WRITE, Scope.CLUSTER, adds_data=True, needs_admin=True, is_nestable=False)
class ImportKey(NamedTuple):
    """Store a key in the default space. Returns False if it was already imported."""

    key: Key
    create_revision: int
    mod_revision: int
    version: int
    value: Value
    lease: int

    def apply(self, txn: Txn) -> bool:
        record = Record(
            self.create_revision, self.mod_revision, self.version, self.value, self.lease
        )
        return txn.admin().importer().add_key(self.key, record)


@declare(56, Kind.WRITE, Scope.CLUSTER, adds_data=True, needs_admin=True, is_nestable=False)
class ImportEvent(NamedTuple):
    """Record that the imported revision wrote a key, or deleted it if it was not imported.

    Events follow all keys, in order of `offset` from 0. Returns False if it was already imported.
    """

    key: Key
    offset: int

    def apply(self, txn: Txn) -> bool:
        return txn.admin().importer().add_event(self.key, self.offset)


@declare(
    54,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=True,
    cost=Cost.HEAVY,
    on_full_disk=True,
    needs_admin=True,
    is_nestable=False,
)
class HashImport(NamedTuple):
    """Read all leases and keys back, and return their `ImportHash`."""

    def apply(self, view: InternalView) -> Sliced[bytes]:
        return view.import_hash()


@declare(
    55, Kind.WRITE, Scope.CLUSTER, needs_admin=True, is_nestable=False, audit=("import.finish",)
)
class FinishImport(NamedTuple):
    """Open the store to clients, and start the TTLs of all leases.

    A watch can start at the imported revision only if all of its events have been imported.
    """

    event_count: int = 0  # 0 if the events are unknown

    def apply(self, txn: Txn) -> bool:
        txn.admin().importer().finish(self.event_count)
        return True


class ImportHash:
    """The SHA-256 of all leases in order of ID, followed by all keys in order."""

    def __init__(self) -> None:
        self._hash = sha256()

    def add(self, fields: tuple[int, int] | Row) -> None:
        """Add the fields of an `ImportLease` or an `ImportKey`."""
        self._hash.update(msgpack.encode(fields))

    def digest(self) -> bytes:
        return self._hash.digest()
