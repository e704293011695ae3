"""Which past revisions of a region are readable, and which ones storage has to keep."""

from typing import Protocol

from ...messages.access import USERS
from ...messages.meta import INDEX_DATABASE, INITIAL_REVISION, Space
from .system import Catalog

USERS_HISTORY = 1_000
"""How many past revisions of the users space stay readable."""


class _CurrentState(Protocol):
    revision: int
    users_revision: int
    index_revision: int
    catalog: Catalog


class Retention:
    """The start of a region's history. kv/region/compaction.py decides when to advance it.

    Attributes:
        compacted: Reads before this revision fail with COMPACTED.
        start: Storage keeps the state at this revision, and all later changes.
    """

    def __init__(self, machine: _CurrentState, compacted: int = 0, start: int = 0) -> None:
        self.compacted = compacted
        self.start = start
        self._machine = machine
        # The rest is not replicated.
        self._deleted_below = start
        self._scanned: int | None = None

    def has_history_before(self, revision: int) -> bool:
        """Return whether a compaction at `revision` would discard anything."""
        return revision > max(self.start, INITIAL_REVISION)

    def oldest_retained(self, space: Space) -> int:
        """Return the oldest revision at which storage still has a keyspace's state.

        After a compaction at revision R, this is R - 1, because a watch may still ask for the
        events of R together with each key's previous value.
        """
        return max(self._retention(space), space.create_revision)

    def has_events(self, space: Space, after: int) -> bool:
        """Return whether this replica still stores the events after a revision."""
        oldest = max(
            self._deleted_below, self._machine.revision - space.history, space.create_revision
        )
        return space.name != USERS and after >= oldest

    def oldest_readable(self, space: Space, offset: int = 0) -> int:
        """Return the oldest revision at which clients can read a keyspace.

        A nonzero `offset` marks a read of the state partway through a transaction. Such a read
        specifies the revision before the transaction, so it may use the revision just before the
        keyspace was created.
        """
        compacted = 0 if space.name == USERS else self.compacted
        created = space.create_revision - 1 if offset else space.create_revision
        return max(self._retention(space), compacted, created)

    def _retention(self, space: Space) -> int:
        """Return the revision up to which storage may discard old versions of a keyspace's keys."""
        if space.name == USERS:
            return max(0, self._machine.users_revision - USERS_HISTORY)
        return max(self.start, self._machine.revision - space.history)

    def by_database(self) -> dict[int, int]:
        """Return a dict from LMDB database number to the oldest revision that a flush must keep."""
        spaces = self._machine.catalog.spaces.values()
        retention = {space.database: self._retention(space) for space in spaces}
        return retention | {INDEX_DATABASE: self._machine.index_revision}

    def on_flush_started(self) -> None:
        """Stop relying on compacted history, which the flush that is starting may delete."""
        self._deleted_below = self.start

    def take_unfinished_scan(self) -> int | None:
        """Return the oldest revision that a scan has needed since the last call, if any."""
        scanned = self._scanned
        self._scanned = None
        return scanned

    def on_unfinished_scan(self, revision: int) -> None:
        """Record that a paginated scan still needs `revision`, so that compaction is delayed."""
        self._scanned = min(revision, self._scanned or revision)

    def compact(self, revision: int, *, keep_events: bool) -> None:
        """Discard the key versions that are older than `revision`.

        With `keep_events`, a watch can still receive the events of `revision` itself.
        """
        self.compacted = max(self.compacted, revision)
        self.start = max(self.start, revision - 1 if keep_events else revision)

    def discard_all(self, *, keep_events: bool) -> None:
        """Compact up to the current revision, also for the watches that are catching up."""
        self.compact(self._machine.revision, keep_events=keep_events)
        self._deleted_below = self.start
