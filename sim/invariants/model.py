"""A reference model of the store: one dict per revision. It is slow, but obviously correct.

It implements the interfaces of kv/commands/command.py, so the production commands run against it.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from typing import Any, Self

from ...kv.commands import decode
from ...kv.commands.command import Attachment, Rejected, Sliced, complete, execute
from ...kv.commands.compact import REVISION_MAX
from ...kv.commands.when_full import may_run_when_full
from ...kv.state.machine import EXPIRED_KEYS_MAX
from ...kv.state.members import MemberEditor
from ...kv.state.sharded.region_catalog import CatalogEditor
from ...kv.state.system import Catalog
from ...messages.backup_list import NO_BACKUPS, BackupList, with_backup
from ...messages.client import VALUE_BYTES_LIMIT, Operation, Result
from ...messages.errors import ErrorCode
from ...messages.history import Chunk, EventChunk, KeyRange, Record, Row
from ...messages.meta import DEFAULT_SPACE, NOSPACE, SPACES_MAX, Alarm, BackupRecord, Members, Space
from ...messages.payload import NO_QUOTAS, PeerFlags, Voters
from ...messages.peer import Membership
from ...messages.regions import NO_REGIONS, RegionCatalog, ShardedSpace

State = dict[bytes, Record]

Change = tuple[int, bytes, Record | None]
"""A space ID, a key, and the key's new record, or None if it was deleted."""

Expiry = tuple[int, int, bytes]
"""An entry in the index of leased and expiring keys: `(Record.expiry, space ID, key)`."""


class Contents:
    """The keys, leases and other data of the reference model.

    Each write modifies a copy, so that a rejected write can be rolled back by dropping the copy.
    """

    def __init__(self) -> None:
        self.spaces: Mapping[bytes, Space] = {DEFAULT_SPACE.name: DEFAULT_SPACE}
        self.last_space_id = DEFAULT_SPACE.id
        self.states: dict[int, State] = {DEFAULT_SPACE.id: {}}  # space ID -> its keys
        self.changes: tuple[Change, ...] = ()  # made by the write that produced these contents
        self.leases: dict[int, tuple[int, int]] = {}  # TTL and last renewal
        self.last_lease = 0
        self.orphans: tuple[Expiry, ...] = ()  # the leased and expiring keys of dropped spaces
        self.members: Members = {}
        self.outages: Mapping[int, int] = {}
        self.zones: Mapping[int, str] = {}
        self.alarms: tuple[Alarm, ...] = ()
        self.backups = BackupRecord()
        self.backup_list = NO_BACKUPS
        self.leader_transfer: int | None = None
        self.regions = NO_REGIONS

    def copy(self) -> Self:
        """Return a copy that can be changed independently."""
        other = copy(self)
        other.states = {space: dict(state) for space, state in self.states.items()}
        other.leases, other.changes = dict(self.leases), ()
        return other


class Model:
    """Executes operations and computes the results that the real store must produce."""

    def __init__(self) -> None:
        self.contents = Contents()
        self.history = dict.fromkeys((0, 1), self.contents)  # by revision
        self.revision = 1
        self.compacted = self.history_start = 0
        self.enforces_retention = True
        self.entry_wall_ms = 0
        self.value_bytes_max = VALUE_BYTES_LIMIT
        self.quotas = NO_QUOTAS
        self.full = 0  # as in the current log entry
        self._may_use_headroom = False
        self.membership = Membership()
        self.voters: Voters = ()
        self.peer_flags: PeerFlags = ()
        self.clock_ms = 0
        self.steps = 0
        self.grants = Counter[int]()  # by lease ID, including rejected writes
        self.deadlines_added = 0  # in the current entry, including rejected writes
        self.write: _Write | None = None  # set while a write is executing
        self.locked_keys: Callable[[], set[bytes]] = set  # their expiry is postponed
        self.pins: dict[tuple[bytes, int], int] = {}  # by key and the revision of its write
        self._all_renewed_ms = 0

    @property
    def state(self) -> State:
        """The keys of the default keyspace."""
        return self.contents.states[DEFAULT_SPACE.id]

    def read(self, operation: Operation) -> Any:  # noqa: ANN401 - any command's result
        """Execute a read and return its result."""
        return complete(execute(decode(operation), self))

    def charge_work(self, steps: int) -> None:
        pass  # simulated transactions are too small to reach the bound

    def try_put_all(self, _space: bytes | None, _items: object) -> bool:
        return False  # so that the store's shortcut is compared with single puts

    def charge_rewrite(self, size: int) -> None:
        pass  # simulated values are too small to reach the limit

    def do(self, operation: Operation, actual: Result | None = None) -> Result:
        """Execute a write and return its result. A rejected write is rolled back.

        The model keeps no record of the headroom. If a write needs some, the store's `actual`
        result says whether it got any.
        """
        self._may_use_headroom = may_run_when_full(operation)
        before, self.contents = self.contents, self.contents.copy()
        self.steps = 0
        self.write = write = _Write()
        try:
            value = complete(execute(decode(operation), self))
            self._check_growth(before, actual.code if actual else ErrorCode.OK)
        except Rejected as rejected:
            self.contents = before
            return Result(self.revision, rejected.code, rejected.limit)
        finally:
            self.write = None
        self._commit(before)
        self.compacted = max(self.compacted, write.compact_to)
        self.history_start = max(self.history_start, write.history_start)
        if write.raise_to:
            skipped = range(self.revision + 1, write.raise_to + 1)
            self.history |= dict.fromkeys(skipped, self.contents.copy())
            self.revision = max(self.revision, write.raise_to)
            self.discard_history(self.revision)
        return Result(self.revision, ErrorCode.OK, value)

    def discard_history(self, revision: int) -> None:
        """Compact the model's MVCC history up to `revision`, like the store's auto-compaction.

        Watch events at `revision` itself are discarded too.
        """
        self.compacted = max(self.compacted, revision)
        self.history_start = max(self.history_start, revision)

    def advance_clock(
        self, elapsed_ms: int, lease_grace_ms: int = 0, renewed: Iterable[int] = ()
    ) -> None:
        """Advance the model's clock, and expire the leases and keys whose TTL has run out.

        Like the real store, the model expires only a limited number of keys per log entry.
        """
        self.clock_ms += elapsed_ms
        for lease in renewed:
            self.contents = self.contents.copy()
            self.renew(lease)
        deleted = 0
        for deadline, lease in sorted(
            (self._deadline(each), each) for each in self.contents.leases
        ):
            if deadline <= self.clock_ms - lease_grace_ms and deleted < EXPIRED_KEYS_MAX:
                before, self.contents = self.contents, self.contents.copy()
                complete(self.revoke(lease))
                deleted += 1 + len(self.contents.changes)
                self._commit(before)
        self._expire_keys(EXPIRED_KEYS_MAX)

    def end_entry(self) -> None:
        """Delete expired keys at the end of a log entry, as the real store does.

        Up to one key is deleted for each TTL that the entry set, on top of the fixed number that
        expire when the clock advances. This lets expiry keep up with the rate of writes.
        """
        added, self.deadlines_added = self.deadlines_added, 0
        self._expire_keys(added)

    def expiries(self) -> list[Expiry]:
        """Return the entries that the store's internal index of leases and TTLs should contain."""
        entries = [entry for space_id in self.contents.states for entry in self._expiries(space_id)]
        return sorted([*self.contents.orphans, *entries], key=lambda e: (abs(e[0]), *e[1:]))

    def _check_growth(self, before: Contents, actual: int) -> None:
        quota = self.quotas.bytes_per_space
        contents = self.contents
        changed = {space for space, _, _ in contents.changes if space in contents.states}
        groups = [
            ({space}, ErrorCode.SPACE_QUOTA_EXCEEDED, quota)
            for space in sorted(changed)
            if 0 < quota < _size(contents.states[space])
        ]
        if self._full_code and (changed or self._may_use_headroom):
            groups.append((changed, self._full_code, 0))
        for spaces, code, limit in groups:
            new = [contents.states[space] for space in spaces]
            old = [before.states.get(space, {}) for space in spaces]
            growth = sum(map(_size, new)) - sum(map(_size, old))
            leased = sum(_size({k: r for k, r in state.items() if r.lease}) for state in new)
            growth_max = leased if self._may_use_headroom else 0
            if growth > growth_max and actual in (code, ErrorCode.OK):
                raise Rejected(code, limit)
            if actual == code and (contents.leases or before.leases or self.pins):
                raise Rejected(code, limit)

    @property
    def _full_code(self) -> ErrorCode | None:
        if any(alarm.kind == NOSPACE for alarm in self.alarms):
            return ErrorCode.QUOTA_EXCEEDED
        return ErrorCode(self.full) if self.full else None

    def _expire_keys(self, limit: int) -> None:
        for entry in [each for each in self.expiries() if -self.clock_ms < each[0] < 0][:limit]:
            if entry[-1] in self.locked_keys():
                continue
            before, self.contents = self.contents, self.contents.copy()
            self._delete_listed(entry)
            self._commit(before)

    def _delete_listed(self, entry: Expiry) -> None:
        contents, (_, space_id, key) = self.contents, entry
        if space_id in contents.states:
            del contents.states[space_id][key]
            contents.changes += ((space_id, key, None),)
        else:
            contents.orphans = tuple(each for each in contents.orphans if each != entry)

    def _expiries(self, space_id: int) -> list[Expiry]:
        records = self.contents.states[space_id].items()
        return [(record.expiry, space_id, key) for key, record in records if record.expiry]

    def renew_all(self) -> None:
        """Restart the TTL of every lease, as a new leader does."""
        self._all_renewed_ms = self.clock_ms

    def at(self, revision: int) -> Model:
        """Return a read-only model of the store as it was at `revision`."""
        past = Model()
        past.revision, past.history, past.contents = revision, self.history, self.history[revision]
        return past

    def _commit(self, before: Contents) -> None:
        contents = self.contents
        if contents.changes or contents.spaces is not before.spaces:
            self.revision += 1
            self.history[self.revision] = contents

    # View and Txn

    @property
    def now_ms(self) -> int:
        return self.clock_ms

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        return self.contents.spaces

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        return self.contents.alarms

    @property
    def backups(self) -> BackupRecord:
        return self.contents.backups

    @property
    def regions(self) -> RegionCatalog:
        return self.contents.regions

    def backup_list(self) -> BackupList:
        return self.contents.backup_list

    def sharded_spaces(self, name: bytes) -> Mapping[bytes, ShardedSpace]:
        return {key: each for key, each in self.regions.spaces.items() if name in (b"", key)}

    def wall_ms(self) -> int:
        return self.entry_wall_ms

    def keys(self, space: bytes | None = None) -> ModelKeys:
        if (sharded := self.regions.spaces.get(space or b"")) and not sharded.is_dropping:
            raise Rejected(ErrorCode.SHARDED)
        if (space or b"") not in self.spaces:
            raise Rejected(ErrorCode.SPACE_NOT_FOUND)
        return ModelKeys(self, self.spaces[space or b""])

    def leases(self) -> Self:
        return self

    def authorize(self, command: object) -> None:
        """Allow everything, because the model has no users."""

    def admin(self) -> Self:
        return self

    def check_quota(self) -> None:
        """Reject the current write if the store is full, and the write may not run then."""
        code = self._full_code
        if code and not self._may_use_headroom:
            raise Rejected(code)

    # Leases

    def lease_ids(self, after: int, limit: int) -> Sliced[list[int]]:
        yield 1
        return sorted(lease for lease in self.contents.leases if lease > after)[:limit]

    def grant(self, lease: int, ttl_ms: int) -> int:
        self.check_quota()
        contents = self.contents
        if lease in contents.leases:
            return 0
        if 0 < self.quotas.leases_per_user <= len(contents.leases):  # the model has one user
            raise Rejected(ErrorCode.LEASE_QUOTA_EXCEEDED, self.quotas.leases_per_user)
        while not lease or lease in contents.leases:
            lease = contents.last_lease = contents.last_lease + 1
        self.grants[lease] += 1
        contents.leases[lease] = max(1, ttl_ms), self.clock_ms
        return lease

    def renew(self, lease: int) -> int:
        ttl_ms, _ = self.contents.leases.get(lease, (0, 0))
        if ttl_ms:
            self.contents.leases[lease] = ttl_ms, self.clock_ms
        return ttl_ms

    def revoke(self, lease: int) -> Sliced[bool]:
        yield 1
        for entry in self.expiries():
            if entry[0] == lease:
                self._delete_listed(entry)
        return self.contents.leases.pop(lease, None) is not None

    def lease_times(self, lease: int) -> tuple[int, int] | None:
        if lease not in self.contents.leases:
            return None
        return self.contents.leases[lease][0], max(0, self._deadline(lease) - self.clock_ms)

    def lease_ranges(self, _lease: int) -> tuple[()]:
        return ()

    def lease_keys(self, lease: int, start: Attachment, limit: int) -> Sliced[list[Attachment]]:
        yield 1
        return [each[1:] for each in self.expiries() if each[0] == lease and each[1:] >= start][
            :limit
        ]

    def _deadline(self, lease: int) -> int:
        ttl_ms, renewed_ms = self.contents.leases[lease]
        return max(renewed_ms, self._all_renewed_ms) + ttl_ms

    # Admin

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        assert self.write is not None
        contents = self.contents
        if name in contents.spaces or name in self.regions.spaces:
            return False
        if len(contents.spaces) + self.write.dropped_spaces >= SPACES_MAX:
            raise Rejected(ErrorCode.TOO_MANY_SPACES, SPACES_MAX - 1)
        contents.last_space_id += 1
        value_bytes_max = min(value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        space = Space(name, contents.last_space_id, -1, self.revision + 1, history, value_bytes_max)
        contents.spaces = {**contents.spaces, name: space}
        contents.states[space.id] = {}
        return True

    def create_sharded_space(self, space: ShardedSpace, revision_min: int) -> bool:
        if space.name in self.spaces or space.name in self.regions.spaces:
            return False
        value_bytes_max = min(space.value_bytes_max, DEFAULT_SPACE.value_bytes_max)
        with self.edit_regions() as catalog:
            catalog.create_space(
                space._replace(value_bytes_max=value_bytes_max),
                revision_min,
                restore_revision=self.backups.restore_revision,
                cluster_revision=self.revision,
            )
        return True

    @contextmanager
    def edit_regions(self) -> Iterator[CatalogEditor]:
        # The model has no stores.
        editor = CatalogEditor(self.regions, Membership(), unsharded=self.spaces)
        yield editor
        self.contents.regions = editor.catalog

    def seal(self) -> None:
        raise Rejected(ErrorCode.WRONG_REGION)

    def drop_space(self, name: bytes) -> bool:
        assert self.write is not None
        contents = self.contents
        if name not in contents.spaces:
            with self.edit_regions() as catalog:
                return catalog.drop_space(name)
        self.write.dropped_spaces += 1
        contents.orphans += tuple(self._expiries(contents.spaces[name].id))
        del contents.states[contents.spaces[name].id]
        contents.spaces = {other: space for other, space in self.spaces.items() if other != name}
        return True

    def compact(self, revision: int) -> None:
        assert self.write is not None
        if revision <= self.compacted:
            raise Rejected(ErrorCode.COMPACTED, self.compacted)
        if revision > self.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self.revision)
        self.write.compact_to = max(self.write.compact_to, revision)
        keeps_events = all(alarm.kind != NOSPACE for alarm in self.alarms)
        self.write.history_start = max(self.write.history_start, revision - keeps_events)

    def raise_revision(self, revision: int) -> bool:
        assert self.write is not None
        if revision > REVISION_MAX:
            raise Rejected(ErrorCode.FUTURE_REVISION, REVISION_MAX)
        if revision > self.revision:
            self.write.raise_to = max(self.write.raise_to, revision)
        return revision > self.revision

    @contextmanager
    def edit_members(self) -> Iterator[MemberEditor]:
        contents = self.contents
        catalog = Catalog(
            members=contents.members,
            regions=self.regions,
            outages=contents.outages,
            zones=contents.zones,
        )
        editor = MemberEditor(catalog, self.membership, self.voters, self.peer_flags, self.clock_ms)
        yield editor
        contents.members, contents.outages = editor.catalog.members, editor.catalog.outages
        contents.zones = editor.catalog.zones

    def set_zone(self, node: int, zone: str) -> None:
        self.contents.zones = Catalog(zones=self.contents.zones).with_zone(node, zone).zones

    def transfer_leadership(self, node: int) -> None:
        self.contents.leader_transfer = node

    def remember_backup(self, backup_id: int, time_ms: int) -> None:
        self.contents.backup_list = with_backup(self.backup_list(), backup_id, time_ms)

    def set_backup_list(self, backups: BackupList) -> None:
        self.contents.backup_list = backups

    def record_backup(self, time_ms: int) -> None:
        self.contents.backups = self.backups._replace(backup_time_ms=time_ms)

    def record_restore(self, fingerprint: int, revision: int, is_finished: int) -> None:
        time_ms = self.backups.backup_time_ms
        self.contents.backups = BackupRecord(time_ms, fingerprint, revision, is_finished)

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        before = set(self.alarms)
        after = before | {alarm} if active else before - {alarm}
        self.contents.alarms = tuple(sorted(after))
        return after != before


class _Write:
    """Tracks the write that the reference model is currently executing."""

    def __init__(self) -> None:
        self.dropped_spaces = 0
        self.compact_to = self.history_start = self.raise_to = 0


class ModelKeys:
    """Lets commands read and write one keyspace of the reference model."""

    def __init__(self, model: Model, space: Space) -> None:
        self._model = model
        self._space = space
        self._state = model.contents.states[space.id]

    @property
    def revision(self) -> int:
        return self._model.revision

    @property
    def offset(self) -> int:
        return len(self._changes(self._model.contents)) if self._model.write else 0

    @property
    def has_history(self) -> bool:
        return self._space.history > 0

    @property
    def value_bytes_max(self) -> int:
        return min(self._space.value_bytes_max, self._model.value_bytes_max)

    def get(self, key: bytes) -> bytes | None:
        record = self.record(key)
        return record.value if record else None

    def record_to_replace(self, key: bytes) -> Record | None:
        return self.record(key)

    def size(self, key: bytes) -> int:
        return len(self._state[key].value) if key in self._state else 0

    def record(
        self, key: bytes, revision: int = 0, offset: int = 0, *, value: bool = True
    ) -> Record | None:
        record = self._state_at(revision, offset).get(key)
        return record if value or record is None else record._replace(value=b"")

    def scan(
        self,
        keys: KeyRange,
        revision: int = 0,
        offset: int = 0,
        *,
        reverse: bool = False,
        values: bool = True,
        limit: int = 0,
    ) -> Chunk:
        del limit  # the whole range is one chunk
        records = sorted(self._state_at(revision, offset).items(), reverse=reverse)
        rows = [
            (key, *(record if values else record._replace(value=b"")))
            for key, record in records
            if _in_range(key, *keys)
        ]
        return Chunk(rows, None, 1)

    def charge_history(self, after: int) -> None:
        pass

    def retain(self, revision: int) -> None:
        pass

    def count(self, keys: KeyRange, revision: int, offset: int) -> tuple[int, None, int]:
        return len(self.scan(keys, revision, offset).rows), None, 1

    def events(
        self, keys: KeyRange, after: int, offset: int, *, previous: bool, compacted: bool = False
    ) -> EventChunk:
        del compacted  # only watch streams set it, and the model does not serve them
        model = self._model
        if after < self._oldest_retained() and model.enforces_retention:
            raise Rejected(ErrorCode.COMPACTED, self._oldest_retained() + 1)
        self._check_not_future(after, offset)
        rows: list[Row] = []
        befores: list[Row | None] = []
        for revision in range(after + 1, model.revision + 1):
            old = model.history[revision - 1].states.get(self._space.id, {})
            changes = self._changes(model.history[revision])
            last_changes = {key: index for index, (key, _) in enumerate(changes)}
            for index, (key, record) in enumerate(changes):
                is_skipped = revision == after + 1 and index < offset
                is_event = index == last_changes[key] and (record or key in old)
                if is_event and not is_skipped and _in_range(key, *keys):
                    rows.append((key, *(record or Record(0, revision, 0, b""))))
                    befores.append((key, *old[key]) if key in old else None)
        return EventChunk(rows, befores if previous else [], None, 1)

    def put(self, key: bytes, value: bytes, expiry: int = 0, pin: int = 0) -> None:
        model, old, lease = self._model, self._state.get(key), max(0, expiry)
        model.check_quota()
        if len(value) > self._space.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, self._space.value_bytes_max)
        if lease and pin:
            model.pins[key, model.revision + 1] = pin
        elif lease and old and old.lease == lease:
            model.pins[key, model.revision + 1] = model.pins.get((key, old.mod_revision), 0)
        elif lease and lease not in model.contents.leases:
            raise Rejected(ErrorCode.LEASE_NOT_FOUND)
        model.deadlines_added += expiry < 0 and (old is None or old.expiry != expiry)
        revision = model.revision + 1
        if old is None:
            self._state[key] = Record(revision, revision, 1, value, expiry)
        else:
            version = old.version + (old.mod_revision != revision)
            self._state[key] = Record(old.create_revision, revision, version, value, expiry)
        model.contents.changes += ((self._space.id, key, self._state[key]),)

    def append(self, key: bytes, value: bytes) -> None:
        old = self._state.get(key)
        self.put(key, (old.value if old else b"") + value, old.expiry if old else 0)

    def delete(self, key: bytes) -> bool:
        if key not in self._state:
            return False
        del self._state[key]
        self._model.contents.changes += ((self._space.id, key, None),)
        return True

    def delete_chunk(self, keys: KeyRange, limit: int = 0) -> Chunk:
        chunk = Chunk(self.scan(keys, values=False).rows[: limit or None], None, 1)
        for key, *_ in chunk.rows:
            self.delete(key)
        return chunk

    def _changes(self, contents: Contents) -> list[tuple[bytes, Record | None]]:
        return [(key, record) for space, key, record in contents.changes if space == self._space.id]

    def _state_at(self, revision: int, offset: int) -> State:
        model = self._model
        if not revision:
            return self._state
        oldest = max(self._oldest_retained(), model.compacted)
        discarded = max(model.history_start, model.compacted, model.revision - self._space.history)
        is_in_creation = offset and discarded <= revision == self._space.create_revision - 1
        if revision < oldest and not is_in_creation and model.enforces_retention:
            raise Rejected(ErrorCode.COMPACTED, oldest)
        self._check_not_future(revision, offset)
        state: dict[bytes, Record | None] = {
            **model.history[revision].states.get(self._space.id, {})
        }
        if offset:
            state.update(self._changes(model.history[revision + 1])[:offset])
        return {key: record for key, record in state.items() if record}

    def _oldest_retained(self) -> int:
        model, space = self._model, self._space
        return max(model.history_start, space.create_revision, model.revision - space.history)

    def _check_not_future(self, revision: int, offset: int) -> None:
        if revision + bool(offset) > self._model.revision:
            raise Rejected(ErrorCode.FUTURE_REVISION, self._model.revision)


def _size(state: State) -> int:
    return sum(len(key) + len(record.value) for key, record in state.items())


def _in_range(key: bytes, start: bytes, end: bytes) -> bool:
    return key >= start and (not end or key < end)
