"""Builders for requests and compares, and the types of their results.

`op.put("a", "1")` describes the same write as `clerk.put("a", "1")` without sending it. Pass
requests to `clerk.txn`, `clerk.batch`, `clerk.submit` or `clerk.call`, which apply the clerk's
space and codec. The `Clerk` methods of the same names document the arguments.

Compares are the conditions of a transaction: `op.version("a") == 0`, `op.exists("a")`.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta
from enum import Enum
from functools import partial
from itertools import repeat, zip_longest
from operator import attrgetter, eq, gt, index, lt, ne
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, SupportsIndex, overload

from ...messages.client import LEASE as LEASE_READ
from ...messages.client import LINEARIZABLE, RENEW, STALE, VALUE_BYTES_LIMIT, WAIT, Change
from ...messages.codec import INTEGER_MAX
from ...messages.history import KeyRange
from ...messages.meta import Alarm, BackupRecord
from ...messages.regions import (
    REPLICAS_MAX,
    SEPARATOR_BYTES_MAX,
    RegionRecord,
    ShardedSpace,
    decode_record,
    decode_space,
    intersection,
)
from ..commands.alarms import ListAlarms, SetAlarm
from ..commands.backups import GetBackupRecord, RecordBackup, RecordRestore
from ..commands.command import NAME_BYTES_MAX, Bound, Command, Key, Name, Signed, Value
from ..commands.compact import Compact, RaiseRevision
from ..commands.delete import Delete, DeleteRange
from ..commands.get import Get, Lookup
from ..commands.increment import Increment
from ..commands.leases import Grant, ListLeases, Renew, Revoke, TimeToLive
from ..commands.members import MoveLeader, RemoveMember, SetLearner, SetMember, SetOutage
from ..commands.put import KEEP_LEASE, KEEP_VALUE, MUST_EXIST, Append, Put, PutWithOptions
from ..commands.regions import CreateShardedSpace, ListRegions
from ..commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    PINNED,
    REVERSE,
    SORT_OPTIONS,
    Count,
    Scan,
    SortOrder,
)
from ..commands.spaces import CreateSpace, DropSpace, ListSpaces
from ..commands.transaction import (
    CREATE_REVISION,
    LEASE,
    MOD_REVISION,
    RELATIONS,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    Transaction,
)
from ..commands.ttl import Clock, Expire, Ttl
from ..commands.watch import NO_DELETES, NO_PUTS, NOW, PAGED, PREVIOUS, Changes

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    V = TypeVar("V", default=bytes)  # so that a plain `Item` or `Clerk` has bytes values
else:
    from typing import TypeVar

    V = TypeVar("V")

T = TypeVar("T")

Text = str | bytes
"""A key or a raw value, given as `str` or `bytes`. A `str` is encoded as UTF-8."""

Duration = float | timedelta
"""A number of seconds, or a timedelta."""

Consistency = Literal["linearizable", "lease", "stale"]

CONSISTENCY_LEVELS = {
    "linearizable": LINEARIZABLE,
    "lease": LEASE_READ,
    "stale": STALE,
}

TTL_S_MAX = 10**9
"""The longest allowed TTL in seconds, about thirty years."""

_EQUAL, _NOT_EQUAL = RELATIONS.index(eq), RELATIONS.index(ne)
_COMMAND = attrgetter("command")
_new: Any = tuple.__new__  # twice as fast as calling a NamedTuple class


class Unset(Enum):
    """The type of UNSET, the default for arguments where None is a valid value."""

    UNSET = 0

    def __repr__(self) -> str:
        return "UNSET"


UNSET = Unset.UNSET


def to_bytes(text: object) -> Value:
    """Convert `str` (as UTF-8) or a bytes-like object to bytes."""
    if type(text) is bytes:
        return Value(text)
    if isinstance(text, str):
        return Value(text.encode())
    if isinstance(text, bytes | bytearray | memoryview):
        return Value(bytes(text))
    raise TypeError(
        f"expected bytes or str, not {type(text).__name__};"
        " to store other values, create the clerk with codec='json'"
    )


def encode_key(key: Text) -> Key:
    """Convert a key to bytes, and check that it is not empty."""
    if type(key) is not bytes:
        if not isinstance(key, str | bytes | bytearray | memoryview):
            raise TypeError(f"a key must be bytes or str, not {type(key).__name__}")
        key = key.encode() if isinstance(key, str) else bytes(key)
    if not key:
        raise ValueError("a key must not be empty")
    return Key(key)


def space_name(name: Text) -> Name:
    """Convert the name of a keyspace to bytes, and check its length."""
    encoded = to_bytes(name)
    if not 0 < len(encoded) <= NAME_BYTES_MAX:
        raise ValueError(f"a space name must have 1 to {NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return Name(encoded)


def key_range(prefix: Text | None, start: Text = b"", end: Text = b"") -> tuple[bytes, bytes]:
    """Return `[start, end)` for a prefix or for explicit bounds. An empty bound means no limit."""
    if prefix is None:
        return to_bytes(start), to_bytes(end)
    if start or end:
        raise ValueError("pass either a prefix or start and end, not both")
    start = to_bytes(prefix)
    stem = start.rstrip(b"\xff")
    return start, stem[:-1] + bytes([stem[-1] + 1]) if stem else b""


def to_seconds(duration: Duration, name: str) -> float:
    """Convert a number of seconds or a timedelta to seconds.

    Any other type raises a TypeError, whose message calls the argument `name`.
    """
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, int | float):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {duration!r}")
    return duration


def to_milliseconds(ttl: Duration) -> int:
    """Check a TTL and round it up to milliseconds."""
    seconds = to_seconds(ttl, "ttl")
    if not 0 < seconds <= TTL_S_MAX:
        raise ValueError(f"ttl must be more than 0 and at most {TTL_S_MAX} seconds, not {seconds}")
    return math.ceil(seconds * 1000)


def consistency_code(consistency: str) -> int:
    """Return the wire code of a consistency level."""
    if consistency not in CONSISTENCY_LEVELS:
        raise ValueError(
            f"consistency must be 'linearizable', 'lease' or 'stale', not {consistency!r}"
        )
    return CONSISTENCY_LEVELS[consistency]


class DecodeError(ValueError):
    """A stored value is not valid for the clerk's codec. The request itself succeeded."""


class Codec(NamedTuple, Generic[V]):
    """Converts between Python values and stored bytes.

    Example:
        >>> users = Codec(lambda user: user.model_dump_json().encode(), User.model_validate_json)
        >>> db = Clerk(codec=users)

    Attributes:
        encode: Converts a value to bytes.
        decode: Converts bytes to a value.
        name: Appears in reprs and error messages.
        empty: What `get` returns for a missing key.
        empty_bytes: The encoding of `empty`, if it can be stored.
        can_increment: Whether `decode` understands the decimal digits that `increment` stores.
        can_append: Whether two concatenated encodings are a valid encoding.
    """

    encode: Callable[[V], bytes]
    decode: Callable[[bytes], V]
    name: str = "custom"
    empty: V | None = None
    empty_bytes: bytes | None = None
    can_increment: bool = False
    can_append: bool = False

    def __repr__(self) -> str:
        return f"<Codec {self.name}>"


BYTES: Codec[bytes] = Codec(to_bytes, bytes, "bytes", b"", b"", can_increment=True, can_append=True)


def decode_value(codec: Codec[V], key: bytes, value: bytes) -> V:
    """Decode a value, or raise a DecodeError that names the key."""
    try:
        return codec.decode(value)
    except Exception as error:
        message = f"the {codec.name} codec cannot decode the value of {key!r}: {error}"
        raise DecodeError(message) from error


def require_increment(codec: Codec[Any]) -> None:
    """Raise TypeError if the codec cannot decode the decimal digits that `increment` stores."""
    if not codec.can_increment:
        raise TypeError(
            f"increment stores decimal digits, which the {codec.name} codec cannot read;"
            " use clerk.with_codec('json') for counters"
        )


def require_append(codec: Codec[Any]) -> None:
    """Raise TypeError if appending would corrupt the codec's values."""
    if not codec.can_append:
        raise TypeError(
            f"append would corrupt values of the {codec.name} codec;"
            " use clerk.with_codec('bytes') or clerk.with_codec('text')"
        )


class Request(NamedTuple, Generic[T]):
    """An operation that has not been sent yet, and whose result will be a T."""

    command: Command
    timeout: float | None = None  # None uses the clerk's timeout
    consistency: int | None = None  # None for a write
    parse: Callable[[Any, Codec[Any]], T] | None = None  # converts the server's result
    recode: Callable[[Codec[Any]], Command] | None = None  # rebuilds `command` under a codec
    codec: Codec[Any] = BYTES
    wants_revision: bool = False

    def returns(self, raw: Any, revision: int = 0) -> Any:  # noqa: ANN401 - a T
        """Convert the raw result from the server into the value that the caller receives."""
        result = raw if self.parse is None else self.parse(raw, self.codec)
        return WithRevision(revision, result) if self.wants_revision else result

    def __repr__(self) -> str:
        return f"<Request {self.command!r}>"


class WithRevision(NamedTuple, Generic[T]):
    """A result, together with the store's revision when it was produced."""

    revision: int
    result: T


class Item(NamedTuple, Generic[V]):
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


class Page(NamedTuple, Generic[V]):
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
    """The result of a transaction.

    Attributes:
        succeeded: Whether all compares held.
        results: The result of each request in the branch that ran.
    """

    succeeded: bool
    results: list[Any]


class Event(NamedTuple, Generic[V]):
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


class WatchResponse(NamedTuple, Generic[V]):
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


class ChangesPage(NamedTuple, Generic[V]):
    """One page of the changes to a key range. It may end in the middle of a revision.

    Attributes:
        revision: The last revision whose changes are all in this page or in earlier pages.
        events: The changes to the watched keys, oldest first.
        offset: If the page ends in the middle of `revision + 1`, how many of that revision's
            changes have been read so far. Otherwise 0.
    """

    revision: int
    events: list[Event[V]]
    offset: int


class LargeRevision(ValueError):  # noqa: N818 - an expected outcome
    """The next revision has too many changes for one page. Read it with `changes_page`.

    This is raised only if the caller passed `large_revisions=False`.

    Attributes:
        after: All events through this revision have been delivered. Pass it to `changes_page`.
    """

    def __init__(self, after: int) -> None:
        super().__init__(after)
        self.after = after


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


class CatalogPage(NamedTuple):
    """One page of the cluster's list of sharded keyspaces and their regions.

    The regions are ordered by ID.
    """

    spaces: list[ShardedSpace]
    regions: list[RegionRecord]
    has_more: bool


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


# The annotations of nested functions are quoted, because Python would evaluate them on every call.


# Reads


def get(
    key: Text,
    default: object = UNSET,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[Any]:
    """Read a key's value.

    If the key is missing, the result is `default`. Without a `default`, it is the codec's empty
    value, such as `b""` for bytes.
    """
    encoded = encode_key(key)

    def parse(raw: "bytes | None", codec: "Codec[Any]") -> object:
        if raw is None:
            return codec.empty if default is UNSET else default
        return raw if codec is BYTES else decode_value(codec, encoded, raw)

    return Request(Get(encoded, revision), timeout, consistency_code(consistency), parse)


def lookup(
    key: Text,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[Item[Any] | None]:
    """Read a key's value and metadata. A missing key yields None."""
    encoded = encode_key(key)
    parse = partial(_item, encoded)
    return Request(Lookup(encoded, revision), timeout, consistency_code(consistency), parse)


def contains(
    key: Text,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[bool]:
    """Check whether a key exists. For a transaction's condition, use `exists`."""
    command = Get(encode_key(key), revision)
    return Request(command, timeout, consistency_code(consistency), lambda raw, _: raw is not None)


def page(  # noqa: PLR0913
    start: Text = b"",
    end: Text = b"",
    *,
    revision: int = 0,
    offset: int = 0,
    limit: int = PAGE_KEYS,
    reverse: bool = False,
    keys_only: bool = False,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[Page[Any]]:
    """Read the first page of `[start, end)`: up to 1,000 keys or 512 KiB."""
    low, high = Bound(to_bytes(start)), Bound(to_bytes(end))

    def parse(raw: "tuple[Any, ...]", codec: "Codec[Any]") -> "Page[Any]":
        read_revision, next_key, rows, read_offset, *scope = raw
        rest = (low, next_key + b"\0") if reverse else (next_key, high)
        items = _items(rows, codec, keys_only=keys_only)
        if not scope:
            return Page(read_revision, items, rest if next_key else None, read_offset)
        beyond = _beyond((low, high), scope[0], reverse=reverse)
        scoped = ScopedPage(read_revision, items, rest if next_key else beyond, read_offset)
        scoped.scope = scope[0]
        return scoped

    options = REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, limit, options, *filters, offset)
    return Request(command, timeout, consistency_code(consistency), parse)


def sort(  # noqa: PLR0913
    prefix: Text | None = None,
    *,
    start: Text = b"",
    end: Text = b"",
    by: SortOrder = "key",
    reverse: bool = False,
    limit: int | None = None,
    keys_only: bool = False,
    revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[list[Item[Any]]]:
    """Read a whole range in the given order, or the first `limit` keys in that order."""
    if by not in SORT_OPTIONS:
        raise ValueError(f"by must be one of {', '.join(SORT_OPTIONS)}, not {by!r}")

    def parse(raw: "tuple[Any, ...]", codec: "Codec[Any]") -> "list[Item[Any]]":
        return _items(raw[2], codec, keys_only=keys_only)

    low, high = map(Bound, key_range(prefix, start, end))
    options = SORT_OPTIONS[by] | REVERSE * reverse | KEYS_ONLY * keys_only
    filters = (min_create_revision, max_create_revision, min_mod_revision, max_mod_revision)
    command = Scan(low, high, revision, INTEGER_MAX if limit is None else limit, options, *filters)
    return Request(command, timeout, consistency_code(consistency), parse)


def count(
    prefix: Text | None = None,
    *,
    start: Text = b"",
    end: Text = b"",
    revision: int = 0,
    offset: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[int]:
    """Count the keys with a prefix, or in `[start, end)`."""
    low, high = map(Bound, key_range(prefix, start, end))
    command = Count(low, high, revision, offset)
    return Request(command, timeout, consistency_code(consistency), lambda raw, _: raw[1])


def changes(  # noqa: PLR0913
    start: Text = b"",
    end: Text = b"",
    after: int = NOW,
    *,
    previous: bool = False,
    puts: bool = True,
    deletes: bool = True,
    large_revisions: bool = True,
    consistency: Consistency | Literal["wait"] = "linearizable",
    timeout: float | None = None,
) -> Request[WatchResponse[Any]]:
    """Read one page of the changes to the keys in `[start, end)` since revision `after`.

    If `after` is omitted, the result has no events, only the store's current revision.

    `consistency="wait"` lets any node serve the read, and waits until there is an event or a minute
    has passed.

    If the changes of a single revision do not fit in one page, they are all returned anyway. Pass
    `large_revisions=False` to get a `LargeRevision` error instead.
    """
    options = PREVIOUS * previous | NO_PUTS * (not puts) | NO_DELETES * (not deletes)
    options |= PAGED * (not large_revisions)
    command = Changes(Bound(to_bytes(start)), Bound(to_bytes(end)), after, options)
    level = WAIT if consistency == "wait" else consistency_code(consistency)
    level = STALE if level == WAIT and after == NOW else level
    return Request(command, timeout, level, _watch_response)


def changes_page(request: Request[WatchResponse[V]], offset: int = 0) -> Request[ChangesPage[V]]:
    """Limit a `changes` request to one page of events, which may end partway through a revision.

    A page's `revision` is the last revision that it covers completely, and its `offset` counts the
    changes of `revision + 1` that it also covers. Pass them as `after` and `offset` to continue.
    """
    command = request.command
    assert isinstance(command, Changes)
    command = command._replace(options=command.options | PAGED, offset=offset)
    return Request(command, request.timeout, request.consistency, _changes_page)


def decode_event(event: Event, codec: Codec[V]) -> Event[V]:
    """Decode an event's value and its previous value."""
    key, value, revision, version, before, *metadata = event
    new = None if value is None else decode_value(codec, key, value)
    old: Any = before and Item[Any](key, decode_value(codec, key, before.value), *before[2:])
    return Event(key, new, revision, version, old, *metadata)


def _beyond(keys: KeyRange, part: KeyRange, *, reverse: bool) -> KeyRange | None:
    """Return the rest of the range `keys` after a scan has read `part`, or None if none is left."""
    if reverse:
        return (keys[0], part[0]) if part[0] != keys[0] else None
    return (part[1], keys[1]) if part[1] != keys[1] else None


def _item(key: bytes, record: tuple[Any, ...] | None, codec: Codec[Any]) -> Item[Any] | None:
    if record is None:
        return None
    create_revision, mod_revision, version, value, expiry = record
    if codec is not BYTES:
        value = decode_value(codec, key, value)
    lease, deadline_ms = max(0, expiry), max(0, -expiry)
    return Item(key, value, version, create_revision, mod_revision, lease, deadline_ms)


def _items(rows: Iterable[tuple[Any, ...]], codec: Codec[Any], *, keys_only: bool) -> list[Item]:
    items = [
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


def _watch_response(raw: tuple[Any, ...], codec: Codec[Any]) -> WatchResponse[Any]:
    revision, rows, previous, offset, *scope = raw
    if offset:
        raise LargeRevision(revision)
    events = make_events(zip_longest(rows, previous))
    if codec is not BYTES:
        events = [decode_event(event, codec) for event in events]
    if not scope:
        return WatchResponse(revision, events)
    response = ScopedWatchResponse(revision, events)
    response.scope = scope[0]
    return response


def _changes_page(raw: tuple[Any, ...], codec: Codec[Any]) -> ChangesPage[Any]:
    revision, rows, previous, offset = raw
    return ChangesPage(*_watch_response((revision, rows, previous, 0), codec), offset)


def make_events(changes: Iterable[Change]) -> list[Event]:
    """Build watch events from each key's row after the change and, if known, its previous row."""
    events = []
    for (key, created, modified, version, value, expiry), before in changes:
        previous = before and _item(key, before[1:], BYTES)
        lease, deadline_ms = (expiry, 0) if expiry >= 0 else (0, -expiry)
        fields = key, value if version else None, modified, version, previous, created
        events.append(_new(Event, (*fields, lease, deadline_ms)))
    return events


# Writes


def _encode_now(value: Any) -> Value:  # noqa: ANN401 - anything that a codec accepts
    """Convert a string or bytes-like value to bytes.

    Any other value is returned unchanged, for the client's codec to encode later.
    """
    if type(value) is bytes or not isinstance(value, str | bytes | bytearray | memoryview):
        return Value(value)
    return to_bytes(value)


def put(
    key: Text,
    value: object = UNSET,
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    keep_lease: bool = False,
    keep_value: bool = False,
    must_exist: bool = False,
    timeout: float | None = None,
) -> Request[int]:
    """Set a key's value. The result is the new revision.

    With `keep_value`, pass no value; the key must exist, and only its lease or TTL changes.
    """
    if (value is UNSET) != keep_value:
        raise TypeError("put needs either a value or keep_value=True")
    encoded_key, content = encode_key(key), Value(b"") if keep_value else _encode_now(value)
    command: Put | PutWithOptions
    if ttl is None and not (lease or keep_lease or keep_value or must_exist):
        command = Put(encoded_key, content)
    elif bool(lease) + (ttl is not None) + keep_lease > 1:
        raise ValueError("pass at most one of ttl, lease and keep_lease")
    else:
        ttl_ms = 0 if ttl is None else to_milliseconds(ttl)
        options = KEEP_LEASE * keep_lease | KEEP_VALUE * keep_value | MUST_EXIST * must_exist
        command = PutWithOptions(encoded_key, content, index(lease), ttl_ms, options)

    def recode(codec: "Codec[Any]") -> Command:
        if keep_value or (codec is BYTES and type(content) is bytes):
            return command
        return command._replace(value=Value(codec.encode(value)))

    return Request(command, timeout, None, None, recode)


def put_many(
    items: Mapping[Any, object],
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    timeout: float | None = None,
) -> Request[TxnResult]:
    """Set up to 1,024 keys in one transaction."""
    puts = [put(key, value, ttl=ttl, lease=lease) for key, value in items.items()]
    return txn(then=puts, timeout=timeout)


def attach(key: Text, lease: SupportsIndex, *, timeout: float | None = None) -> Request[int]:
    """Attach an existing key to a lease, or detach it with lease 0."""
    return put(key, lease=lease, keep_value=True, timeout=timeout)


def append(key: Text, value: Text, *, timeout: float | None = None) -> Request[int]:
    """Append to a key's value. The result is the new revision."""
    command = Append(encode_key(key), to_bytes(value))

    def recode(codec: "Codec[Any]") -> Command:
        require_append(codec)
        return command if codec is BYTES else command._replace(value=Value(codec.encode(value)))

    return Request(command, timeout, None, None, recode)


def increment(
    key: Text, amount: int = 1, *, ttl: Duration | None = None, timeout: float | None = None
) -> Request[int]:
    """Add to a counter. The result is the new count."""
    command = Increment(
        encode_key(key), Signed(index(amount)), 0 if ttl is None else to_milliseconds(ttl)
    )

    def recode(codec: "Codec[Any]") -> Command:
        require_increment(codec)
        return command

    return Request(command, timeout, None, None, recode)


def delete(key: Text, *, timeout: float | None = None) -> Request[bool]:
    """Delete a key. The result is whether it existed."""
    return Request(Delete(encode_key(key)), timeout)


def delete_range(start: Text, end: Text, *, timeout: float | None = None) -> Request[int]:
    """Delete all keys in `[start, end)`. The result is how many there were."""
    return Request(DeleteRange(Bound(to_bytes(start)), Bound(to_bytes(end))), timeout)


def delete_prefix(prefix: Text, *, timeout: float | None = None) -> Request[int]:
    """Delete all keys with a prefix. The result is how many there were."""
    return delete_range(*key_range(to_bytes(prefix)), timeout=timeout)


# TTLs


def expire(key: Text, ttl: Duration, *, timeout: float | None = None) -> Request[bool]:
    """Give a key a new TTL. The result is False if the key does not exist."""
    return Request(Expire(encode_key(key), to_milliseconds(ttl)), timeout)


def persist(key: Text, *, timeout: float | None = None) -> Request[bool]:
    """Remove a key's TTL. The result is False if it has none or does not exist."""
    return Request(Expire(encode_key(key), 0), timeout)


def ttl(
    key: Text, *, consistency: Consistency = "linearizable", timeout: float | None = None
) -> Request[float | None]:
    """Read the seconds until a key expires. A missing key, or one without a TTL, yields None."""

    def parse(milliseconds: "int | None", _: "Codec[Any]") -> "float | None":
        return None if milliseconds is None else milliseconds / 1000

    return Request(Ttl(encode_key(key)), timeout, consistency_code(consistency), parse)


def clock(
    *, consistency: Consistency = "linearizable", timeout: float | None = None
) -> Request[int]:
    """Read the clock by which keys and leases expire, in milliseconds.

    This is not wall-clock time. It advances only through Raft log entries, so all replicas agree on
    it.

    In a sharded keyspace, each region has its own clock. To read a region's clock, put
    this request in a transaction that also reads one of that region's keys.
    """
    return Request(Clock(), timeout, consistency_code(consistency))


# Transactions


def txn(
    when: Iterable[Compare] = (),
    then: Iterable[Request[Any]] = (),
    otherwise: Iterable[Request[Any]] = (),
    *,
    timeout: float | None = None,
) -> Request[TxnResult]:
    """Atomically run `then` if all compares in `when` hold, and `otherwise` if not.

    Transactions can be nested. The `timeout` and `consistency` of the inner requests are ignored.
    """
    compares, branches = tuple(when), (tuple(then), tuple(otherwise))
    for compare in compares:
        if not isinstance(compare, Compare):
            raise TypeError(f"`when` takes compares such as op.exists(key), not {compare!r}")
    for request in branches[0] + branches[1]:
        check_request(request)
        if request.wants_revision:
            raise ValueError("apply with_revision to the whole transaction, not to its requests")

    def parse(raw: "tuple[bool, tuple[Any, ...]]", codec: "Codec[Any]") -> TxnResult:
        succeeded, results = raw
        pairs = zip(branches[not succeeded], results, strict=True)
        parsed = [part.parse(result, codec) if part.parse else result for part, result in pairs]
        return TxnResult(succeeded, parsed)

    def recode(codec: "Codec[Any]") -> Command:
        return Transaction(
            tuple(map(_recode_compare, compares, repeat(codec))),
            tuple(map(_command, branches[0], repeat(codec))),
            tuple(map(_command, branches[1], repeat(codec))),
        )

    commands = tuple(map(_COMMAND, branches[0])), tuple(map(_COMMAND, branches[1]))
    return Request(Transaction(compares, *commands), timeout, None, parse, recode)


def compare_and_set(
    key: Text, expected: object, value: object, *, timeout: float | None = None
) -> Request[bool]:
    """Set a key if its value is `expected`. The result is whether it was set."""
    encoded = encode_key(key)

    def build(codec: "Codec[Any]") -> Command:
        write = (Put(encoded, Value(codec.encode(value))),)
        if expected is None and (codec.empty is not None or codec.empty_bytes is None):
            return Transaction((missing(encoded),), write, ())
        operand = codec.encode(expected)
        if operand != codec.empty_bytes:
            return Transaction((_compare_value(encoded, _EQUAL, operand),), write, ())
        # A missing key fails every value compare, so it reaches `otherwise` like an empty value.
        return Transaction((_compare_value(encoded, _NOT_EQUAL, operand),), (), write)

    return Request(build(_DEFERRED), timeout, None, _has_written, build)


def create(
    key: Text,
    value: object,
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    timeout: float | None = None,
) -> Request[bool]:
    """Set a key if it does not exist. The result is whether it was set."""
    request = txn([missing(key)], [put(key, value, ttl=ttl, lease=lease)])
    return Request(request.command, timeout, None, _has_written, request.recode)


def _has_written(raw: tuple[bool, tuple[Any, ...]], _: Codec[Any]) -> bool:
    return bool(raw[1])


def _compare_value(key: bytes, relation: int, operand: bytes) -> Compare:
    return Compare(VALUE, relation, key, key + b"\0", operand)


_DEFERRED: Codec[Any] = BYTES._replace(encode=_encode_now)


# Leases


def grant(ttl: Duration, *, lease: int = 0, timeout: float | None = None) -> Request[int]:
    """Grant a lease. The result is its ID, or 0 if the requested ID is taken."""
    return Request(Grant(lease, to_milliseconds(ttl)), timeout)


def keep_alive(*leases: SupportsIndex, timeout: float | None = None) -> Request[list[bool]]:
    """Renew leases. The result has one bool per lease: False if the lease no longer exists.

    A renewal may be executed before writes that were submitted earlier, unless the renewal is part
    of a transaction.
    """
    command = Renew(tuple(map(index, leases)))
    return Request(command, timeout, RENEW, lambda raw, _: list(map(bool, raw)))


def renew(*leases: SupportsIndex, timeout: float | None = None) -> Request[list[float]]:
    """Renew leases. The result has each lease's TTL in seconds, or 0 if it no longer exists.

    This is the same request as `keep_alive`, whose result has only bools.
    """
    command = Renew(tuple(map(index, leases)))
    return Request(command, timeout, RENEW, lambda raw, _: [ttl_ms / 1000 for ttl_ms in raw])


def revoke(lease: SupportsIndex, *, timeout: float | None = None) -> Request[bool]:
    """Revoke a lease and delete its keys. The result is whether it existed."""
    return Request(Revoke(index(lease)), timeout)


def time_to_live(
    lease: SupportsIndex,
    *,
    keys: bool = True,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[LeaseInfo | None]:
    """Read a lease's remaining time and, with `keys`, its keys. A missing lease yields None."""

    def parse(raw: "tuple[Any, ...] | None", _: "Codec[Any]") -> "LeaseInfo | None":
        if raw is None:
            return None
        ttl_ms, remaining_ms, attached, _next_page = raw
        names = [space + b"/" + key if space else key for space, key in sorted(attached)]
        return LeaseInfo(ttl_ms / 1000, remaining_ms / 1000, names)

    return Request(
        TimeToLive(index(lease), int(keys)), timeout, consistency_code(consistency), parse
    )


def leases(
    after: int = 0, *, consistency: Consistency = "linearizable", timeout: float | None = None
) -> Request[list[int]]:
    """List the first 1,000 lease IDs above `after`."""
    return Request(
        ListLeases(after), timeout, consistency_code(consistency), lambda raw, _: list(raw)
    )


# Administration


def create_space(
    name: Text,
    *,
    history: int = INTEGER_MAX,
    value_bytes_max: int = VALUE_BYTES_LIMIT,
    sharded: bool = False,
    shard_separator: Text | None = None,
    replicas: int | None = None,
    splittable: bool | None = None,
    timeout: float | None = None,
) -> Request[bool]:
    """Create a keyspace. The result is False if it already exists, whatever its options."""
    if not sharded:
        if (shard_separator, replicas, splittable) != (None, None, None):
            raise ValueError("shard_separator, replicas and splittable need sharded=True")
        return Request(CreateSpace(space_name(name), history, value_bytes_max), timeout)
    separator, replicas = (
        Bound(to_bytes(shard_separator or b"")),
        3 if replicas is None else replicas,
    )
    if len(separator) > SEPARATOR_BYTES_MAX:
        raise ValueError(f"shard_separator must have at most {SEPARATOR_BYTES_MAX} bytes")
    if not 1 <= index(replicas) <= REPLICAS_MAX:
        raise ValueError(f"replicas must be from 1 to {REPLICAS_MAX}, not {replicas}")
    options = history, value_bytes_max, separator, replicas, int(splittable is not False)
    return Request(CreateShardedSpace(space_name(name), *options), timeout)


def drop_space(name: Text, *, timeout: float | None = None) -> Request[bool]:
    """Delete a keyspace and all of its keys. The result is whether it existed."""
    return Request(DropSpace(space_name(name)), timeout)


def spaces(
    *, consistency: Consistency = "linearizable", timeout: float | None = None
) -> Request[list[SpaceInfo]]:
    """List the named keyspaces."""

    def parse(rows: "tuple[tuple[Any, ...], ...]", _: "Codec[Any]") -> "list[SpaceInfo]":
        return [SpaceInfo(name.decode(errors="replace"), *fields) for name, *fields in rows]

    return Request(ListSpaces(), timeout, consistency_code(consistency), parse)


def regions(
    space: Text = b"",
    after: int = 0,
    *,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Request[CatalogPage]:
    """Read one page of the region catalog, starting after region ID `after`.

    An empty `space` lists all sharded spaces. `Admin.regions` reads all pages.
    """

    def parse(raw: "tuple[Any, ...]", _: "Codec[Any]") -> CatalogPage:
        return CatalogPage(
            list(map(decode_space, raw[0])), list(map(decode_record, raw[1])), raw[2]
        )

    command = ListRegions(Name(to_bytes(space)), after)
    return Request(command, timeout, consistency_code(consistency), parse)


def compact(revision: int, *, timeout: float | None = None) -> Request[bool]:
    """Discard the history before a revision.

    In a sharded space, this fails with `CrossShard` unless the space has `splittable=False`.
    """
    return Request(Compact(revision), timeout)


def raise_revision(revision: int, *, timeout: float | None = None) -> Request[bool]:
    """Advance the revision that all unsharded spaces share to `revision`, and compact history.

    A restore from backup uses this so that clients never see the revision go backwards. The result
    is False if the revision was already at least `revision`. The request must be sent in the
    default space, or it raises ValueError.
    """
    return Request(RaiseRevision(revision), timeout)


def record_backup(time_ms: int) -> Request[bool]:
    """Record the Unix time of a successful backup, for the metrics and `kvorum doctor`."""
    return Request(RecordBackup(time_ms))


def record_restore(fingerprint: int, revision: int, *, is_finished: bool) -> Request[bool]:
    """Record that the restore of a backup began, or finished, at the store's `revision`.

    `fingerprint` identifies the backup, so that a repeated restore can be recognized.
    """
    return Request(RecordRestore(fingerprint, revision, int(is_finished)))


def backup_record() -> Request[BackupRecord]:
    """Read the time of the cluster's latest backup and the status of its latest restore."""
    level = consistency_code("linearizable")
    return Request(GetBackupRecord(), None, level, lambda row, _: BackupRecord(*row))


def set_member(
    node: int,
    name: str,
    client: str,
    peer: str,
    *,
    new: bool = False,
    force: bool = False,
    timeout: float | None = None,
) -> Request[bool]:
    """Add a voting member, or update its addresses. See `Admin.set_member`."""
    fields = to_bytes(name), to_bytes(client), to_bytes(peer)
    return Request(SetMember(node, *fields, int(new), int(force)), timeout)


def set_learner(
    node: int,
    name: str,
    client: str,
    peer: str,
    *,
    new: bool = False,
    force: bool = False,
    timeout: float | None = None,
) -> Request[bool]:
    """Add a non-voting member, or update its addresses. See `Admin.set_member`."""
    fields = to_bytes(name), to_bytes(client), to_bytes(peer)
    return Request(SetLearner(node, *fields, int(new), int(force)), timeout)


def remove_member(node: int, *, force: bool = False, timeout: float | None = None) -> Request[bool]:
    """Remove a member. See `Admin.remove_member`."""
    return Request(RemoveMember(node, int(force)), timeout)


def set_outage(
    node: int, *, active: bool, force: bool = False, timeout: float | None = None
) -> Request[bool]:
    """Announce that a voter is about to be stopped or wiped, or withdraw that (`active=False`).

    Meanwhile, the quorum checks of membership changes count the voter as down. See
    `Admin.set_outage`.
    """
    return Request(SetOutage(node, int(active), int(force)), timeout)


def transfer_leadership(node: int = 0, *, timeout: float | None = None) -> Request[bool]:
    """Ask the leader to hand over to `node`; with 0, to the most up-to-date voter."""
    return Request(MoveLeader(node), timeout)


def set_alarm(
    kind: int, member: int = 0, *, active: bool, timeout: float | None = None
) -> Request[bool]:
    """Raise or disarm an alarm. The result is False if it was already in that state."""
    return Request(SetAlarm(kind, Signed(member), int(active)), timeout)


def alarms(
    *, consistency: Consistency = "linearizable", timeout: float | None = None
) -> Request[list[Alarm]]:
    """List the active alarms."""
    level = consistency_code(consistency)
    return Request(ListAlarms(), timeout, level, lambda rows, _: [Alarm(*row) for row in rows])


# Modifiers


def with_revision(request: Request[T]) -> Request[WithRevision[T]]:
    """Make a request also return the store's revision, for example to start a watch from it."""
    command, timeout, consistency, parse, recode, codec, _ = request
    fields = command, timeout, consistency, parse, recode, codec, True
    return tuple.__new__(Request, fields)  # five times as fast as `_replace`


def previous(write: Request[Any]) -> Request[Item[Any] | None]:
    """Make a write to one key return the key's previous item, or None if it did not exist."""
    command: Any = write.command
    before = lookup(command.key)._replace(command=Lookup(command.key, space=command.space))
    both = txn(then=[before, write])

    def parse(raw: "tuple[bool, tuple[Any, ...]]", codec: "Codec[Any]") -> "Item[Any] | None":
        return _item(command.key, raw[1][0], codec)

    return Request(both.command, write.timeout, None, parse, both.recode)


@overload
def in_space(name: Text, request: Request[T]) -> Request[T]: ...
@overload
def in_space(name: Text, request: Compare) -> Compare: ...
def in_space(name: Text, request: Request[T] | Compare) -> Request[T] | Compare:
    """Return a copy of a request or compare that uses the keyspace `name`.

    This overrides the client's keyspace. An empty name selects the default keyspace.
    """
    space = to_bytes(name)
    if isinstance(request, Compare):
        if isinstance(request, _ValueCompare):
            return _ValueCompare.of(_set_space(request, space), request.value)
        compare: Compare = _set_space(request, space)
        return compare
    recode = request.recode
    return request._replace(
        command=_set_space(request.command, space),
        recode=recode and (lambda codec: _set_space(recode(codec), space)),
    )


def bind(request: Request[T], space: bytes, codec: Codec[Any]) -> Request[T]:
    """Return a copy of the request that uses a client's keyspace and value codec."""
    command = request.command if request.recode is None else request.recode(codec)
    if space:
        command = _set_space(command, space)
    if command is request.command and codec is request.codec:
        return request
    _, timeout, consistency, parse, _, _, wants_revision = request
    return Request(command, timeout, consistency, parse, None, codec, wants_revision)


def check_request(request: object) -> None:
    """Raise TypeError unless `request` is a `Request`, such as the result of `op.put`."""
    if not isinstance(request, Request):
        raise TypeError(
            f"expected a request such as op.put(key, value), not {type(request).__name__}"
        )


def _command(request: Request[Any], codec: Codec[Any]) -> Command:
    return request.command if request.recode is None else request.recode(codec)


def _set_space(command: Any, space: bytes) -> Any:  # noqa: ANN401 - any command or compare
    """Set `space` as the keyspace of a command, unless the command already names a keyspace.

    For a transaction, do the same for each compare and command inside the transaction.
    """
    if type(command) is Transaction:
        return Transaction(*(tuple([_set_space(one, space) for one in part]) for part in command))
    if command._fields[-1:] == ("space",) and command.space is None:
        return type(command)(*command[:-1], space)
    if space and type(command) is RaiseRevision:
        raise ValueError(
            f"raise_revision cannot be limited to the space {space.decode(errors='replace')!r}: it"
            " applies to all unsharded spaces, and never to a sharded one. To raise their revision,"
            ' use the default space, as in clerk.space("").admin.raise_revision(...)'
        )
    return command


# Compares


class _ValueCompare(Compare):
    """A value comparison that keeps its operand unencoded until the client's codec is known."""

    value: object

    @classmethod
    def of(cls, compare: Compare, value: object) -> "_ValueCompare":
        """Return a copy of `compare` that also holds `value`, for the client's codec to encode."""
        instance = cls(*compare)
        instance.value = value
        return instance


def _recode_compare(compare: Compare, codec: Codec[Any]) -> Compare:
    if isinstance(compare, _ValueCompare):
        return Compare(*compare)._replace(operand=codec.encode(compare.value))
    return compare


class Comparable:
    """One side of a transaction's condition, such as the value or the version of a key.

    Apply `==`, `!=`, `<` or `>` to build the condition. A condition on a key range must hold for
    every key in the range. An empty range is treated like a missing key.
    """

    __hash__: None  # type: ignore[assignment]

    def __init__(
        self,
        target: int,
        key: Text | None = None,
        *,
        prefix: Text | None = None,
        start: Text = b"",
        end: Text = b"",
    ) -> None:
        self._target = target
        if key is None:
            self._range = key_range(prefix, start, end)
        elif prefix is not None or start or end:
            raise ValueError("a compare takes either a key or a range, not both")
        else:
            encoded = encode_key(key)
            self._range = encoded, encoded + b"\0"

    def __eq__(self, operand: object) -> Compare:  # type: ignore[override]
        return self._compare(eq, operand)

    def __ne__(self, operand: object) -> Compare:  # type: ignore[override]
        return self._compare(ne, operand)

    def __lt__(self, operand: object) -> Compare:
        return self._compare(lt, operand)

    def __gt__(self, operand: object) -> Compare:
        return self._compare(gt, operand)

    def _compare(self, relation: Callable[[Any, Any], bool], operand: object) -> Compare:
        fields = (self._target, RELATIONS.index(relation), *self._range)
        if self._target == VALUE:
            return _ValueCompare.of(Compare(*fields, _encode_now(operand)), operand)
        if type(operand) is not int and not isinstance(operand, SupportsIndex):  # that one is slow
            raise TypeError(f"compare revisions, versions and leases with an int, not {operand!r}")
        return Compare(*fields, index(operand))


value = partial(Comparable, VALUE)
"""A key's encoded value. As in etcd, every value compare of a missing key fails."""

version = partial(Comparable, VERSION)
"""How many times a key was written since it was created; 0 if it is missing."""

create_revision = partial(Comparable, CREATE_REVISION)
"""The revision that created a key; 0 if it is missing."""

mod_revision = partial(Comparable, MOD_REVISION)
"""The revision that last changed a key; 0 if it is missing."""

lease = partial(Comparable, LEASE)
"""The ID of the lease that a key is attached to; 0 if there is none."""


def exists(
    key: Text | None = None, *, prefix: Text | None = None, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if the key exists, or if the range is not empty."""
    return version(key, prefix=prefix, start=start, end=end) > 0


def missing(
    key: Text | None = None, *, prefix: Text | None = None, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if the key does not exist, or if the range is empty."""
    return version(key, prefix=prefix, start=start, end=end) == 0


def unchanged(
    since: int, prefix: Text | None = None, *, start: Text = b"", end: Text = b""
) -> Compare:
    """Build a compare that holds if no key in the range changed after revision `since`."""
    return Compare(UNCHANGED, _EQUAL, *key_range(prefix, start, end), since)


class Paginator:
    """Produces the page requests of a scan, all at the revision of the first page.

    The arguments are those of `Clerk.scan`.
    """

    def __init__(  # noqa: PLR0913
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        revision: int = 0,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: float | None = None,
    ) -> None:
        self._rest: tuple[bytes, bytes] | None = key_range(prefix, start, end)
        self._remaining = limit
        self._revision = revision
        self._reverse = reverse
        self._scope: KeyRange | None = None  # the range of the region that `_revision` is from
        self._page = partial(
            page,
            reverse=reverse,
            keys_only=keys_only,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            consistency=consistency,
            timeout=timeout,
        )

    def next(self) -> Request[Page[Any]] | None:
        """Return the request for the next page, or None after the last page."""
        if self._rest is None or self._remaining == 0:
            return None
        limit = PAGE_KEYS if self._remaining is None else min(self._remaining, PAGE_KEYS)
        if self._scope is None:
            return self._page(*self._rest, revision=self._revision, limit=limit)
        request = self._page(*self._pinned_range(), revision=self._revision, limit=limit)
        assert isinstance(request.command, Scan)
        options = request.command.options | PINNED
        return request._replace(command=request.command._replace(options=options))

    def _pinned_range(self) -> KeyRange:
        keys = self._rest and self._scope and intersection(self._rest, self._scope)
        assert keys
        return keys

    def take(self, response: Page[V]) -> list[Item[V]]:
        """Return the items of a received page, and move the scan on to the next page."""
        self._revision, items, rest, _ = response
        scope = response.scope if isinstance(response, ScopedPage) else None
        if self._scope is not None and self._rest is not None:
            start, end = self._rest
            if rest is None:
                rest = _beyond(self._rest, self._pinned_range(), reverse=self._reverse)
            else:
                rest = (start, rest[1]) if self._reverse else (rest[0], end)
        self._rest, self._scope = rest, self._scope or scope
        if rest and self._scope and not intersection(rest, self._scope):
            self._revision, self._scope = 0, None  # the next region has revisions of its own
        if self._remaining is not None:
            self._remaining -= len(items)
        return items
