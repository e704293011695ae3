"""The building blocks of commands: field types, and the interfaces that commands run against.

A command is a NamedTuple with an `apply` method. Its fields are its wire and log format, and their
types tell the validator which values to accept. Reads get a `View`; writes get a `Txn`.

A command that may visit any number of keys implements `apply` as a generator, which yields after
each chunk. The node can then do other work before it resumes the command (decision 0050).
"""

from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from types import GeneratorType
from typing import Any, NewType, Protocol

from ...messages.backup_list import BackupList
from ...messages.errors import ErrorCode
from ...messages.history import KEY, Chunk, EventChunk, KeyRange, Record, rows_bytes
from ...messages.meta import Alarm, BackupRecord, Space
from ...messages.regions import RegionCatalog, ShardedSpace
from .editors import CatalogEditor, Importer, MemberEditor

type Sliced[T] = Generator[int, None, T]
"""A computation that can pause, so that the node can serve other requests in between.

It yields its cost since the last pause (roughly the number of keys visited), and returns a T.
"""

Key = NewType("Key", bytes)
"""A key of 1 to `key_bytes_max` bytes."""

Value = NewType("Value", bytes)
"""A value of up to `value_bytes_max` bytes."""

Bound = NewType("Bound", bytes)
"""The inclusive start or the exclusive end of a key range. Empty means unbounded."""

Signed = NewType("Signed", int)
"""A signed 64-bit integer. Command fields of plain type `int` must be non-negative."""

Name = NewType("Name", bytes)
"""The name of a space, up to NAME_BYTES_MAX bytes."""

SpaceName = Name | None
"""The name of the keyspace that a command operates on.

None stands for the client's configured keyspace. The default keyspace has an empty name.
"""

NAME_BYTES_MAX = 64

STEP_BYTES = 16_384
"""Work is measured in steps. Visiting a key is one step, and so is reading this many bytes."""

HISTORY_STEPS = 50
"""Reading a key at a past revision costs as much as visiting this many current keys."""

REWRITTEN_BYTES_PER_STEP = 256
"""To *rewrite* a value is to store it again, which costs one work step per this many bytes."""

REWRITTEN_BYTES_MAX = 2_000_000
"""How much one write may rewrite besides twice its largest value."""

FULL_REWRITTEN_BYTES_MAX = 500_000
"""The same in a full store, whose reserve has to hold the copies."""

DEADLINE_MS_MAX = 2**62

_ROW_FIELDS = 6

Attachment = tuple[int, bytes]
"""Identifies a key that has a lease or a TTL: (space ID, key)."""


class KeyReader(Protocol):
    """Read access to one space (a namespace of keys).

    Ranges are `[start, end)`; an empty end means no upper bound. A `revision` of 0 reads the
    current state, and any other value reads the state at that revision. To see what a transaction
    saw partway through, pass the revision before it, and as `offset` the number of changes that it
    had made by then.
    """

    @property
    def revision(self) -> int:
        """The last committed revision."""

    @property
    def offset(self) -> int:
        """How many changes the current transaction has made to this keyspace so far."""

    @property
    def has_history(self) -> bool:
        """Whether past revisions of this space stay readable."""

    def get(self, key: bytes) -> bytes | None:
        """Return the key's current value, or None if the key does not exist."""

    def record(
        self, key: bytes, revision: int = 0, offset: int = 0, *, value: bool = True
    ) -> Record | None:
        """Return the key's value and metadata, or None if the key does not exist.

        The read sees the state at `revision`, plus the first `offset` changes of the next revision.
        A `revision` of 0 means the current state. With `value=False`, the value is returned as b"".
        """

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
        """Read a bounded number of keys from the start of a range, or its end with `reverse`.

        A nonzero `limit` is the maximum number of keys. The result includes the range that is still
        unread.
        """

    def retain(self, revision: int) -> None:
        """Ask to delay compacting `revision`, because a paginated scan or a backup needs it."""

    def charge_history(self, after: int) -> None:
        """Like `View.charge_work`, for checking all changes after a readable revision."""

    def count(self, keys: KeyRange, revision: int, offset: int) -> tuple[int, KeyRange | None, int]:
        """Count the keys in a range as of `revision`, stopping early if that takes too much work.

        `offset` is as in `record`. Return the count, the range that is still uncounted (or None),
        and roughly the number of rows visited.
        """

    def events(
        self, keys: KeyRange, after: int, offset: int, *, previous: bool, compacted: bool = False
    ) -> EventChunk:
        """Read a bounded number of committed changes to a range, oldest first.

        Start after revision `after`, and skip the first `offset` changes of the next revision. With
        `previous`, also return each key's row from before the change. With `compacted`, allow
        reading history that has been compacted but not yet physically deleted.
        """


class Keys(KeyReader, Protocol):
    """Read and write access to the keys of one keyspace. Reads see the transaction's own writes."""

    @property
    def value_bytes_max(self) -> int:
        """The size limit for values in this keyspace; the same on every replica."""

    def record_to_replace(self, key: bytes) -> Record | None:
        """Like `record`, but needs only write permission. The user must not see the result."""

    def size(self, key: bytes) -> int:
        """Return the length of the key's value, or 0 if the key does not exist.

        Write commands use this, so it checks for write permission instead of read permission.
        """

    def put(self, key: bytes, value: bytes, expiry: int = 0, pin: int = 0) -> None:
        """Set a key's value and its expiry.

        A positive `expiry` is the ID of the lease to attach the key to. A negative one is a
        deadline in milliseconds, negated to distinguish it from a lease ID. With 0, the key never
        expires. In a sharded space, a new lease needs its `pin`.
        """

    def append(self, key: bytes, value: bytes) -> None:
        """Append to the value, creating the key if it does not exist."""

    def delete(self, key: bytes) -> bool:
        """Delete a key, and return whether it existed."""

    def delete_chunk(self, keys: KeyRange, limit: int = 0) -> Chunk:
        """Delete a bounded number of keys from the start of a range, at most a nonzero `limit`.

        The result lists the deleted keys without their values, and the range that remains.
        """


class Leases(Protocol):
    """The interface through which commands grant, renew and revoke leases."""

    def grant(self, lease: int, ttl_ms: int) -> int:
        """Grant a lease and return its ID, or 0 if the ID is taken. An ID of 0 allocates one."""

    def renew(self, lease: int) -> int:
        """Reset a lease's remaining time and return its TTL in ms, or 0 if it does not exist."""

    def revoke(self, lease: int) -> Sliced[bool]:
        """Revoke a lease and delete its keys. Return False if it does not exist."""

    def pin(self, lease: int, space: bytes, key: bytes) -> int:
        """Record that a lease may get a sharded key. Return its pin, or 0 if it does not exist."""

    def restore(self, lease: int, ttl_ms: int) -> None:
        """Create a lease without an owner, or restart an existing one with another TTL."""

    def reissue(self, lease: int, *, recreate_keys: bool = False) -> Sliced[None]:
        """Move a lease's keys to a new lease with the full TTL, so that its holder loses it."""


class AdminActions(Protocol):
    """The state machine operations that a command may use only if its user is an administrator."""

    def create_space(self, name: bytes, history: int, value_bytes_max: int) -> bool:
        """Create a keyspace. Return False if it already exists."""

    def create_sharded_space(self, space: ShardedSpace, revision_min: int) -> bool:
        """Create a sharded keyspace. Return False if the name is taken.

        Its first revision is at least `revision_min`.
        """

    def edit_regions(self) -> AbstractContextManager[CatalogEditor]:
        """Return a context manager in which the catalog of regions can be changed."""

    def seal(self) -> None:
        """Make this region read-only when the transaction commits, for a split or a drop."""

    def drop_space(self, name: bytes) -> bool:
        """Delete a keyspace and its keys. Return False if it does not exist."""

    def compact(self, revision: int) -> None:
        """Discard the history before `revision` when the transaction commits."""

    def raise_revision(self, revision: int) -> bool:
        """Set the store's revision to `revision` and discard all history, on commit.

        Return False, and change nothing, if the current revision is already at least `revision`.
        """

    def edit_members(self) -> AbstractContextManager[MemberEditor]:
        """Return a context manager in which the desired membership can be changed."""

    def set_zone(self, node: int, zone: str) -> None:
        """Record a node's zone, or reject the command if the ID or the zone is invalid."""

    def transfer_leadership(self, node: int) -> None:
        """Ask the leader to transfer leadership to `node` when the transaction commits.

        If `node` is 0, the leader picks its successor.
        """

    def begin_restore(self, fingerprint: int, revision: int) -> bool:
        """Close an empty cluster for a restore. Return False if that restore has already begun."""

    def record_restore(self, fingerprint: int, revision: int, is_finished: int) -> None:
        """Record that a restore from a backup has begun or, if `is_finished` is set, finished.

        `fingerprint` identifies the backup, and `revision` is the cluster's revision at that point.
        """

    def set_backup_list(self, backups: BackupList) -> None:
        """Replace the list of the backups from which the cluster descends."""

    def skip_ids(self, count: int) -> None:
        """Skip this many lease IDs, epochs and revisions of sharded spaces."""

    def importer(self) -> Importer:
        """Return the interface for importing another store's data."""

    def set_alarm(self, alarm: Alarm, *, active: bool) -> bool:
        """Raise or disarm an alarm. Return False if it was already in that state."""


class View(Protocol):
    """The read-only interface to the state machine that a read command runs against."""

    steps: int
    """The cost of the command so far, roughly in keys visited.

    It decides how many of a session's writes fit into one log entry, so it must be equal on all
    replicas. The costs that a command yields when it pauses may differ between replicas.
    """

    @property
    def revision(self) -> int:
        """The revision of the last committed change."""

    @property
    def now_ms(self) -> int:
        """The current time on the replicated clock, which log entries advance on every replica."""

    @property
    def spaces(self) -> Mapping[bytes, Space]:
        """A mapping from name to keyspace, for the keyspaces that the user may see.

        The default keyspace comes first.
        """

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        """The active alarms."""

    @property
    def backups(self) -> BackupRecord:
        """The cluster's latest backup and restore."""

    @property
    def regions(self) -> RegionCatalog:
        """The catalog of regions."""

    def backup_list(self) -> BackupList:
        """Return the list of the backups from which the cluster descends."""

    def charge_work(self, steps: int) -> None:
        """Count one compare or command towards the bound of a write (work.py), or reject it."""

    def wall_ms(self) -> int:
        """Return the Unix time: of this node for a read, and of its log entry for a write."""

    def sharded_spaces(self, name: bytes) -> Mapping[bytes, ShardedSpace]:
        """Return the sharded spaces that the user may access. A non-empty `name` selects one."""

    def keys(self, space: bytes | None) -> KeyReader:
        """Return the keys of a keyspace, or reject the command if the keyspace does not exist."""

    def authorize(self, command: Command) -> None:
        """Reject the command unless the user has the permissions that it needs.

        For a transaction, both branches are checked, including the one that does not run.
        """

    def lease_ids(self, after: int, limit: int) -> Sliced[list[int]]:
        """Return the first `limit` lease IDs above `after`, in ascending order."""

    def lease_times(self, lease: int) -> tuple[int, int] | None:
        """Return a lease's granted and remaining time in ms, or None if it does not exist."""

    def lease_ranges(self, lease: int) -> tuple[tuple[bytes, bytes, bytes, int], ...]:
        """Return where a lease may have sharded keys, as `(space, start, end, pin)`."""

    def lease_keys(self, lease: int, start: Attachment, limit: int) -> Sliced[list[Attachment]]:
        """Return up to `limit` keys attached to a lease, in ascending order from `start`.

        Each key, like `start`, is a `(space ID, key)` pair.
        """


class Txn(View, Protocol):
    """What a write command can see and change. Either all of its changes commit, or none."""

    def keys(self, space: bytes | None) -> Keys:
        """Return the keys of a keyspace, or reject the command if the keyspace does not exist."""

    def try_put_all(self, space: bytes | None, items: Sequence[tuple[bytes, bytes]]) -> bool:
        """Put keys and values without an expiry, faster than one at a time.

        Return False, and change nothing, if any of the puts might be rejected.
        """

    def charge_rewrite(self, size: int) -> None:
        """Pay for storing a value that the request does not carry, or reject the command."""

    def leases(self) -> Leases:
        """Return the interface for granting, renewing and revoking leases in this transaction."""

    def admin(self) -> AdminActions:
        """Return the interface for administrative operations.

        If the user is not an administrator, reject the current command instead.
        """

    def remember_backup(self, backup_id: int, time_ms: int) -> None:
        """Add a backup to the cluster's list. This needs the permission of `record_backup`."""

    def record_backup(self, time_ms: int) -> None:
        """Store `time_ms` as the Unix time of the cluster's latest successful backup.

        Reject the current command instead if the user may not read every key of the default space.
        """


class Command(Protocol):
    """A read or a write. Writes run on every replica, so they must be deterministic."""

    def __iter__(self) -> Iterator[Any]: ...

    def apply(self, context: Any, /) -> Any:  # noqa: ANN401 - a View or a Txn; results vary
        """Execute the command. A long command returns a generator that executes it in steps.

        If a write command returns None, its client receives the new revision as the result.
        """


class Rejected(Exception):  # noqa: N818 - an expected outcome, not a fault
    """Raised by a command that cannot run in the current state. Its changes are rolled back.

    Attributes:
        code: Why the command was rejected.
        limit: A number for the error message, such as the size limit for TOO_LARGE or the oldest
            available revision for COMPACTED. It is 0 if the error has no such number.
    """

    def __init__(self, code: ErrorCode, limit: int = 0) -> None:
        super().__init__(code, limit)
        self.code = code
        self.limit = limit


def execute(command: Command, context: View) -> Sliced[Any]:
    """Run a command as a generator, and return the command's result.

    The generator yields whenever a long command pauses to let the node do other work.
    """
    result = command.apply(context)
    return (yield from result) if type(result) is GeneratorType else result


def complete[T](computation: Sliced[T]) -> T:
    """Run a pausable computation to its end, and return its result."""
    try:
        while True:
            next(computation)
    except StopIteration as stop:
        result: T = stop.value
        return result


def expiry_after(view: View, ttl_ms: int) -> int:
    """Convert a TTL into the `expiry` value that is stored with a key.

    The result is the key's deadline, negated to distinguish it from a lease ID, which is positive.
    A `ttl_ms` of 0 returns 0, which means that the key never expires.
    """
    return -min(view.now_ms + ttl_ms, DEADLINE_MS_MAX) if ttl_ms else 0


def approximate_size(value: Any) -> int:  # noqa: ANN401 - any operation or result
    """Estimate the encoded size of a validated operation or a result, in bytes.

    It recognizes a page by its first row, so unvalidated fields could make it raise.
    """
    if type(value) is bytes:
        return len(value)
    if not isinstance(value, tuple):
        return 8
    size, arrays = 0, [value]
    while arrays:
        array = arrays.pop()
        size += 16
        if len(array) > _ROW_FIELDS and _is_row(array[0]):  # a page, in which some rows may be None
            size += 48 * len(array) + rows_bytes(list(filter(None, array)))
            continue
        for part in array:
            if type(part) is bytes:
                size += len(part)
            elif type(part) is int or not isinstance(part, tuple):  # the first test is faster
                size += 8
            else:
                arrays.append(part)
    return size


def _is_row(value: object) -> bool:
    return type(value) is tuple and len(value) == _ROW_FIELDS and type(value[KEY]) is bytes
