"""Writes an etcd snapshot to an empty cluster, and verifies the result."""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from ....client import Clerk, ErrorCode, NoSuchSpace, Request, op
from ....kv.clerk.explain import show_key
from ....kv.clerk.op.admin import backup_record
from ....kv.commands.command import Command, approximate_size
from ....kv.commands.imports import BeginImport, FinishImport, HashImport, ImportHash
from ....messages.access import AUTH_ENABLED, USERS, digest_of
from ....messages.client import LINEARIZABLE
from ....messages.health import health_of
from ....messages.packing import pack
from . import MigrationError
from .source import EtcdSnapshot, OnProgress
from .users import access_records

STATUS_TIMEOUT_S = 5.0

BATCH_BYTES, BATCH_COMMANDS = 4_194_304, 4_000

FINGERPRINT_BYTES = 7

KEY_OVERHEAD_BYTES = 250
"""About how much storage a key needs in addition to its value and two copies of its name."""


class Import:
    """One attempt to import a snapshot. Creating it writes nothing.

    Attributes:
        is_finished: Whether the cluster has imported this snapshot, and no key has changed since.
        warnings: How the result will differ from the source.

    Raises:
        MigrationError: The cluster cannot take the snapshot.
    """

    def __init__(self, clerk: Clerk, snapshot: EtcdSnapshot, on_progress: OnProgress) -> None:
        self._clerk, self._snapshot, self._on_progress = clerk, snapshot, on_progress
        revision, record = clerk.call(op.with_revision(backup_record()))
        self._hash = self._check_and_hash()
        self._records = access_records(snapshot, self._hash)
        contents = digest_of(pack((snapshot.revision, self._hash, self._records)))
        self._fingerprint = int.from_bytes(contents[:FINGERPRINT_BYTES])
        is_repeated = record.import_fingerprint == self._fingerprint
        if record.is_importing and not is_repeated:
            raise MigrationError(
                "the cluster holds an unfinished import of different data: repeat that import, or"
                " import into a new cluster"
            )
        self.is_finished = is_repeated and not record.is_importing and revision == snapshot.revision
        self.warnings = [
            f"lease {old} has a negative ID and is now lease {new}; its holder cannot renew it"
            for old, new in snapshot.renumbered.items()
        ]
        if self.is_finished:
            return
        if not record.is_importing and clerk.count():
            raise MigrationError(ErrorCode.NOT_EMPTY.message)
        self._check_access()

    def begin(self) -> None:
        """Close the cluster to clients. This fails unless it is empty or has begun this import."""
        self._clerk.call(Request(BeginImport(self._fingerprint, self._snapshot.revision)))

    def complete(self) -> None:
        """Write and verify all data, and open the cluster to clients."""
        clerk, snapshot = self._clerk, self._snapshot
        if self._records:
            clerk.call(op.create_space(USERS))
            clerk.space(USERS).batch(op.put(key, value) for key, value in self._records.items())
        self._write("importing leases", snapshot.leases, len(snapshot.leases))
        self._write("importing keys", snapshot.read_keys(), snapshot.key_count)
        self._on_progress("verifying", 0, 1)
        stored: bytes = clerk.call(Request(HashImport(), None, LINEARIZABLE))
        if stored != self._hash or not self._records.items() <= self._stored_records().items():
            raise MigrationError("the imported data differs from the source")
        # A deleted key may exceed the limit. The last revision is then compacted.
        if all(len(event.key) <= self._key_bytes_max for event in snapshot.read_events()):
            self._write("importing events", snapshot.read_events(), snapshot.event_count)
        clerk.call(Request(FinishImport(snapshot.event_count)))

    def _write(self, step: str, commands: Iterable[Command], total: int) -> None:
        done = 0
        for batch in _batches(commands):
            done += len(self._clerk.batch(map(Request, batch)))
            self._on_progress(step, done, total)

    def _check_and_hash(self) -> bytes:
        """Check the keys against the limits of every node, and return their `ImportHash`."""
        admin, snapshot, expected = self._clerk.admin, self._snapshot, ImportHash()
        nodes = [
            health_of(admin.counters(endpoint, timeout=STATUS_TIMEOUT_S))
            for endpoint, status in admin.statuses(timeout=STATUS_TIMEOUT_S).items()
            if status
        ]
        if not nodes:
            raise MigrationError("no node reported its limits; see `kvorum status`")
        self._key_bytes_max = min(_reported(node.settings.key_bytes_max) for node in nodes)
        for lease in snapshot.leases:
            expected.add(lease)
        longest_key, longest_value, live_bytes, stored_bytes = b"", (0, b""), 0, 0
        for done, row in enumerate(snapshot.read_keys()):
            expected.add(row)
            longest_key = max(longest_key, row.key, key=len)
            longest_value = max(longest_value, (len(row.value), row.key))
            live_bytes += len(row.key) + len(row.value)
            copies = 2 if snapshot.event_count and row.mod_revision == snapshot.revision else 1
            stored_bytes += copies * (2 * len(row.key) + len(row.value) + KEY_OVERHEAD_BYTES)
            self._on_progress("checking the limits", done, snapshot.key_count)
        value_bytes, its_key = longest_value
        for node in nodes:
            settings = node.settings
            if len(longest_key) > (limit := _reported(settings.key_bytes_max)):
                raise MigrationError(f"key {show_key(longest_key)} is longer than {limit:,} bytes")
            value = f"the value of {show_key(its_key)}"
            _check(settings.value_bytes_max, "limits.value_bytes_max", value, value_bytes)
            _check(settings.bytes_per_space, "quotas.bytes_per_space", "the data", live_bytes)
            _check(settings.quota_bytes, "storage.quota_bytes", "the data", stored_bytes)
            if stored_bytes > _reported(node.disk.free_bytes) + _reported(node.disk.file_bytes):
                raise MigrationError(f"a node's disk has no room for {stored_bytes:,} bytes")
        return expected.digest()

    def _check_access(self) -> None:
        stored, records = self._stored_records(), self._records
        if conflicts := [key for key, value in records.items() if stored.get(key, value) != value]:
            raise MigrationError(
                f"etcd and the cluster both have {_names(conflicts)}: delete them on one side"
            )
        if AUTH_ENABLED in records and self._clerk.target.credentials is None:
            raise MigrationError(
                "the import enables authentication, which would lock this command out: run it"
                " without --endpoints where cluster.key is readable, or as an administrator with"
                " --login or --kvorum-user"
            )
        if kept := stored.keys() - records.keys() - {AUTH_ENABLED}:
            self.warnings.append(f"the cluster keeps its own {_names(kept)}")
        if AUTH_ENABLED in stored and AUTH_ENABLED not in records:
            self.warnings.append("authentication stays enabled, although etcd had it disabled")

    def _stored_records(self) -> dict[bytes, bytes]:
        with suppress(NoSuchSpace):
            return {item.key: item.value for item in self._clerk.space(USERS).scan()}
        return {}


def _reported(limit: int | None) -> int:
    if limit is None:
        raise MigrationError("a node did not report its limits or disk space; see `kvorum doctor`")
    return limit


def _check(limit: int | None, setting: str, subject: str, size: int) -> None:
    if 0 < _reported(limit) < size:
        raise MigrationError(f"{subject} needs {size:,} bytes, but {setting} is {limit:,}")


def _names(keys: Iterable[bytes]) -> str:
    """Describe records of the users space, as in "role admin, user ann"."""
    return ", ".join(key.decode(errors="replace").replace("/", " ", 1) for key in sorted(keys))


def _batches(commands: Iterable[Command]) -> Iterator[list[Command]]:
    batch, size = list[Command](), 0
    for command in commands:
        batch.append(command)
        size += approximate_size(command)
        if size >= BATCH_BYTES or len(batch) == BATCH_COMMANDS:
            yield batch
            batch, size = [], 0
    yield batch
