"""The types of results, and their conversion from the rows that a server sends."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from ....messages.client import Change
from ....messages.history import KeyRange, Record, Row
from .values import BYTES, Codec, decode_value

_new: Any = tuple.__new__  # twice as fast as calling a NamedTuple class


class WithRevision[T](NamedTuple):
    """A result, together with the store's revision when it was produced.

    Its truth value is that of `result`, but pyright takes every named tuple to be true.
    """

    revision: int
    result: T

    def __bool__(self) -> bool:
        return bool(self.result)


class Item[V = bytes](NamedTuple):
    """A key with its value and metadata.

    Attributes:
        key: The key.
        value: The decoded value.
        version: How many times the key was written since it was created.
        create_revision: The revision that created the key.
        mod_revision: The revision that last changed the key.
        lease: The ID of the lease that the key is attached to, or 0.
        deadline_ms: When the key expires on the cluster's clock (`op.clock`); 0 without a TTL.
    """

    key: bytes
    value: V
    version: int
    create_revision: int
    mod_revision: int
    lease: int = 0
    deadline_ms: int = 0


class Page[V = bytes](NamedTuple):
    """One page of a range.

    Attributes:
        revision: The revision that was read.
        items: The keys in order.
        rest: The `(start, end)` of the remaining range, or None after the last page.
        offset: If the page was read inside a transaction, how many writes the transaction had made
            before. Pass it with `revision` to read the remaining range as the transaction saw it.
    """

    revision: int
    items: list[Item[V]]
    rest: tuple[bytes, bytes] | None
    offset: int = 0


class ScopedPage(Page[Any]):
    """A page of keys from one region of a sharded space.

    Each region counts its own revisions, so the page's `revision` applies only to the key range
    `scope`.
    """

    scope: KeyRange


class TxnResult(NamedTuple):
    """The result of a transaction. Its truth value is `succeeded`.

    Test `succeeded` if you use pyright, which takes every named tuple to be true.

    Attributes:
        succeeded: Whether all compares held.
        results: The result of each request in the branch that ran.
    """

    succeeded: bool
    results: list[Any]

    def __bool__(self) -> bool:
        return bool(self.succeeded)


class Event[V = bytes](NamedTuple):
    """A change to one key, or a progress notification as in etcd.

    Attributes:
        key: The key; empty for a progress notification.
        value: The new value; None for a deletion.
        revision: The revision of the change.
        version: How many times the key was written since it was created; 0 for a deletion.
        previous: The key before the change, if it existed and the watch has `previous=True`.
        create_revision: The revision that created the key; 0 for a deletion.
        lease: The ID of the lease that the key is attached to, or 0.
        deadline_ms: When the key expires on the cluster's clock (`op.clock`); 0 without a TTL.
    """

    key: bytes
    value: V | None
    revision: int
    version: int
    previous: Item[V] | None = None
    create_revision: int = 0
    lease: int = 0
    deadline_ms: int = 0

    @property
    def is_create(self) -> bool:
        """Whether this change created the key."""
        return self.version == 1

    @property
    def is_delete(self) -> bool:
        """Whether the key was deleted or expired."""
        return not self.version and bool(self.key)

    @property
    def is_progress(self) -> bool:
        """Whether this event only reports that all changes up to `revision` were delivered."""
        return not self.key

    @property
    def item(self) -> Item[V] | None:
        """The key after the change, or None for a deletion or a progress notification."""
        if not self.version:
            return None
        value: Any = self.value
        revisions = self.create_revision, self.revision
        return Item(self.key, value, self.version, *revisions, self.lease, self.deadline_ms)


class WatchResponse[V = bytes](NamedTuple):
    """One batch of a watch's events.

    Attributes:
        revision: The last revision that this batch covers. Request the next batch after it.
        events: The changes to the watched keys, oldest first.
    """

    revision: int
    events: list[Event[V]]


class ScopedWatchResponse(WatchResponse[Any]):
    """A response from one region of a sharded space, which covers only the keys in `scope`."""

    scope: KeyRange


class LeaseInfo(NamedTuple):
    """The status of a lease.

    Attributes:
        ttl: The granted time to live, in seconds.
        remaining: The seconds until it expires unless it is renewed.
        keys: The attached keys. A key in a named space appears as `space/key`.
    """

    ttl: float
    remaining: float
    keys: list[bytes]


class SpaceInfo(NamedTuple):
    """The name and the settings of a keyspace, as given to `Clerk.create_space`.

    `history` is how many recent revisions stay readable in it.
    """

    name: str
    create_revision: int
    history: int
    value_bytes_max: int
    shard_separator: bytes | None = None  # None if the space is not sharded
    replicas: int = 0
    splittable: bool = False

    @property
    def sharded(self) -> bool:
        """Whether the space is divided into regions."""
        return self.shard_separator is not None


def make_item(key: bytes, record: Record | None, codec: Codec[Any]) -> Item[Any] | None:
    if record is None:
        return None
    value = record.value if codec is BYTES else decode_value(codec, key, record.value)
    revisions = record.create_revision, record.mod_revision
    expiry = (record.lease, record.deadline_ms) if record.expiry else ()
    return Item(key, value, record.version, *revisions, *expiry)


def make_items(rows: Iterable[Row], codec: Codec[Any], *, keys_only: bool) -> list[Item[Any]]:
    items: list[Item[Any]] = [
        _new(Item, (key, value, version, created, modified, expiry, 0))
        if expiry >= 0
        else Item(key, value, version, created, modified, 0, -expiry)
        for key, created, modified, version, value, expiry in rows
    ]
    if codec is BYTES:
        return items
    return [
        item._replace(value=codec.empty if keys_only else decode_value(codec, item.key, item.value))
        for item in items
    ]


def make_events(changes: Iterable[Change]) -> list[Event]:
    """Build watch events from each key's row after the change and, if known, its previous row."""
    events = []
    for (key, created, modified, version, value, expiry), before in changes:
        previous = before and make_item(key, _new(Record, before[1:]), BYTES)
        lease, deadline_ms = (expiry, 0) if expiry >= 0 else (0, -expiry)
        fields = key, value if version else None, modified, version, previous, created
        events.append(_new(Event, (*fields, lease, deadline_ms)))
    return events


def decode_event[V](event: Event, codec: Codec[V]) -> Event[V]:
    """Decode an event's value and its previous value."""
    key, value, revision, version, before, *metadata = event
    new = None if value is None else decode_value(codec, key, value)
    old: Any = before and Item[Any](key, decode_value(codec, key, before.value), *before[2:])
    return Event(key, new, revision, version, old, *metadata)
