"""Restores some of a backup's keys into a cluster that keeps serving.

Each key is compared with the cluster's, and then written by an ordinary conditional write. Nothing
is deleted, and a client that writes a key after the comparison keeps its value.
"""

import math
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import Enum
from typing import NamedTuple, Self

from ..client import Clerk, Item, Request, op
from ..client.admin.revisions import LONG_CLOCK
from ..kv.clerk.explain import show_key
from ..kv.clerk.op.values import key_range, space_name
from ..kv.commands.audit import RecordRegionRestore
from ..messages.access import USERS
from .create import LIST_SPACES, OnProgress
from .file import BackupError, BackupReader, Entry
from .leases import RestoredLeases
from .lifetime import Lifetime, Skip
from .sharded import OnSlowSplit, split_space
from .steps import create_space

EXAMPLES_MAX = 3

LOOKUPS_MAX = 100
"""How many keys are read at once. Their values may be much larger than those in the backup."""


class Selection(NamedTuple):
    """The keys to restore: the range `[start, end)` of one space."""

    description: str
    space: bytes
    start: bytes
    end: bytes
    region: int = 0  # if the range is that of a region

    @classmethod
    def of_prefix(cls, space: bytes, prefix: bytes) -> Self:
        description = f"space {space.decode(errors='replace')}" if space else "the default space"
        if prefix:
            description = f"prefix {show_key(prefix).removeprefix('b')} in {description}"
        return cls(description, space, *key_range(prefix))

    @classmethod
    def of_region(cls, clerk: Clerk, backup: BackupReader, region: int) -> Self:
        """Select a region. Raise `BackupError` if it is unknown, or its space was not backed up."""
        regions = clerk.admin.regions(include_sealed=True)  # it may split before a retry
        info = next((each for each in regions if each.id == region), None)
        if info is None:
            raise BackupError(f"no sharded space has a region {region}: see `kvorum region list`")
        for space in backup.summary.spaces:
            if space.name.decode(errors="replace") == info.space:
                return cls(f"region {region}", space.name, info.start, info.end, region)
        raise BackupError(f"region {region} is in space {info.space}, which is not in the backup")


class KeyState(Enum):
    """How the cluster's key compares with the backup's."""

    MISSING = "missing"
    DIFFERENT = "different"
    EQUAL = "equal"
    LEASED = Skip.LEASED.value  # in the backup, or now: writing it would take over a lock
    EXPIRED = Skip.EXPIRED.value


class SelectiveRestore:
    """Compares the selected keys with the cluster, or restores them. Creating it writes nothing.

    Attributes:
        key_count: The number of selected keys in the backup.
        is_space_missing: Whether the cluster lacked the space at the start.
        found: The number of keys that were found in each state.
        examples: The first few of those keys.
        written: How many of those keys were written.

    Raises:
        BackupError: The selection matches nothing in the backup, or is that of the users.
    """

    def __init__(self, clerk: Clerk, backup: BackupReader, selection: Selection) -> None:
        name = selection.space
        if name == USERS:
            raise BackupError("users and roles can be restored only with the whole backup")
        self._clerk = clerk.space(name)
        self._backup = backup
        self._saved_at = (backup.header.created_at_us or 0) / 1e6
        self._selection = selection
        self.key_count = sum(map(len, self._batches()))
        saved = {space.name: space for space in backup.summary.spaces}
        # A named space or a region is a match even if it had no keys.
        may_be_empty = selection.region or (name and not selection.start)
        if name not in saved or not (self.key_count or may_be_empty):
            raise BackupError(
                f"the backup has no keys of {selection.description}, so nothing was written:"
                " `kvorum backup inspect FILE` lists its spaces"
            )
        self._space = saved[name]
        existing = {b"", *(each.name for each in clerk.call(LIST_SPACES))}
        self.is_space_missing = name not in existing
        self.found: Counter[KeyState] = Counter()
        self.examples: dict[KeyState, list[bytes]] = {state: [] for state in KeyState}
        self.written: Counter[KeyState] = Counter()

    def compare(self, on_progress: OnProgress) -> None:
        """Count the keys in each state, and write nothing."""
        for entries in self._batches():
            items = [None] * len(entries) if self.is_space_missing else self._look_up(entries)
            for entry, item in zip(entries, items, strict=True):
                state, _ = self._plan(entry, item)
                self._count(entry, state)
            on_progress(len(entries))

    def run(self, on_progress: OnProgress, on_slow_split: OnSlowSplit, *, force: bool) -> None:
        """Create the missing space and keys. With `force`, also overwrite different keys."""
        if region := self._selection.region:
            record = RecordRegionRestore(space_name(self._space.name), region)
            self._clerk.space("").call(Request(record))
        if self.is_space_missing and create_space(self._clerk, self._backup, self._space):
            split_space(self._clerk, self._space, on_slow_split)
        with self._leases() as leases:
            for entries in self._batches():
                self._restore(entries, leases, force=force)
                on_progress(len(entries))

    def _batches(self) -> Iterator[list[Entry]]:
        selection = self._selection
        return self._backup.entries_in(selection.space, selection.start, selection.end)

    @contextmanager
    def _leases(self) -> Iterator[RestoredLeases]:
        """Recreate the leases of a region, whose recovery has ended them. Others get none."""
        batches = self._batches() if self._selection.region else ()
        entries = (entry for batch in batches for entry in batch)
        leases = RestoredLeases(self._clerk, entries, LONG_CLOCK.fresh_revision(0))
        leases.create(end_originals=False)
        try:
            yield leases
        finally:
            # Give the leases their real TTLs even after an error. A second attempt chooses other
            # IDs, so these leases would otherwise keep their keys for `HOLD_MS`.
            leases.start()

    def _restore(self, entries: Sequence[Entry], leases: RestoredLeases, *, force: bool) -> None:
        states = []
        writes = []
        for entry, item in zip(entries, self._look_up(entries), strict=True):
            state, copy = self._plan(entry, item)
            self._count(entry, state)
            if state is KeyState.MISSING or (state is KeyState.DIFFERENT and force):
                is_unchanged = op.mod_revision(entry.key) == (item.mod_revision if item else 0)
                states.append(state)
                writes.append(op.txn([is_unchanged], [leases.put(copy)]))
        for state, result in zip(states, self._clerk.batch(writes), strict=True):
            self.written[state] += result.succeeded

    def _look_up(self, entries: Sequence[Entry]) -> Iterator[Item | None]:
        for start in range(0, len(entries), LOOKUPS_MAX):
            part = entries[start : start + LOOKUPS_MAX]
            yield from self._clerk.batch(op.lookup(entry.key) for entry in part)

    def _plan(self, entry: Entry, item: Item | None) -> tuple[KeyState, Entry]:
        """Return a key's state, and the entry to write. A region gets its keys as they were."""
        if not self._selection.region:
            ttl = Skip.LEASED if item and item.lease else self._remaining(entry)
            if isinstance(ttl, Skip):
                return KeyState(ttl.value), entry
            if ttl is not None:
                entry = entry._replace(ttl_ms=math.ceil(1000 * ttl))
        if item is None:
            return KeyState.MISSING, entry
        return KeyState.EQUAL if item.value == entry.value else KeyState.DIFFERENT, entry

    def _remaining(self, entry: Entry) -> float | Skip | None:
        ttl_s = entry.ttl_ms / 1000
        lifetime = Lifetime(bool(entry.lease), ttl_s or None, expires_at=self._saved_at + ttl_s)
        return lifetime.remaining(time.time())

    def _count(self, entry: Entry, state: KeyState) -> None:
        self.found[state] += 1
        if len(self.examples[state]) < EXAMPLES_MAX:
            self.examples[state].append(entry.key)
