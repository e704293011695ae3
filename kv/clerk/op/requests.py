"""Builds requests, each of which pairs a command with the conversion of its result."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import repeat, zip_longest
from operator import attrgetter, index
from typing import Any, NamedTuple, SupportsIndex, overload

from ....messages.client import RENEW
from ....messages.codec import INTEGER_MAX
from ....messages.history import KeyRange, Record
from ...commands.command import Bound, Command, Signed, Value
from ...commands.delete import Delete, DeleteRange
from ...commands.get import Get, Lookup
from ...commands.increment import Increment
from ...commands.leases import (
    UNSHARDED_KEYS,
    Grant,
    LeasePage,
    ListLeases,
    Renew,
    Revoke,
    TimeToLive,
)
from ...commands.put import KEEP_LEASE, KEEP_VALUE, MUST_EXIST, Append, Put, PutWithOptions
from ...commands.scan import (
    KEYS_ONLY,
    PAGE_KEYS,
    REVERSE,
    SORT_OPTIONS,
    Count,
    CountResult,
    Scan,
    ScanResult,
    SortOrder,
)
from ...commands.transaction import VALUE, BranchResult, Compare, PutMany, Transaction
from ...commands.ttl import Clock, Expire, Ttl, WallClock
from ...commands.watch import NO_DELETES, NO_PUTS, NOW, PREVIOUS, Changes, ChangesResult
from ..outcomes import Scoped
from .compares import EQUAL, NOT_EQUAL, AllOf, ValueCompare, missing, recode_compare
from .results import (
    Item,
    LeaseInfo,
    Page,
    ScopedPage,
    ScopedWatchResponse,
    TxnResult,
    WatchResponse,
    WithRevision,
    decode_event,
    make_events,
    make_item,
    make_items,
)
from .values import (
    BYTES,
    UNSET,
    Codec,
    Consistency,
    Duration,
    Text,
    consistency_code,
    decode_value,
    encode_if_text,
    encode_key,
    key_range,
    to_bytes,
    to_milliseconds,
)

_COMMAND = attrgetter("command")


class Request[T](NamedTuple):
    """An operation that has not been sent yet, and whose result will be a T."""

    command: Command
    timeout: Duration | None = None  # None uses the clerk's timeout
    consistency: int | None = None  # None for a write
    parse: Callable[[Any, Codec[Any]], T] | None = None  # converts the server's result
    recode: Callable[[Codec[Any]], Command] | None = None  # rebuilds `command` under a codec
    codec: Codec[Any] = BYTES
    wants_revision: bool = False

    def returns(self, raw: Any, revision: int = 0) -> Any:  # noqa: ANN401 - a T
        """Convert the command's decoded result into the value that the caller receives."""
        result = raw if self.parse is None else self.parse(raw, self.codec)
        return WithRevision(revision, result) if self.wants_revision else result

    def __repr__(self) -> str:
        return f"<Request {self.command!r}>"


# Reads


def get(
    key: Text,
    default: object = UNSET,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> Request[Any]:
    """Read a key's value.

    If the key is missing, the result is `default`. Without a `default`, it is the codec's empty
    value, such as `b""` for bytes.
    """
    encoded = encode_key(key)

    def parse(raw: bytes | None, codec: Codec[Any]) -> object:
        if raw is None:
            return codec.empty if default is UNSET else default
        return raw if codec is BYTES else decode_value(codec, encoded, raw)

    return Request(Get(encoded, revision), timeout, consistency_code(consistency), parse)


def lookup(
    key: Text,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> Request[Item[Any] | None]:
    """Read a key's value and metadata. A missing key yields None."""
    encoded = encode_key(key)
    parse = partial(make_item, encoded)
    return Request(Lookup(encoded, revision), timeout, consistency_code(consistency), parse)


def contains(
    key: Text,
    *,
    revision: int = 0,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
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
    timeout: Duration | None = None,
) -> Request[Page[Any]]:
    """Read the first page of `[start, end)`: up to 1,000 keys or 512 KiB."""
    low, high = Bound(to_bytes(start)), Bound(to_bytes(end))

    def parse(result: ScanResult | Scoped[ScanResult], codec: Codec[Any]) -> Page[Any]:
        if isinstance(result, Scoped):
            inner = parse(result.result, codec)
            # After this region's last page, the range continues in the next region.
            rest = inner.rest or range_beyond((low, high), result.scope, reverse=reverse)
            scoped = ScopedPage(inner.revision, inner.items, rest, inner.offset)
            scoped.scope = result.scope
            return scoped
        rest = None
        if result.next_key:
            rest = (low, result.next_key + b"\0") if reverse else (result.next_key, high)
        items = make_items(result.rows, codec, keys_only=keys_only)
        return Page(result.revision, items, rest, result.offset)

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
    timeout: Duration | None = None,
) -> Request[list[Item[Any]]]:
    """Read a whole range in the given order, or the first `limit` keys in that order."""
    if by not in SORT_OPTIONS:
        raise ValueError(f"by must be one of {', '.join(SORT_OPTIONS)}, not {by!r}")

    def parse(result: ScanResult, codec: Codec[Any]) -> list[Item[Any]]:
        return make_items(result.rows, codec, keys_only=keys_only)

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
    timeout: Duration | None = None,
) -> Request[int]:
    """Count the keys with a prefix, or in `[start, end)`."""
    low, high = map(Bound, key_range(prefix, start, end))
    command = Count(low, high, revision, offset)
    return Request(command, timeout, consistency_code(consistency), _total)


def _total(result: CountResult, _codec: object) -> int:
    return result.total


def read_changes(
    start: Text = b"",
    end: Text = b"",
    after: int = NOW,
    *,
    previous: bool = False,
    puts: bool = True,
    deletes: bool = True,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> Request[WatchResponse[Any]]:
    """Read one page of the changes to the keys in `[start, end)` since revision `after`.

    If `after` is omitted, the result has no events, only the store's current revision.
    A revision is never divided, however many changes it has. To wait for changes, use a watch.
    """
    options = PREVIOUS * previous | NO_PUTS * (not puts) | NO_DELETES * (not deletes)
    command = Changes(Bound(to_bytes(start)), Bound(to_bytes(end)), after, options)
    return Request(command, timeout, consistency_code(consistency), _watch_response)


def range_beyond(keys: KeyRange, part: KeyRange, *, reverse: bool) -> KeyRange | None:
    """Return the rest of the range `keys` after a scan has read `part`, or None if none is left."""
    start, end = keys
    part_start, part_end = part
    if reverse:
        return (start, part_start) if part_start != start else None
    return (part_end, end) if part_end != end else None


def _watch_response[V](
    result: ChangesResult | Scoped[ChangesResult], codec: Codec[V]
) -> WatchResponse[V]:
    if isinstance(result, Scoped):
        response = ScopedWatchResponse(*_watch_response(result.result, codec))
        response.scope = result.scope
        return response
    events: list[Any] = make_events(zip_longest(result.rows, result.previous))
    if codec is not BYTES:
        events = [decode_event(event, codec) for event in events]
    return WatchResponse(result.revision, events)


# Writes


def put(
    key: Text,
    value: object = UNSET,
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    keep_lease: bool = False,
    keep_value: bool = False,
    must_exist: bool = False,
    timeout: Duration | None = None,
) -> Request[int]:
    """Set a key's value. The result is the new revision.

    With `keep_value`, pass no value; the key must exist, and only its lease or TTL changes.
    """
    if (value is UNSET) != keep_value:
        raise TypeError("put needs either a value or keep_value=True")
    encoded_key, content = encode_key(key), Value(b"") if keep_value else encode_if_text(value)
    command: Put | PutWithOptions
    if ttl is None and not (lease or keep_lease or keep_value or must_exist):
        command = Put(encoded_key, content)
    elif bool(lease) + (ttl is not None) + keep_lease > 1:
        raise ValueError("pass at most one of ttl, lease and keep_lease")
    else:
        ttl_ms = 0 if ttl is None else to_milliseconds(ttl)
        options = KEEP_LEASE * keep_lease | KEEP_VALUE * keep_value | MUST_EXIST * must_exist
        command = PutWithOptions(encoded_key, content, index(lease), ttl_ms, options)

    def recode(codec: Codec[Any]) -> Command:
        if keep_value or (codec is BYTES and type(content) is bytes):
            return command
        return command._replace(value=Value(codec.encode(value)))

    return Request(command, timeout, None, None, recode)


def put_many(
    items: Mapping[Any, object],
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    timeout: Duration | None = None,
) -> Request[TxnResult]:
    """Set up to 1,024 keys in one transaction."""
    if ttl is not None or lease or not items:
        puts = [put(key, value, ttl=ttl, lease=lease) for key, value in items.items()]
        return txn(then=puts, timeout=timeout)
    values = tuple(items.values())
    command = PutMany(tuple(map(encode_key, items)), tuple(map(encode_if_text, values)))

    def recode(codec: Codec[Any]) -> Command:
        if codec is BYTES and set(map(type, command.values)) == {bytes}:
            return command
        return PutMany(command.keys, tuple(map(codec.encode, values)))  # type: ignore[arg-type]

    return Request(command, timeout, None, _put_revisions, recode)


def _put_revisions(branch: BranchResult, _codec: object) -> TxnResult:
    return TxnResult(branch.succeeded, list(branch.results))


def attach(key: Text, lease: SupportsIndex, *, timeout: Duration | None = None) -> Request[int]:
    """Attach an existing key to a lease, or detach it with lease 0."""
    return put(key, lease=lease, keep_value=True, timeout=timeout)


def append(key: Text, value: Text, *, timeout: Duration | None = None) -> Request[int]:
    """Append to a key's value. The result is the new revision."""
    command = Append(encode_key(key), to_bytes(value))

    def recode(codec: Codec[Any]) -> Command:
        if not codec.can_append:
            raise TypeError(
                f"append would corrupt values of the {codec.name} codec;"
                " use clerk.with_codec('bytes') or clerk.with_codec('text')"
            )
        return command if codec is BYTES else command._replace(value=Value(codec.encode(value)))

    return Request(command, timeout, None, None, recode)


def increment(
    key: Text, amount: int = 1, *, ttl: Duration | None = None, timeout: Duration | None = None
) -> Request[int]:
    """Add to a counter. The result is the new count."""
    command = Increment(
        encode_key(key), Signed(index(amount)), 0 if ttl is None else to_milliseconds(ttl)
    )

    def recode(codec: Codec[Any]) -> Command:
        if not codec.can_increment:
            raise TypeError(
                f"increment stores decimal digits, which the {codec.name} codec cannot read;"
                " use clerk.with_codec('json') for counters"
            )
        return command

    return Request(command, timeout, None, None, recode)


def delete(key: Text, *, timeout: Duration | None = None) -> Request[bool]:
    """Delete a key. The result is whether it existed."""
    return Request(Delete(encode_key(key)), timeout)


def delete_range(start: Text, end: Text, *, timeout: Duration | None = None) -> Request[int]:
    """Delete all keys in `[start, end)`. The result is how many there were."""
    return Request(DeleteRange(Bound(to_bytes(start)), Bound(to_bytes(end))), timeout)


def delete_prefix(prefix: Text, *, timeout: Duration | None = None) -> Request[int]:
    """Delete all keys with a prefix. The result is how many there were."""
    return delete_range(*key_range(to_bytes(prefix)), timeout=timeout)


# TTLs


def expire(key: Text, ttl: Duration, *, timeout: Duration | None = None) -> Request[bool]:
    """Give a key a new TTL. The result is False if the key does not exist."""
    return Request(Expire(encode_key(key), to_milliseconds(ttl)), timeout)


def persist(key: Text, *, timeout: Duration | None = None) -> Request[bool]:
    """Remove a key's TTL. The result is False if it has none or does not exist."""
    return Request(Expire(encode_key(key), 0), timeout)


def ttl(
    key: Text, *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[float | None]:
    """Read the seconds until a key expires. A missing key, or one without a TTL, yields None."""

    def parse(milliseconds: int | None, _codec: object) -> float | None:
        return None if milliseconds is None else milliseconds / 1000

    return Request(Ttl(encode_key(key)), timeout, consistency_code(consistency), parse)


def clock(
    *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[int]:
    """Read the clock by which keys and leases expire, in milliseconds.

    This is not wall-clock time. It advances only through Raft log entries, so all replicas agree on
    it.

    In a sharded keyspace, each region has its own clock. To read a region's clock, put
    this request in a transaction that also reads one of that region's keys.
    """
    return Request(Clock(), timeout, consistency_code(consistency))


def wall_clock(
    *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[int]:
    """Read the serving node's Unix time, in milliseconds. That node is normally the leader.

    Unlike `clock`, it keeps running while the cluster is down, and it may jump.
    """
    return Request(WallClock(), timeout, consistency_code(consistency))


# Transactions


def txn(
    when: Iterable[Compare] = (),
    then: Iterable[Request[Any]] = (),
    otherwise: Iterable[Request[Any]] = (),
    *,
    consistency: Consistency | None = None,
    timeout: Duration | None = None,
) -> Request[TxnResult]:
    """Atomically run `then` if all compares in `when` hold, and `otherwise` if not.

    Transactions can be nested. The `timeout` and `consistency` of the inner requests are ignored.

    With a `consistency`, the transaction must not contain writes, and is served like any other
    read, without a log entry.
    """
    compares, branches = tuple(when), (tuple(then), tuple(otherwise))
    for compare in compares:
        if not isinstance(compare, Compare):
            raise TypeError(f"`when` takes compares such as op.exists(key), not {compare!r}")
        if type(compare) is AllOf:
            compares += compare.others
    for request in branches[0] + branches[1]:
        check_request(request)
        if request.wants_revision:
            raise ValueError("apply with_revision to the whole transaction, not to its requests")

    def parse(branch: BranchResult, codec: Codec[Any]) -> TxnResult:
        pairs = zip(branches[not branch.succeeded], branch.results, strict=True)
        parsed = [part.parse(result, codec) if part.parse else result for part, result in pairs]
        return TxnResult(branch.succeeded, parsed)

    def recode(codec: Codec[Any]) -> Command:
        return Transaction(
            tuple(map(recode_compare, compares, repeat(codec))),
            tuple(map(_command, branches[0], repeat(codec))),
            tuple(map(_command, branches[1], repeat(codec))),
        )

    commands = tuple(map(_COMMAND, branches[0])), tuple(map(_COMMAND, branches[1]))
    level = None if consistency is None else consistency_code(consistency)
    return Request(Transaction(compares, *commands), timeout, level, parse, recode)


def compare_and_set(
    key: Text, expected: object, value: object, *, timeout: Duration | None = None
) -> Request[bool]:
    """Set a key if its value is `expected`. The result is whether it was set.

    Unlike `Clerk.compare_and_set`, it compares only the encoded values.
    """
    encoded = encode_key(key)

    def build(codec: Codec[Any]) -> Command:
        write = (Put(encoded, Value(codec.encode(value))),)
        if expected is None and (codec.empty is not None or codec.empty_bytes is None):
            return Transaction((missing(encoded),), write, ())
        operand: Any = codec.encode(expected)
        # `_DEFERRED` leaves a number unencoded, and `python -bb` refuses to compare one with bytes.
        if isinstance(operand, int) or operand != codec.empty_bytes:
            return Transaction((_compare_value(encoded, EQUAL, operand),), write, ())
        # A missing key fails every value compare, so it reaches `otherwise` like an empty value.
        return Transaction((_compare_value(encoded, NOT_EQUAL, operand),), (), write)

    return Request(build(_DEFERRED), timeout, None, _has_written, build)


def create(
    key: Text,
    value: object,
    *,
    ttl: Duration | None = None,
    lease: SupportsIndex = 0,
    timeout: Duration | None = None,
) -> Request[bool]:
    """Set a key if it does not exist. The result is whether it was set."""
    request = txn([missing(key)], [put(key, value, ttl=ttl, lease=lease)])
    return Request(request.command, timeout, None, _has_written, request.recode)


def _has_written(branch: BranchResult, _codec: object) -> bool:
    return bool(branch.results)


def _compare_value(key: bytes, relation: int, operand: bytes) -> Compare:
    return Compare(VALUE, relation, key, key + b"\0", operand)


_DEFERRED: Codec[Any] = BYTES._replace(encode=encode_if_text)


# Leases


def grant(ttl: Duration, *, lease: int = 0, timeout: Duration | None = None) -> Request[int]:
    """Grant a lease. The result is its ID, or 0 if the requested ID is taken."""
    return Request(Grant(lease, to_milliseconds(ttl)), timeout)


def keep_alive(*leases: SupportsIndex, timeout: Duration | None = None) -> Request[list[bool]]:
    """Renew leases. The result has one bool per lease: False if the lease no longer exists.

    A renewal may be executed before writes that were submitted earlier, unless the renewal is part
    of a transaction.
    """
    command = Renew(tuple(map(index, leases)))
    return Request(command, timeout, RENEW, lambda raw, _: list(map(bool, raw)))


def renew_leases(*leases: SupportsIndex, timeout: Duration | None = None) -> Request[list[float]]:
    """Renew leases. The result has each lease's TTL in seconds, or 0 if it no longer exists.

    This is the same request as `keep_alive`, whose result has only bools.
    """
    command = Renew(tuple(map(index, leases)))
    return Request(command, timeout, RENEW, lambda raw, _: [ttl_ms / 1000 for ttl_ms in raw])


def revoke(lease: SupportsIndex, *, timeout: Duration | None = None) -> Request[bool]:
    """Revoke a lease and delete its keys. The result is whether it existed."""
    return Request(Revoke(index(lease)), timeout)


def time_to_live(
    lease: SupportsIndex,
    *,
    keys: bool = True,
    sharded: bool = True,
    consistency: Consistency = "linearizable",
    timeout: Duration | None = None,
) -> Request[LeaseInfo | None]:
    """Read a lease's remaining time and, with `keys`, its keys. A missing lease yields None.

    The keys in sharded spaces are left out if `sharded` is False, and inside a transaction.
    """

    def parse(result: LeasePage | None, _codec: object) -> LeaseInfo | None:
        if result is None:
            return None
        names = [space + b"/" + key if space else key for space, key in sorted(result.keys)]
        return LeaseInfo(result.ttl_ms / 1000, result.remaining_ms / 1000, names)

    with_keys = UNSHARDED_KEYS if keys and not sharded else int(keys)
    return Request(
        TimeToLive(index(lease), with_keys), timeout, consistency_code(consistency), parse
    )


def list_leases(
    after: int = 0, *, consistency: Consistency = "linearizable", timeout: Duration | None = None
) -> Request[list[int]]:
    """List the first 1,000 lease IDs above `after`."""
    return Request(
        ListLeases(after), timeout, consistency_code(consistency), lambda raw, _: list(raw)
    )


# Modifiers


def with_revision[T](request: Request[T]) -> Request[WithRevision[T]]:
    """Make a request also return the store's revision, for example to start a watch from it."""
    command, timeout, consistency, parse, recode, codec, _ = request
    fields = command, timeout, consistency, parse, recode, codec, True
    return tuple.__new__(Request, fields)  # five times as fast as `_replace`


def previous(write: Request[Any]) -> Request[Item[Any] | None]:
    """Make a write to one key return the key's previous item, or None if it did not exist."""
    command: Any = write.command
    before = lookup(command.key)._replace(command=Lookup(command.key, space=command.space))
    both = txn(then=[before, write])

    def parse(branch: BranchResult, codec: Codec[Any]) -> Item[Any] | None:
        record, _written = branch.results
        assert record is None or isinstance(record, Record)
        return make_item(command.key, record, codec)

    return Request(both.command, write.timeout, None, parse, both.recode)


@overload
def in_space[T](name: Text, request: Request[T]) -> Request[T]: ...
@overload
def in_space(name: Text, request: Compare) -> Compare: ...
def in_space[T](name: Text, request: Request[T] | Compare) -> Request[T] | Compare:
    """Return a copy of a request or compare that uses the keyspace `name`.

    This overrides the client's keyspace. An empty name selects the default keyspace.
    """
    space = to_bytes(name)
    if isinstance(request, Compare):
        if isinstance(request, ValueCompare):
            return ValueCompare.of(_set_space(request, space), request.value)
        compare: Compare = _set_space(request, space)  # which keeps an `AllOf` as it is
        return compare
    recode = request.recode
    return request._replace(
        command=_set_space(request.command, space),
        recode=recode and (lambda codec: _set_space(recode(codec), space)),
    )


def bind[T](request: Request[T], space: bytes, codec: Codec[Any]) -> Request[T]:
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
    return command
