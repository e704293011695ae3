"""Writes and reads the audit files in a data directory, which have one JSON object per line.

Each node has one file for changes and one for rate-limited attempts, so that a flood of attempts
cannot rotate the changes away.
"""

import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..platforms.files import sync, sync_directory
from .logging import EventLog, stamp

if TYPE_CHECKING:  # the supervisor lists the files, and must not load the commands
    from ..kv.audit.auditor import Auditor
    from ..kv.audit.records import AuditRecord

CHANGES, ATTEMPTS, PREVIOUS = ".changes.audit", ".attempts.audit", ".1"

UNWRITTEN_MAX = 10_000
"""How many records wait in memory while their file cannot be written."""

_ID = re.compile(rb'"id": "([0-9a-f.]+)"}\n')


def audit_files(data: Path, node: str | None = None) -> list[Path]:
    """Return the existing audit files of one node, or of all nodes."""
    suffixes = (kind + age for kind in (CHANGES, ATTEMPTS) for age in (PREVIOUS, ""))
    files = ((path, suffix) for suffix in suffixes for path in sorted(data.glob(f"*{suffix}")))
    return [path for path, suffix in files if node in (None, path.name.removesuffix(suffix))]


class AuditLog:
    """Writes one node's records to its audit files, and copies them to its event log.

    `auditor` is told about each record that is lost.
    """

    def __init__(
        self, data: Path, node: str, bytes_max: int, log: EventLog, auditor: Auditor
    ) -> None:
        self._node = node
        self._auditor = auditor
        self._log = log
        self._changes = _File(data / f"{node}{CHANGES}", bytes_max, is_synced=True)
        self._attempts = _File(data / f"{node}{ATTEMPTS}", bytes_max, is_synced=False)
        self._failures = 0
        self._written_before: set[bytes] = set()  # a restarted node applies some entries again
        for age in (PREVIOUS, ""):
            with suppress(OSError):
                content = (data / f"{node}{CHANGES}{age}").read_bytes()
                self._written_before.update(_ID.findall(content))

    def write(self, records: Iterable[AuditRecord] = ()) -> None:
        """Write records, after any that an earlier call failed to write.

        A failure is only logged, because a node with a full disk must still accept the changes
        that free space.
        """
        for record in records:
            if record.id.encode() not in self._written_before:
                self._add(record)
        for file in (self._changes, self._attempts):
            try:
                file.flush()
            except OSError:
                self._failures += 1
                self._log.report_growth("audit_file_unwritable", {"writes": self._failures})
                self._auditor.on_dropped(file.drop_excess())

    def _add(self, record: AuditRecord) -> None:
        try:
            fields = self._fields(record)
            (self._attempts if record.attempts else self._changes).add(fields)
            self._log.audit(fields)
        except Exception as error:  # noqa: BLE001
            self._auditor.on_bug(error)

    def _fields(self, record: AuditRecord) -> dict[str, object]:
        return {
            "time": stamp(record.time_ms),
            "node": self._node,
            "actor": record.actor,
            "source": record.source or None,
            "action": record.action,
            "outcome": record.outcome,
            "details": record.details,
            "count": record.attempts or 1,
            "id": record.id or None,
        }


class _File:
    def __init__(self, path: Path, bytes_max: int, *, is_synced: bool) -> None:
        self._path = path
        self._bytes_max = bytes_max
        self._is_synced = is_synced
        self._unwritten: list[bytes] = []

    def add(self, fields: dict[str, object]) -> None:
        self._unwritten.append(json.dumps(fields).encode() + b"\n")

    def flush(self) -> None:
        if self._unwritten:
            self._append(b"".join(self._unwritten))
            self._unwritten.clear()

    def drop_excess(self) -> int:
        """Drop the newest records if too many are waiting, and return how many."""
        excess = len(self._unwritten[UNWRITTEN_MAX:])
        del self._unwritten[UNWRITTEN_MAX:]
        return excess

    def _append(self, lines: bytes) -> None:
        if self._path.exists() and self._path.stat().st_size >= self._bytes_max:
            self._path.replace(f"{self._path}{PREVIOUS}")
        descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        size = os.fstat(descriptor).st_size
        try:
            if size and os.pread(descriptor, 1, size - 1) != b"\n":  # a crash tore the last line
                lines = b"\n" + lines
            while lines:
                lines = lines[os.write(descriptor, lines) :]
            if self._is_synced:
                sync(descriptor)
                if not size:
                    sync_directory(self._path.parent)
        except OSError:
            os.ftruncate(descriptor, size)  # the next attempt writes all of the lines again
            raise
        finally:
            os.close(descriptor)


class AuditReader:
    """Follows the audit files of one node or of all nodes, across rotations."""

    def __init__(self, data: Path, node: str | None = None) -> None:
        self._data = data
        self._node = node
        self._offsets: dict[bytes, int] = {}  # by a file's first line, which survives a rename
        self._seen: set[str] = set()

    def new_records(self) -> list[dict[str, Any]]:
        """Return the unread records by time. A change appears once, however many nodes have it."""
        found: list[dict[str, Any]] = []
        for path in audit_files(self._data, self._node):
            with suppress(FileNotFoundError):  # it is being rotated
                found += self._read(path)
        records = []
        for record in sorted(found, key=itemgetter("time")):
            if not record["id"] or record["id"] not in self._seen:
                self._seen.add(record["id"])
                records.append(record)
        return records

    def _read(self, path: Path) -> Iterator[dict[str, Any]]:
        with path.open("rb") as file:
            first_line = file.readline()
            if not first_line.endswith(b"\n"):
                return
            file.seek(self._offsets.get(first_line, 0))
            *lines, unfinished = file.read().split(b"\n")
            self._offsets[first_line] = file.tell() - len(unfinished)
        for line in lines:
            with suppress(ValueError):  # a line that a crash tore
                yield json.loads(line)
