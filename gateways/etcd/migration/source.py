"""Reads the current keys, leases, users and roles from a snapshot of etcd 3.4 to 3.7."""

import os
import sqlite3
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from itertools import count
from typing import BinaryIO

from google.protobuf.message import DecodeError

from ....kv.clerk.op.values import TTL_S_MAX
from ....kv.commands.command import Key, Value
from ....kv.commands.imports import ImportEvent, ImportKey, ImportLease
from ....messages.history import Record
from ....messages.meta import INITIAL_REVISION
from ..bbolt import StoreReader
from ..protobuf import snapshotpb_pb2 as pb
from ..protobuf.mvccpb_pb2 import KeyValue
from ..services.lease import TTL_S_MIN
from ..snapshot import NUMBER
from . import MigrationError

OnProgress = Callable[[str, int, int], None]
"""Receives the name of the current step, the work that is done, and the step's total work."""

HASH_BYTES, SECTOR_BYTES = 32, 512
"""A snapshot is a database of whole sectors, followed by its SHA-256."""

READ_BYTES = 1_048_576

REVISION_BYTES = 17
"""The length of a row's key in the key bucket. That of a deletion has one more byte."""


@contextmanager
def open_snapshot(
    file: BinaryIO, name: str, on_progress: OnProgress, *, needs_hash: bool = True
) -> Iterator[EtcdSnapshot]:
    """Check a whole snapshot file, and yield its contents.

    Raises:
        MigrationError: The file is truncated, damaged or not a snapshot.
    """
    if not file.seekable():
        raise MigrationError(f"{name} is a pipe: copy the snapshot to a file first")
    # Without a name, SQLite uses a temporary file and a small cache.
    with closing(sqlite3.connect("")) as index:
        try:
            store = StoreReader(file)
            if not _verify_hash(file, on_progress) and needs_hash:
                raise MigrationError(
                    f"{name} has no checksum, so it is truncated or was copied from etcd's data"
                    " directory. To import such a copy, pass --skip-hash-check"
                )
            snapshot = EtcdSnapshot(store, index, on_progress)
        except (ValueError, struct.error, DecodeError) as error:
            raise MigrationError(f"{name} is damaged or not an etcd snapshot: {error}") from None
        except sqlite3.Error as error:
            raise MigrationError(f"cannot write a temporary file in TMPDIR: {error}") from None
        yield snapshot


def _verify_hash(file: BinaryIO, on_progress: OnProgress) -> bool:
    """Return whether the file ends with a hash. Raise ValueError if that hash is wrong."""
    size = file.seek(0, os.SEEK_END)
    if size % SECTOR_BYTES == 0:
        return False
    file.seek(0)
    digest, end = sha256(), size - HASH_BYTES
    for offset in range(0, end, READ_BYTES):
        digest.update(file.read(min(READ_BYTES, end - offset)))
        on_progress("checking the snapshot", offset, end)
    if file.read() != digest.digest():
        raise ValueError("its checksum does not match")
    return True


class EtcdSnapshot:
    """The state that etcd would serve after restoring a snapshot.

    etcd stores a row for each change, in order of revision. `index` gets the location of each key's
    last row, so that neither keys nor values have to fit in memory.

    Attributes:
        revision: The store's revision.
        key_count: The number of current keys.
        event_count: The number of events of `revision`, or 0 if they cannot be reproduced.
        leases: All leases, in order of ID.
        renumbered: The new ID of each lease with a negative ID, which Kvorum does not support.
    """

    def __init__(
        self, store: StoreReader, index: sqlite3.Connection, on_progress: OnProgress
    ) -> None:
        self._store, self._index = store, index
        self.users = [pb.User.FromString(row.value) for row in store.rows(b"authUsers")]
        self.roles = [pb.Role.FromString(row.value) for row in store.rows(b"authRoles")]
        settings = {row.key: row.value for row in (*store.rows(b"auth"), *store.rows(b"meta"))}
        self.is_auth_enabled = settings.get(b"authEnabled", b"\0") != b"\0"
        # A compaction, even an unfinished one, may have removed the rows of the last revisions.
        compactions = [
            NUMBER.unpack_from(settings[name])[0]
            for name in (b"scheduledCompactRev", b"finishedCompactRev")
            if name in settings
        ]
        self.revision: int = max([self._index_keys(on_progress), *compactions])
        self.key_count: int = index.execute("SELECT count(*) FROM keys").fetchone()[0]
        events, keys = index.execute("SELECT count(*), count(DISTINCT key) FROM events").fetchone()
        # A compaction may have removed deletions, and Kvorum has one event per key and revision.
        self.event_count: int = events if events == keys and self.revision not in compactions else 0
        leases = (pb.Lease.FromString(row.value) for row in store.rows(b"lease"))
        self._ttls = {lease.id: min(max(lease.ttl, TTL_S_MIN), TTL_S_MAX) for lease in leases}
        if 0 in self._ttls:
            raise ValueError("a lease has no ID")
        free_ids = (lease for lease in count(1) if lease not in self._ttls)
        self.renumbered = {lease: next(free_ids) for lease in self._ttls if lease < 0}
        self.leases = sorted(
            ImportLease(self._lease_id(lease), 1_000 * ttl) for lease, ttl in self._ttls.items()
        )

    def read_keys(self) -> Iterator[ImportKey]:
        """Yield the current keys in order."""
        for start, size in self._index.execute("SELECT start, size FROM keys ORDER BY key"):
            try:
                kv = KeyValue.FromString(self._store.read(start, size))
            except ValueError, DecodeError:
                raise MigrationError("the snapshot file changed while it was being read") from None
            revisions = kv.create_revision, kv.mod_revision, kv.version
            yield ImportKey(Key(kv.key), *revisions, Value(kv.value), self._lease_id(kv.lease))

    def read_events(self) -> Iterator[ImportEvent]:
        """Yield the events of the last revision in order, if they can be reproduced."""
        query = "SELECT key FROM events ORDER BY rowid LIMIT ?"
        for offset, (key,) in enumerate(self._index.execute(query, (self.event_count,))):
            yield ImportEvent(key, offset)

    def _lease_id(self, lease: int) -> int:
        # As in etcd, a key whose lease is missing never expires.
        return self.renumbered.get(lease, lease) if lease in self._ttls else 0

    def _index_keys(self, on_progress: OnProgress) -> int:
        """Fill the index, and return the revision of the last change."""
        execute, revision, done = self._index.execute, INITIAL_REVISION, 0
        execute("CREATE TABLE keys (key BLOB PRIMARY KEY, start, size) WITHOUT ROWID")
        execute("CREATE TABLE events (key BLOB)")
        for row in self._store.rows(b"key"):
            previous = revision
            (revision,), kv = NUMBER.unpack_from(row.key), KeyValue.FromString(row.value)
            if revision != previous:
                execute("DELETE FROM events")
            if kv.key:
                execute("INSERT INTO events VALUES (?)", (kv.key,))
            record = Record(kv.create_revision, kv.mod_revision, kv.version, b"")
            if len(row.key) > REVISION_BYTES:
                execute("DELETE FROM keys WHERE key = ?", (kv.key,))
            elif kv.key and record.is_possible_at(revision):
                execute("REPLACE INTO keys VALUES (?, ?, ?)", (kv.key, row.start, len(row.value)))
            elif row.value:  # `etcdutl snapshot restore --bump-revision` writes an empty row
                raise ValueError(f"the key at revision {revision} is invalid")
            done += len(row.value)
            on_progress("reading the snapshot", done, self._store.size)
        return revision
