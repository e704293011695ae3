"""Executes the commands of kv/commands/imports.py."""

from typing import Protocol

from ...messages.access import USERS
from ...messages.errors import ErrorCode
from ...messages.history import KEY, KeyRange, Record, position_of, split_position
from ...messages.meta import DEFAULT_SPACE, INDEX_DATABASE, INITIAL_REVISION, ClosedBy, expiry_key
from ..commands.command import Rejected, Sliced, complete
from ..commands.compact import REVISION_MAX
from ..commands.imports import ImportHash
from ..commands.internal import InternalTxn
from . import index
from .interface import Machine
from .leases import LeaseState, encode_lease
from .system import Catalog


class ImportTxn(InternalTxn, Protocol):
    """What an import needs from a `WriteTxn`."""

    catalog: Catalog
    machine: Machine

    def lease(self, lease: int) -> LeaseState | None: ...
    def check_quota(self) -> None: ...
    def update_catalog(self, catalog: Catalog) -> None: ...
    def write_index(self, key: bytes, value: bytes | None) -> None: ...


class Importer:
    """Writes imported data. It cannot be rolled back, so each method checks before it writes."""

    def __init__(self, txn: ImportTxn) -> None:
        self._txn = txn
        self._machine = txn.machine
        self._keyspace = txn.machine.keyspaces[DEFAULT_SPACE.database]

    def begin(self, fingerprint: int, revision: int) -> None:
        txn, machine = self._txn, self._machine
        if txn.backups.closed_by:
            is_repeated = (fingerprint, revision) == (txn.backups.import_fingerprint, txn.revision)
            if not (txn.backups.is_importing and is_repeated):
                raise Rejected(ErrorCode.IMPORTING)
            return
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        spaces = {*txn.catalog.spaces, *txn.regions.spaces} - {DEFAULT_SPACE.name, USERS}
        # Clients may have seen the current revision, so it must not get different contents.
        is_unused = revision > txn.revision or revision == txn.revision == INITIAL_REVISION
        if spaces or self._keyspace.live_keys or len(machine.leases) or not is_unused:
            raise Rejected(ErrorCode.NOT_EMPTY)
        txn.check_quota()
        # Deleted keys may have left history. Otherwise the revision may stay the same, and a paused
        # read would not notice that its keyspace was replaced.
        if self._keyspace.last:
            machine.keyspaces.clear(DEFAULT_SPACE.database)
        machine.raise_revision(revision, keep_events=True)
        record = txn.backups._replace(import_fingerprint=fingerprint, closed_by=ClosedBy.IMPORT)
        txn.update_catalog(txn.catalog._replace(backups=record))

    def add_lease(self, lease: int, ttl_ms: int) -> bool:
        txn, leases = self._txn, self._machine.leases
        if not (txn.backups.is_importing and lease and ttl_ms):
            raise Rejected(ErrorCode.BAD_REQUEST)
        if leases.get(lease):
            return False
        txn.check_quota()
        state = LeaseState(ttl_ms, txn.now_ms, None)
        txn.write_index(index.lease_key(lease), encode_lease(state))
        leases.commit({lease: state}, leases.last_id)
        return True

    def add_key(self, key: bytes, record: Record) -> bool:
        txn, keyspace = self._txn, self._keyspace
        if not (txn.backups.is_importing and record.is_possible_at(txn.revision)):
            raise Rejected(ErrorCode.BAD_REQUEST)
        if keyspace.record(key, value=False):
            return False
        if self._event_count():
            raise Rejected(ErrorCode.BAD_REQUEST)
        txn.check_quota()
        if record.lease:
            if txn.lease(record.lease) is None:
                raise Rejected(ErrorCode.LEASE_NOT_FOUND)
            txn.write_index(expiry_key(record.lease, DEFAULT_SPACE.id, key), b"")
        keyspace.restore(key, record)
        # The apply loop hashes only the changes of new revisions.
        complete(self._machine.hashes.add_changes(keyspace, keyspace.last))
        return True

    def add_event(self, key: bytes, offset: int) -> bool:
        txn, keyspace, count = self._txn, self._keyspace, self._event_count()
        record = keyspace.record(key, value=False)
        is_older = record is not None and record.mod_revision < txn.revision
        if not txn.backups.is_importing or is_older or offset > count:
            raise Rejected(ErrorCode.BAD_REQUEST)
        if offset < count:
            return False
        txn.check_quota()
        keyspace.restore_event(key, position_of(txn.revision, offset))
        complete(self._machine.hashes.add_changes(keyspace, keyspace.last))
        return True

    def finish(self, event_count: int) -> None:
        txn = self._txn
        if not txn.backups.is_importing:
            raise Rejected(ErrorCode.BAD_REQUEST)
        has_all_events = 0 < event_count == self._event_count() or txn.revision == INITIAL_REVISION
        self._machine.raise_revision(txn.revision, keep_events=has_all_events)
        self._machine.leases.renew_all(txn.now_ms)
        record = txn.backups._replace(closed_by=ClosedBy.NOTHING)
        txn.update_catalog(txn.catalog._replace(backups=record))

    def _event_count(self) -> int:
        revision, offset = split_position(self._keyspace.last or position_of(0, 0))
        return offset + 1 if revision else 0


def hash_import(machine: Machine) -> Sliced[bytes]:
    """Return the `ImportHash` of the stored leases and keys."""
    stored = ImportHash()
    rest: KeyRange | None = index.LEASES
    while rest is not None:
        rows, rest, work = machine.keyspaces[INDEX_DATABASE].scan(*rest, values=False)
        for row in rows:
            lease = index.number_in(row[KEY])
            if state := machine.leases.get(lease):
                stored.add((lease, state.ttl_ms))
        yield work
    rest = b"", b""
    while rest is not None:
        rows, rest, work = machine.keyspaces[DEFAULT_SPACE.database].scan(*rest)
        for row in rows:
            stored.add(row)
        yield work + len(rows)
    return stored.digest()
