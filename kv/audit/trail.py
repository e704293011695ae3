"""Collects audit records while a log entry is applied. Every replica derives the same ones."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple
from zlib import crc32

from ...messages.access import AUTH_ENABLED, USERS
from ...messages.client import Operation
from ...messages.errors import ErrorCode
from ...messages.hello import node_of
from ...messages.history import KEY, VALUE, VERSION, Position, Row, position_of
from ...messages.payload import AuditedWrite, SessionWrite
from ...messages.peer import Entry, Membership
from ..commands import decode
from ..state.keyspace import Keyspace
from .records import (
    CLUSTER,
    Action,
    AuditRecord,
    actor_of,
    describe_attempt,
    describe_executed,
    describe_users_change,
)

_USERS_SPACE_CREATED = "space.create", {"name": USERS.decode()}


class Attempt(NamedTuple):
    """A write whose record is rate-limited, because it failed or any user could repeat it."""

    request: SessionWrite
    action: Action
    code: int


class AuditTrail:
    """The records of the entry that is being applied.

    Attributes:
        changes: What the entry has changed, in order.
        attempts: The entry's other writes that need a record.
        errors: The bugs that have cost a record. Raising them would leave the entry half applied,
            so the owner contains them afterwards.
    """

    def __init__(self) -> None:
        self.changes: list[AuditRecord] = []
        self.attempts: list[Attempt] = []
        self.errors: list[Exception] = []

    def add(self, request: SessionWrite | None, action: Action) -> None:
        """Record a change that `request` made, or with None, one that the cluster made itself."""
        with self._recording():
            record = AuditRecord(actor_of(request.user) if request else CLUSTER, "", *action)
            if isinstance(request, AuditedWrite):
                record = record._replace(source=request.source, time_ms=request.time_ms)
            self.changes.append(record)

    def on_executed(
        self, request: SessionWrite, operation: Operation, result: object, *, is_admin: bool
    ) -> None:
        with self._recording():
            for action in describe_executed(decode(operation), result):
                if not is_admin:
                    self.attempts.append(Attempt(request, action, ErrorCode.OK))
                elif action != _USERS_SPACE_CREATED:  # a side effect of the first user or role
                    self.add(request, action)

    def on_rejected(self, request: SessionWrite, operation: Operation, code: int) -> None:
        with self._recording():
            self.attempts.append(Attempt(request, describe_attempt(operation), code))

    def on_users_changed(
        self, request: SessionWrite | None, users: Keyspace, revision: int
    ) -> None:
        """Record what a revision did to users and roles, whichever command or expiry caused it."""
        with self._recording():
            since: Position | None = position_of(revision, 0)
            while since is not None:
                chunk = users.events(b"", b"", since, position_of(revision + 1, 0), previous=True)
                for new, old in zip(chunk.rows, chunk.previous, strict=True):
                    if new[KEY] != AUTH_ENABLED:
                        self.add(request, describe_users_change(new[KEY], _value(old), _value(new)))
                since = chunk.resume

    def on_membership(self, membership: Membership) -> None:
        with self._recording():
            if not membership.outgoing:  # a joint configuration is only a step toward the next
                voters = sorted(map(node_of, membership.voters))
                learners = sorted(map(node_of, membership.learners))
                self.add(None, ("raft.reconfigure", {"voters": voters, "learners": learners}))

    def take(self, index: int, entry: Entry) -> tuple[list[AuditRecord], list[Attempt]]:
        """Remove and return the changes and the attempts of the entry that was just applied."""
        # A cluster that is created again in the same directory reuses the log indexes.
        checksum = crc32(entry.payload)
        changes = [
            record._replace(id=f"{index}.{number}.{checksum:08x}")
            for number, record in enumerate(self.changes)
        ]
        attempts, self.changes, self.attempts = self.attempts, [], []
        return changes, attempts

    def take_errors(self) -> list[Exception]:
        errors, self.errors = self.errors, []
        return errors

    @contextmanager
    def _recording(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.errors.append(error)


def _value(row: Row | None) -> bytes | None:
    return row[VALUE] if row and row[VERSION] else None
