# Generated from client/clerk.py by `make generate`. Do not edit.
"""Clerk, the client of a Kvorum cluster."""

import math
import random
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Literal, Self, SupportsIndex, Unpack, overload

from ...actors.clerk.threaded import PendingCall, Transport
from ...kv.clerk import op
from ...kv.clerk.op import Consistency, Duration, Item, Request, Text
from ...kv.clerk.op.pagination import Paginator
from ...kv.clerk.op.requests import bind, check_request, list_leases
from ...kv.clerk.op.values import (
    UNSET,
    Codec,
    Unset,
    consistency_code,
    decode_value,
    encode_key,
    to_seconds,
)
from ...kv.clerk.txn_buffer import ATTEMPTS_MAX, TxnBuffer
from ...kv.clerk.watch import WatchLoop
from ...kv.commands import is_read_only
from ...kv.commands.command import Name
from ...kv.commands.get import Get
from ...kv.commands.leases import PAGE_LEASES
from ...kv.commands.put import Put
from ...kv.commands.scan import SortOrder
from ...kv.commands.transaction import Compare
from ...messages.client import LINEARIZABLE, VALUE_BYTES_LIMIT
from ...messages.codec import INTEGER_MAX
from ..admin._sync.admin import Admin
from ..base import BaseClerk, BasePipeline, default_links
from ..codecs import are_equal, resolve_codec
from ..errors import BatchFailed, Compacted, Conflict, DecodeError, KvorumError
from ..functions import check_has_run, check_not_generator
from ..get_many import GetMany
from ..lease import Lease
from ..options import ClerkOptions, GetOptions, PutOptions, ReadOptions
from ..recipes._sync.cache import Cache
from ..recipes._sync.election import Election
from ..recipes._sync.lock import Lock, Semaphore
from ..spaces import create_space, drop_space
from ..target import TIMEOUT_S, Endpoints, LoginArgument, resolve_target
from ..watch import Watch
from .link import Link, drive, perform
from .txn import Transaction

IN_FLIGHT_MAX = 16_384
"""The maximum number of unfinished requests in one batch or pipeline."""

TRANSACT_BACKOFF_S = 0.002
"""The backoff step of `transact`: after the nth conflict, it waits up to n times this long."""


class Clerk[V = bytes](BaseClerk[Transport, V]):
    """A client for a Kvorum cluster.

    Examples:
        >>> with Clerk("kvorum://127.0.0.1:7101", codec="json") as db:
        ...     db.put("session/42", {"user": "ann"}, ttl=1800)
        ...     db.get("session/42")
        {'user': 'ann'}

    The clerk connects on first use, finds the leader, and retries until a request's timeout. A
    retried write is applied at most once. Create one clerk and share it: it is safe to use from any
    number of threads, and it reconnects by itself in a forked child.
    It can also be pickled, with its login, for example to pass it to a `multiprocessing.Pool`.

    Keys are `bytes` or `str`, must not be empty, and come back as `bytes`. Values pass through the
    codec, and reading one that it cannot decode raises `DecodeError`. A `ttl` is a number of
    seconds or a timedelta, and raises `ValueError` unless it is positive and at most 9e9 seconds.
    A write that adds data raises `QuotaExceeded` during a NOSPACE alarm, or if its space would
    exceed its quota. Leases and their keys get a small headroom beyond that.

    Every method that contacts the cluster takes `timeout`, in seconds, and may raise `NotApplied`
    (the request had no effect) or, for a write, `OutcomeUnknown` (it may have been applied). Reads
    also take these options:

    - `revision`: Read the state as of an earlier revision. Raises `Compacted` if it has left the
      history, and `FutureRevision` if it does not exist yet.
    - `consistency`: "linearizable" sees every completed write. "lease" does too as long as clocks
      are accurate, and may save a round trip. "stale" is served by any node, even without a quorum.

    Args:
        endpoints: A URL of the form
            `kvorum://[user:password@]host:port[,host:port...][/space][?public_key=...]`, one or
            more `host:port` addresses, or the path of a config file. The default is
            `KVORUM_ENDPOINTS`, or else the local cluster that `kvorum up` starts.
        codec: "bytes", "text", "json", "msgpack", or your own `Codec`.
        timeout: The default timeout of a request, in seconds. It restarts whenever the cluster
            reports progress on a long command. None waits forever.
        login: A `(user, password)` pair or the path of a user's key file. The default is the URL's
            login, or else `KVORUM_USER` and `KVORUM_PASSWORD`.
        public_key: The cluster's public key, as printed by `kvorum key show`. Without it,
            requests to nodes on other machines raise `ConfigError`. "none" allows plaintext. The
            default is the URL's key, or else `KVORUM_PUBLIC_KEY`.
        name: What `kvorum top` calls this client, up to 64 bytes. The default is the program's
            name. The process ID is shown too.

    Raises:
        ValueError: The URL, an address, the codec or the timeout is invalid.
        ConfigError: A config file, a key file or the public key is invalid.
    """

    _link: Link

    @overload
    def __init__(
        self: Clerk[bytes],
        endpoints: Endpoints = None,
        *,
        codec: Literal["bytes"] = "bytes",
        **options: Unpack[ClerkOptions],
    ) -> None: ...
    @overload
    def __init__(
        self: Clerk[str],
        endpoints: Endpoints = None,
        *,
        codec: Literal["text"],
        **options: Unpack[ClerkOptions],
    ) -> None: ...
    @overload
    def __init__(
        self: Clerk[Any],
        endpoints: Endpoints = None,
        *,
        codec: Literal["json", "msgpack"],
        **options: Unpack[ClerkOptions],
    ) -> None: ...
    @overload
    def __init__(
        self: Clerk[V],
        endpoints: Endpoints = None,
        *,
        codec: Codec[V],
        **options: Unpack[ClerkOptions],
    ) -> None: ...
    def __init__(
        self,
        endpoints: Endpoints = None,
        *,
        codec: str | Codec[Any] = "bytes",
        timeout: Duration | None = TIMEOUT_S,
        login: LoginArgument = None,
        public_key: str | None = None,
        name: str | None = None,
    ) -> None:
        self._codec = resolve_codec(codec)
        target = resolve_target(endpoints, login, public_key)
        if not isinstance(name, str | None):
            raise TypeError(f"name must be a string, not {type(name).__name__}")
        target = target._replace(name=name or target.name)
        seconds = math.inf if timeout is None else to_seconds(timeout, "timeout")
        if not seconds > 0:
            raise ValueError(f"timeout must be positive, or None to wait forever, not {timeout}")
        super().__init__(Link(target, seconds, has_login=login is not None))
        if endpoints is None:
            default_links.add(self._link)
        self._owns_transport = True

    # Single keys

    @overload
    def get(self: Clerk[bytes], key: Text, **options: Unpack[GetOptions]) -> bytes: ...
    @overload
    def get(self: Clerk[str], key: Text, **options: Unpack[GetOptions]) -> str: ...
    @overload
    def get(self, key: Text, **options: Unpack[GetOptions]) -> V | None: ...
    @overload
    def get[T](self, key: Text, default: T, **options: Unpack[GetOptions]) -> V | T: ...
    def get[T](  # type: ignore[misc]  # mypy ignores that `self` fixes V
        self,
        key: Text,
        default: T | Unset = UNSET,
        *,
        ttl: Duration | None = None,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> V | T | None:
        """Return a key's value.

        A missing key yields `default` if it is given. Otherwise it yields the empty value: `b""`
        with the bytes codec, `""` with the text codec, and None with all others. Use
        `get(key, None)` to tell a missing key from an empty one.

        With `ttl` (seconds or a timedelta), an existing key atomically gets that TTL, as with
        `expire`. This keeps a session alive while it is used. The call is then a write.

        Raises:
            ValueError: `ttl` was combined with `revision` or `consistency`.
        """
        if ttl is not None:
            if revision or consistency != "linearizable":
                raise ValueError(
                    "a get with a ttl is a write, so it takes no revision or consistency"
                )
            renewal = self.txn(then=[op.expire(key, ttl), op.get(key, default)], timeout=timeout)
            result: V | T | None = renewal.results[-1]
            return result
        # The hot path: it builds the request directly, which saves a third of the client's time.
        command = Get(encode_key(key), revision, 0, Name(self._space) or None)
        level = consistency_code(consistency)
        value: bytes | None = self._transport.call(Request(command, timeout, level))
        if value is None:
            return self._codec.empty if default is UNSET else default
        return decode_value(self._codec, command.key, value)

    def lookup(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> Item[V] | None:
        """Return a key's value together with its revisions and lease, or None if it is missing."""
        return self._call(
            op.lookup(key, revision=revision, consistency=consistency, timeout=timeout)
        )

    def exists(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> bool:
        """Return whether a key exists."""
        return self._call(
            op.contains(key, revision=revision, consistency=consistency, timeout=timeout)
        )

    @overload
    def put(
        self,
        key: Text,
        value: V | Text,
        *,
        previous: Literal[False] = False,
        **options: Unpack[PutOptions],
    ) -> int: ...
    @overload
    def put(
        self, key: Text, value: V | Text, *, previous: Literal[True], **options: Unpack[PutOptions]
    ) -> Item[V] | None: ...
    def put(
        self,
        key: Text,
        value: V | Text,
        *,
        ttl: Duration | None = None,
        lease: SupportsIndex = 0,
        keep_lease: bool = False,
        must_exist: bool = False,
        previous: bool = False,
        timeout: Duration | None = None,
    ) -> int | Item[V] | None:
        """Set a key's value, and return the new revision.

        Args:
            key: The key.
            value: The value.
            ttl: Delete the key after this many seconds, or this timedelta. Without `ttl`, `lease`
                or `keep_lease`, the key loses any TTL or lease that it had.
            lease: Delete the key when this lease expires or is revoked.
            keep_lease: Keep the key's current TTL or lease.
            must_exist: Raise `KeyNotFound` instead of creating the key.
            previous: Return the key's previous `Item`, or None, instead of the revision.
            timeout: How long to wait, in seconds.

        Raises:
            TooLarge: The key or the value exceeds the cluster's limit.
            LeaseExpired: The lease does not exist.
            KeyNotFound: `must_exist` is set, and the key does not exist.
            ValueError: More than one of `ttl`, `lease` and `keep_lease` was given.
        """
        if ttl is None and not (lease or keep_lease or must_exist or previous):
            # The hot path skips the deferred encoding of `op.put`, which costs a fifth of its time.
            encode: Callable[[Any], Any] = self._codec.encode
            command = Put(encode_key(key), encode(value), Name(self._space) or None)
            return self._transport.call(Request(command, timeout))
        request: Request[Any] = op.put(
            key,
            value,
            ttl=ttl,
            lease=lease,
            keep_lease=keep_lease,
            must_exist=must_exist,
            timeout=timeout,
        )
        return self._call(op.previous(request) if previous else request)

    def create(
        self,
        key: Text,
        value: V | Text,
        *,
        ttl: Duration | None = None,
        lease: SupportsIndex = 0,
        timeout: Duration | None = None,
    ) -> bool:
        """Set a key only if it does not exist, like Redis's SET NX. Return whether it was set.

        The new key is deleted after `ttl` (seconds or a timedelta), or when `lease` expires or is
        revoked. An existing key keeps its TTL or lease.

        Raises:
            TooLarge: The key or the value exceeds the cluster's limit.
            LeaseExpired: The lease does not exist.
            ValueError: Both `ttl` and `lease` were given.
        """
        return self._call(op.create(key, value, ttl=ttl, lease=lease, timeout=timeout))

    def compare_and_set(
        self,
        key: Text,
        expected: V | Text | None,
        value: V | Text,
        *,
        timeout: Duration | None = None,
    ) -> bool:
        """Set a key only if its current value is `expected`. Return whether it was set.

        A missing key matches None and the codec's empty value, so
        `compare_and_set(key, get(key), value)` also works for a missing key. Like `put`, it clears
        the key's TTL or lease.

        Values match if their encodings or their decoded values are equal, so the order of a JSON
        object's keys does not matter. A boolean never matches a number.

        Raises:
            TooLarge: The key or one of the values exceeds the cluster's limit.
        """
        if self._call(op.compare_and_set(key, expected, value, timeout=timeout)):
            return True
        if self._codec.name in ("bytes", "text"):
            return False
        # Equal values can have different encodings, such as JSON with other spacing or key order.
        with suppress(DecodeError):
            while item := self.lookup(key, timeout=timeout):
                if not are_equal(item.value, expected):
                    break
                unchanged = op.mod_revision(key) == item.mod_revision
                if (self.txn([unchanged], [op.put(key, value)], timeout=timeout)).succeeded:
                    return True
        return False

    @overload
    def append(
        self,
        key: Text,
        value: Text,
        *,
        previous: Literal[False] = False,
        timeout: Duration | None = None,
    ) -> int: ...
    @overload
    def append(
        self, key: Text, value: Text, *, previous: Literal[True], timeout: Duration | None = None
    ) -> Item[V] | None: ...
    def append(
        self, key: Text, value: Text, *, previous: bool = False, timeout: Duration | None = None
    ) -> int | Item[V] | None:
        """Append to a key's value, and return the new revision. A missing key counts as empty.

        The key keeps its TTL or lease. With `previous`, it returns the previous `Item`, or None.

        Raises:
            TooLarge: The value would exceed the size limit.
            TypeError: The codec is neither bytes nor text.
        """
        request: Request[Any] = op.append(key, value, timeout=timeout)
        return self._call(op.previous(request) if previous else request)

    @overload
    def increment(
        self,
        key: Text,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        previous: Literal[False] = False,
        timeout: Duration | None = None,
    ) -> int: ...
    @overload
    def increment(
        self,
        key: Text,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        previous: Literal[True],
        timeout: Duration | None = None,
    ) -> Item[V] | None: ...
    def increment(
        self,
        key: Text,
        amount: int = 1,
        *,
        ttl: Duration | None = None,
        previous: bool = False,
        timeout: Duration | None = None,
    ) -> int | Item[V] | None:
        """Atomically add to a counter, and return the new count. A missing key counts as 0.

        The counter is stored as decimal digits. `ttl` (seconds or a timedelta) applies only if this
        call creates the key, which makes a fixed-window rate limiter a single call. With
        `previous`, it returns the previous `Item`, or None, instead.

        Raises:
            NotANumber: The value is not a 64-bit integer, or the result would overflow.
            TypeError: The codec does not support counters, as with msgpack. Nothing is sent.
        """
        request: Request[Any] = op.increment(key, amount, ttl=ttl, timeout=timeout)
        return self._call(op.previous(request) if previous else request)

    @overload
    def delete(
        self, key: Text, *, previous: Literal[False] = False, timeout: Duration | None = None
    ) -> bool: ...
    @overload
    def delete(
        self, key: Text, *, previous: Literal[True], timeout: Duration | None = None
    ) -> Item[V] | None: ...
    @overload
    def delete(self, key: Text, *others: Text, timeout: Duration | None = None) -> int: ...
    def delete(
        self, key: Text, *others: Text, previous: bool = False, timeout: Duration | None = None
    ) -> bool | int | Item[V] | None:
        """Delete a key, and return whether it existed.

        If `previous` is set, return the deleted `Item` instead, or None if the key did not exist.
        With several keys, this is the same as `delete_many`.

        Raises:
            TypeError: `previous` was given with several keys.
        """
        if others:
            if previous:
                raise TypeError("previous=True needs a single key")
            return self.delete_many((key, *others), timeout=timeout)
        request: Request[Any] = op.delete(key, timeout=timeout)
        return self._call(op.previous(request) if previous else request)

    def ttl(
        self,
        key: Text,
        *,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> float | None:
        """Return the seconds until a key expires, or None if it has no TTL or does not exist.

        For a key that is attached to a lease, use `time_to_live`.
        """
        return self._call(op.ttl(key, consistency=consistency, timeout=timeout))

    def expire(self, key: Text, ttl: Duration, *, timeout: Duration | None = None) -> bool:
        """Give a key a new TTL, replacing any TTL or lease. Return False if it does not exist.

        `ttl` is in seconds, or a timedelta. A key never expires early, but time without a leader
        can delay its expiry.

        Raises:
            QuotaExceeded: A NOSPACE alarm is active.
        """
        return self._call(op.expire(key, ttl, timeout=timeout))

    def persist(self, key: Text, *, timeout: Duration | None = None) -> bool:
        """Remove a key's TTL. Return False if it has none or does not exist."""
        return self._call(op.persist(key, timeout=timeout))

    # Several keys

    @overload
    def get_many(
        self: Clerk[bytes], keys: Iterable[Text], **options: Unpack[ReadOptions]
    ) -> list[bytes]: ...
    @overload
    def get_many(
        self: Clerk[str], keys: Iterable[Text], **options: Unpack[ReadOptions]
    ) -> list[str]: ...
    @overload
    def get_many(self, keys: Iterable[Text], **options: Unpack[ReadOptions]) -> list[V | None]: ...
    @overload
    def get_many[T](
        self, keys: Iterable[Text], default: T, **options: Unpack[ReadOptions]
    ) -> list[V | T]: ...
    def get_many(
        self,
        keys: Iterable[Text],
        default: object = UNSET,
        *,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> list[Any]:
        """Return the values of several keys, in order and as of one moment.

        A missing key yields `default` or the codec's empty value, as with `get`.

        Raises:
            TypeError: `keys` is a single key.
            CrossShard: A `revision` was given for several shard keys.
            Conflict: The keys kept changing, in a space that is sharded or has no history.
        """
        if isinstance(keys, str | bytes):
            raise TypeError("get_many takes a list of keys; use get for a single key")
        missing = self._codec.empty if default is UNSET else default
        encoded: list[bytes] = list(map(encode_key, keys))
        read = GetMany(self._transport, self._space, encoded, missing, consistency, timeout)
        return drive(read.at(revision) if revision else read.latest(), self._read_all)

    def _read_all(self, requests: Sequence[Request[Any]]) -> list[Any]:
        try:
            return self.batch(requests)
        except BatchFailed as failure:
            raise next(one for one in failure.results if isinstance(one, Exception)) from None

    def put_many(
        self,
        items: Mapping[str, V | Text] | Mapping[bytes, V | Text],
        *,
        ttl: Duration | None = None,
        lease: SupportsIndex = 0,
        timeout: Duration | None = None,
    ) -> int:
        """Atomically set several keys, and return the new revision.

        `ttl` (seconds or a timedelta) or `lease` applies to every key, as with `put`. In a sharded
        space, the revision is that of the first key.

        Raises:
            TooLarge: There are more than 1,024 keys, or they exceed the request size limit (2 MiB
                by default). If the writes need not be atomic, use `batch`.
            LeaseExpired: The lease does not exist.
            ValueError: Both `ttl` and `lease` were given.
        """
        request = op.with_revision(op.put_many(items, ttl=ttl, lease=lease, timeout=timeout))
        result = self._call(request)
        return result.revision

    def delete_many(self, keys: Iterable[Text], *, timeout: Duration | None = None) -> int:
        """Atomically delete several keys, and return how many of them existed.

        Raises:
            TooLarge: There are more than 1,024 keys. If this need not be atomic, use `batch`.
            TypeError: `keys` is a single key.
        """
        if isinstance(keys, str | bytes):
            raise TypeError("delete_many takes a list of keys; use delete for a single key")
        return (self.txn(then=map(op.delete, keys), timeout=timeout)).results.count(True)

    def delete_range(self, start: Text, end: Text, *, timeout: Duration | None = None) -> int:
        """Atomically delete all keys in `[start, end)`, and return how many there were.

        An empty `start` or `end` means no limit on that side. Other writes wait until the deletion
        has finished.
        """
        return self._call(op.delete_range(start, end, timeout=timeout))

    def delete_prefix(self, prefix: Text, *, timeout: Duration | None = None) -> int:
        """Atomically delete all keys with a prefix, and return how many there were."""
        return self._call(op.delete_prefix(prefix, timeout=timeout))

    def scan(  # noqa: PLR0913
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> Iterator[Item[V]]:
        """Iterate over a range in key order. It reads one page at a time, all at one revision.

        In a sharded space, it reads one region after another, each at a revision of its own.

        Args:
            prefix: The keys with this prefix. The default is all keys.
            start: The start of an explicit range, inclusive.
            end: The end of that range, exclusive. Empty means no upper bound.
            reverse: Iterate in descending order.
            limit: Stop after this many keys.
            keys_only: Do not transfer values; each item has the codec's empty value.
            min_create_revision: Skip keys created before this revision.
            max_create_revision: Skip keys created after this revision.
            min_mod_revision: Skip keys last changed before this revision.
            max_mod_revision: Skip keys last changed after this revision.
            revision: Read the state as of this revision.
            consistency: See `Clerk`.
            timeout: How long to wait for each page, in seconds.

        Raises:
            Compacted: The scan took so long that the revision it reads was compacted.
            CrossShard: A revision or a revision filter was given for several shard keys.
            ValueError: Both a prefix and `start` or `end` were given.
        """
        paginator = Paginator(
            prefix,
            start=start,
            end=end,
            reverse=reverse,
            limit=limit,
            keys_only=keys_only,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            revision=revision,
            consistency=consistency,
            timeout=timeout,
        )
        while (request := paginator.next()) is not None:
            yield from paginator.take(self._call(request))

    def sort(  # noqa: PLR0913
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        by: SortOrder = "key",
        reverse: bool = False,
        limit: int | None = None,
        keys_only: bool = False,
        min_create_revision: int = 0,
        max_create_revision: int = 0,
        min_mod_revision: int = 0,
        max_mod_revision: int = 0,
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> list[Item[V]]:
        """Return the items of a range in the given order, or only the first `limit` of them.

        `by` is "key", "create_revision", "mod_revision", "version" or "value". The other arguments
        are those of `scan`.

        Raises:
            ValueError: `by` is not one of these, or both a prefix and `start` or `end` were given.
        """
        request = op.sort(
            prefix,
            start=start,
            end=end,
            by=by,
            reverse=reverse,
            limit=limit,
            keys_only=keys_only,
            min_create_revision=min_create_revision,
            max_create_revision=max_create_revision,
            min_mod_revision=min_mod_revision,
            max_mod_revision=max_mod_revision,
            revision=revision,
            consistency=consistency,
            timeout=timeout,
        )
        return self._call(request) if revision else self._read_latest(request)

    def count(
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        revision: int = 0,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> int:
        """Count the keys with a prefix, or in `[start, end)`; by default all keys.

        Raises:
            ValueError: Both a prefix and `start` or `end` were given.
        """
        request = op.count(
            prefix,
            start=start,
            end=end,
            revision=revision,
            consistency=consistency,
            timeout=timeout,
        )
        return self._call(request) if revision else self._read_latest(request)

    def _read_latest[T](self, request: Request[T]) -> T:
        """Repeat a long read as a log entry if writes have overtaken it, as `txn` does."""
        try:
            return self._call(request)
        except Compacted:
            with suppress(KvorumError):  # such as `TooLarge`, if the result needs several pages
                transaction = self._call(op.txn(then=[request], timeout=request.timeout))
                result: T = transaction.results[0]
                return result
            raise

    # Transactions

    def txn(
        self,
        when: Iterable[Compare] = (),
        then: Iterable[Request[Any]] = (),
        otherwise: Iterable[Request[Any]] = (),
        *,
        timeout: Duration | None = None,
    ) -> op.TxnResult:
        """Atomically run `then` if all compares in `when` hold, and `otherwise` if not.

        Build the compares and requests with the `op` module. If a request fails, for example with
        `NotANumber`, its exception is raised and nothing is written.

        A transaction without writes in either branch is a linearizable read, and bypasses the log.

        Examples:
            >>> result = db.txn(
            ...     when=[op.version("lock") == 0],
            ...     then=[op.put("lock", "mine")],
            ...     otherwise=[op.get("lock")],
            ... )
            >>> result.succeeded, result.results

        Returns:
            Whether the compares held, and the result of each request in the branch that ran.
            It is true only if they held, so it can be the condition of an `if`.

        Raises:
            TooLarge: A list has more than 1,024 entries, or the request exceeds its size limit
                (2 MiB by default).
        """
        request = op.txn(when, then, otherwise, timeout=timeout)
        if is_read_only(request.command):
            with suppress(Compacted):  # writes can overtake a long read, but not a log entry
                return self._call(request._replace(consistency=LINEARIZABLE))
        return self._call(request)

    def transaction(self, *, timeout: Duration | None = None) -> Transaction[V]:
        """Begin an optimistic transaction, for use in a `with` block.

        Leaving the block commits it, and raises `Conflict` if a key that it read has changed. An
        exception discards it. To retry conflicts automatically, use `transact`.

        `timeout` applies to each read and to the commit separately.
        """
        return Transaction(
            self._transport, TxnBuffer(timeout, self._sharding_of), self._space, self._codec
        )

    def transact[T](
        self,
        function: Callable[[Transaction[V]], T],
        *,
        timeout: Duration | None = None,
    ) -> T:
        """Run a function in a transaction, and return its result.

        The function runs again if a key that it read has changed before the commit, so it must not
        have other side effects. If it raises, nothing is written, unless it has called `commit`
        itself. It never runs again after a commit that was, or may have been, applied.

        Reads of different shard keys may be inconsistent with each other. The function then runs
        again, so that the caller sees neither its result nor its exception.

        `function` receives the transaction. `timeout` applies to each read and to the commit
        separately.

        Raises:
            Conflict: All 32 attempts had a conflict.
            OutcomeUnknown: The commit may have been applied. Like any error of the commit, this is
                raised even if the function has caught it.
            TypeError: A blocking clerk got a coroutine function, or an asyncio clerk got a
                blocking one. Nothing was written.
        """
        check_not_generator(function, "the function of transact")
        for attempt in range(ATTEMPTS_MAX):
            buffer = TxnBuffer(timeout, self._sharding_of)
            transaction = Transaction(self._transport, buffer, self._space, self._codec)
            try:
                result = _run_function(function, transaction)
                if buffer.committed is None and buffer.commit_error is None:
                    transaction.commit()
                if buffer.committed:
                    return result
            except Compacted as error:  # the attempt outlasted the history
                if buffer.committed:
                    error.add_note("The transaction had already been committed.")
                    raise
            except Exception as error:
                if transaction._discard(error):  # noqa: SLF001 - not for applications
                    raise
            finally:
                buffer.close()
            if buffer.commit_error and not isinstance(buffer.commit_error, Compacted):
                raise buffer.commit_error
            time.sleep(random.uniform(0, TRANSACT_BACKOFF_S * attempt))
        raise Conflict(
            f"the transaction had a conflict in all {ATTEMPTS_MAX} attempts; nothing was written"
        )

    # Watches

    def watch(  # noqa: PLR0913
        self,
        prefix: Text | None = None,
        *,
        key: Text | None = None,
        start: Text = b"",
        end: Text = b"",
        after: int | None = None,
        cursor: str | None = None,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress: Duration | None = None,
    ) -> Watch[V]:
        """Stream the changes to a range of keys, in order and without gaps or duplicates.

        The watch survives leader changes and reconnects by itself. Iterating over it raises
        `Compacted` if unread changes were compacted; then reread the range and start a new watch.
        It raises `QuotaExceeded` if the user has too many watches on the node.

        Examples:
            >>> with db.watch("config/") as events:
            ...     for event in events:
            ...         print(event.key, event.value)

        Args:
            prefix: Watch the keys with this prefix. The default is all keys.
            key: Watch only this key.
            start: The start of an explicit range, inclusive.
            end: The end of that range, exclusive.
            after: Start with the changes after this revision. The default is the current revision.
                In a sharded space, all watched keys must have the same shard key (their prefix
                through the first separator, such as `user1/`).
            cursor: Resume where an earlier watch on the same keys stopped; see `Watch.cursor`.
            previous: Include the key's previous item in each event.
            puts: Whether to report writes.
            deletes: Whether to report deletions and expirations.
            progress: Emit a progress notification after this many seconds without an event.

        Raises:
            ValueError: More than one of a prefix, a key and a range was given, `progress` is not
                positive, or `cursor` belongs to a watch on other keys or in another space.
        """
        loop = WatchLoop(
            prefix,
            key=key,
            start=start,
            end=end,
            after=after,
            previous=previous,
            puts=puts,
            deletes=deletes,
            progress=progress,
        )
        return Watch(self._transport, loop, self._space, self._codec, cursor)

    # Leases

    def lease(self, ttl: Duration, *, time_limit: Duration | None = None) -> Lease:
        """Grant a lease that the clerk renews in the background until it is revoked.

        If this process dies or stalls, the lease expires after `ttl` (seconds or a timedelta), and
        its keys are deleted. With `time_limit`, it also expires once it has existed that long.

        Examples:
            >>> with db.lease(10) as lease:
            ...     db.put("workers/7", "ready", lease=lease)

        Raises:
            QuotaExceeded: The user owns too many leases, or has used up its headroom.
        """
        return self._link.lease_keeper.grant(ttl, time_limit)

    def grant(self, ttl: Duration, *, lease: int = 0, timeout: Duration | None = None) -> int:
        """Grant a lease that is not renewed automatically, and return its ID.

        The lease expires after `ttl` (seconds or a timedelta) unless `keep_alive` renews it.
        `lease` requests a specific ID. If that ID is taken, nothing changes and the result is 0.

        Raises:
            QuotaExceeded: The user owns too many leases, or has used up its headroom.
        """
        return self._call(op.grant(ttl, lease=lease, timeout=timeout))

    def keep_alive(self, *leases: SupportsIndex, timeout: Duration | None = None) -> list[bool]:
        """Renew up to 1,024 leases once.

        Returns:
            One boolean per lease: True if it was renewed, False if it no longer exists.

        Raises:
            TooLarge: There are more than 1,024 leases.
            PermissionDenied: Another user owns one of the leases.
        """
        return self._call(op.keep_alive(*leases, timeout=timeout))

    def revoke(self, lease: SupportsIndex, *, timeout: Duration | None = None) -> bool:
        """Revoke a lease and delete its keys. Return whether the lease existed.

        Keys in sharded spaces are deleted shortly afterwards.

        Raises:
            PermissionDenied: Another user owns the lease. Revoking it is then allowed only if it
                has keys, and the caller may write all of them.
        """
        return self._call(op.revoke(lease, timeout=timeout))

    def attach(self, key: Text, lease: SupportsIndex, *, timeout: Duration | None = None) -> int:
        """Attach a key to a lease without changing its value, and return the new revision.

        A lease of 0 detaches the key.

        Raises:
            KeyNotFound: The key does not exist.
            LeaseExpired: The lease does not exist.
        """
        return self._call(op.attach(key, lease, timeout=timeout))

    def time_to_live(
        self,
        lease: SupportsIndex,
        *,
        consistency: Consistency = "linearizable",
        timeout: Duration | None = None,
    ) -> op.LeaseInfo | None:
        """Return a lease's granted TTL, remaining time and keys, or None if it does not exist."""
        return self._call(op.time_to_live(lease, consistency=consistency, timeout=timeout))

    def leases(
        self, *, consistency: Consistency = "linearizable", timeout: Duration | None = None
    ) -> list[int]:
        """Return the IDs of all leases, in ascending order."""
        ids: list[int] = []
        while True:
            page = self._call(
                list_leases(ids[-1] if ids else 0, consistency=consistency, timeout=timeout)
            )
            ids += page
            if len(page) < PAGE_LEASES:
                return ids

    # Recipes

    def lock(
        self,
        name: Text,
        *,
        ttl: Duration = 10.0,
        timeout: Duration | None = None,
        time_limit: Duration | None = None,
    ) -> Lock:
        """Return a distributed lock, which a `with` block acquires and releases.

        Examples:
            >>> with db.lock("migrations", timeout=5) as lock:
            ...     db.txn(when=[lock.fence], then=[op.put("schema", "7")])

        Args:
            name: The lock's name. The lock stores its keys under the prefix `name//`, so do not
                name it after a prefix of your own keys.
            ttl: How long the lock outlives a holder that has died, in seconds or as a timedelta.
            timeout: Raise `LockTimeout` after waiting this long; see `Lock.acquire`.
            time_limit: The lock expires this long after each acquisition, even if its holder
                hangs. The holder is not interrupted, so it should fence its writes.

        Raises:
            ValueError: The name contains `//` or ends with `/`.
        """
        return Lock(self, name, ttl=ttl, timeout=timeout, time_limit=time_limit)

    def semaphore(
        self,
        name: Text,
        limit: int,
        *,
        ttl: Duration = 10.0,
        timeout: Duration | None = None,
        time_limit: Duration | None = None,
    ) -> Semaphore:
        """Return a lock that up to `limit` clients can hold at once.

        The other arguments are those of `lock`.

        Examples:
            >>> with db.semaphore("exports", 3):
            ...     export()

        Raises:
            ValueError: `limit` is not positive, or the name contains `//` or ends with `/`.
        """
        return Semaphore(self, name, limit, ttl=ttl, timeout=timeout, time_limit=time_limit)

    def election(
        self,
        name: Text,
        value: V | Text = "",
        *,
        ttl: Duration = 10.0,
        timeout: Duration | None = None,
    ) -> Election[V]:
        """Return a candidate for a leader election, for use in a `with` block.

        Entering the block waits until the candidate is elected, and leaving it resigns.

        `value` is what others see while this candidate leads, such as its address. The other
        arguments are those of `lock`.

        Examples:
            >>> with db.election("scheduler", "10.0.0.7:80"):
            ...     run_scheduler()

        Raises:
            ValueError: The name contains `//` or ends with `/`.
        """
        return Election(self, name, value, ttl=ttl, timeout=timeout)

    def cache(self, prefix: Text = "") -> Cache[V]:
        """Return a local mapping of the keys with a prefix, which a watch keeps up to date.

        This call sends no request. `Cache` describes when the keys are loaded.

        Examples:
            >>> with db.cache("config/") as config:
            ...     config.get("config/colour")
        """
        return Cache(self, prefix)

    # Spaces

    def create_space(
        self,
        name: Text,
        *,
        history: int = INTEGER_MAX,
        value_bytes_max: int = VALUE_BYTES_LIMIT,
        sharded: bool = False,
        shard_separator: Text | None = None,
        replicas: int | None = None,
        splittable: bool | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Create a named keyspace (a "space"). Return False if it exists with the same options.

        Its keys are separate from those of every other keyspace, like a Redis database.

        Args:
            name: 1 to 64 bytes.
            history: At most this many recent revisions stay readable in this space. The cluster's
                `storage.history_ms` and `storage.history_bytes` apply too, and by default are the
                only limits. With 0, the space cannot be watched.
            value_bytes_max: The size limit for the values in this space, in bytes.
            sharded: Divide the space into regions, which split and spread over the nodes as it
                grows. Revisions and the order of events are then limited to one shard key.
                See docs/guides/applications/scaling.md.
            shard_separator: The delimiter that ends a key's shard key. With "/", the shard key of
                "ann/cart" is "ann/". Keys with the same shard key stay in one region. By default,
                the shard key is the whole key.
            replicas: The number of nodes that store each region. The default is 3.
            splittable: If False, the space stays in one region, and counts as one shard key.
            timeout: How long to wait, in seconds.

        Raises:
            ValueError: The name is empty or longer than 64 bytes, or a sharding option is invalid.
            InvalidRequest: The space exists with different options.
            TooLarge: The cluster already has 64 unsharded spaces, including the default one.
        """
        request = op.create_space(
            name,
            history=history,
            value_bytes_max=value_bytes_max,
            sharded=sharded,
            shard_separator=shard_separator,
            replicas=replicas,
            splittable=splittable,
            timeout=timeout,
        )
        return perform(self, create_space(request))

    def drop_space(self, name: Text, *, timeout: Duration | None = None) -> bool:
        """Delete a named keyspace and all of its keys. Return whether it existed.

        An unsharded space is deleted atomically. A sharded space is deleted one region (key range)
        at a time, and the call returns once all of its regions are gone.

        Raises:
            ValueError: The name is empty or longer than 64 bytes.
            OutcomeUnknown: The drop may have begun, but was not confirmed as finished.
        """
        return perform(self, drop_space(name, timeout))

    def spaces(
        self, *, consistency: Consistency = "linearizable", timeout: Duration | None = None
    ) -> list[op.SpaceInfo]:
        """List the cluster's named keyspaces, except the one that stores users and roles."""
        return self._call(op.spaces(consistency=consistency, timeout=timeout))

    # Derived clerks

    @overload
    def with_codec(self, codec: Literal["bytes"]) -> Clerk[bytes]: ...
    @overload
    def with_codec(self, codec: Literal["text"]) -> Clerk[str]: ...
    @overload
    def with_codec(self, codec: Literal["json", "msgpack"]) -> Clerk[Any]: ...
    @overload
    def with_codec[T](self, codec: Codec[T]) -> Clerk[T]: ...
    def with_codec(self, codec: str | Codec[Any]) -> Clerk[Any]:
        """Return a client that encodes values with another codec and shares these connections.

        Raises:
            ValueError: There is no codec with this name.
        """
        return self._derive(self._chosen_space, resolve_codec(codec))

    def as_user(self, login: LoginArgument) -> Clerk[V]:
        """Return a client for the same cluster, keyspace and codec, logged in as another user.

        The new client opens its own connections and must be closed separately. If `login` is None,
        the client is anonymous.

        Raises:
            ConfigError: `login` names a key file that is invalid.
        """
        target = self.target._replace(credentials=None)
        clerk = Clerk(target, codec=self._codec, timeout=self._transport.timeout, login=login)
        clerk._chosen_space = self._chosen_space
        if self._link in default_links:
            default_links.add(clerk._link)
        return clerk

    # Requests built with `op`

    def call[T](self, request: Request[T]) -> T:
        """Execute a request built with the `op` module, and return its result.

        Examples:
            >>> revision, value = db.call(op.with_revision(op.get("key")))
        """
        check_request(request)
        return self._call(request)

    def submit[T](self, request: Request[T]) -> Future[T]:
        """Send a request built with the `op` module, and return a future for its result.

        Writes are applied in the order of submission, but a read may overtake an unfinished write.
        The future fails with `Overloaded` if 65,536 writes or reads are already pending.
        """
        check_request(request)
        return self._transport.submit(bind(request, self._space, self._codec))

    def batch(self, requests: Iterable[Request[Any]]) -> list[Any]:
        """Send many independent requests together, and return their results in order.

        Unlike `txn`, it is not atomic and has no size limit.

        Raises:
            BatchFailed: Some requests failed, and the others were executed. Its `results` holds
                the result or the exception of each request.
        """
        bound = []
        for request in requests:  # so that an invalid argument is found before anything is sent
            check_request(request)
            bound.append(bind(request, self._space, self._codec))
        results: list[Any] = []
        for offset in range(0, len(bound), IN_FLIGHT_MAX):
            for call in [self._start(one) for one in bound[offset : offset + IN_FLIGHT_MAX]]:
                try:
                    results.append(
                        call if isinstance(call, KvorumError) else self._transport.wait(call)
                    )
                except (KvorumError, DecodeError) as error:
                    results.append(error)
        if errors := [
            result for result in results if isinstance(result, KvorumError | DecodeError)
        ]:
            raise BatchFailed(results, errors)
        return results

    def pipeline(self, *, timeout: Duration | None = None) -> Pipeline:
        """Return a pipeline, which streams any number of requests with backpressure.

        `timeout` applies to each request that has no timeout of its own.

        Examples:
            >>> with db.pipeline() as pipeline:
            ...     for key, value in rows:
            ...         pipeline.submit(op.put(key, value))
        """
        return Pipeline(self._transport, self._space, self._codec, timeout)

    # Properties and lifecycle

    @property
    def admin(self) -> Admin:
        """The administrative API: node status, membership, compaction, alarms, users and roles."""
        return Admin(self._link, self._chosen_space)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __contains__(self, key: Text) -> bool:
        """Return whether a key exists, like `exists`."""
        return self.exists(key)

    def _call[T](self, request: Request[T]) -> T:
        return self._transport.call(bind(request, self._space, self._codec))

    def _start[T](self, request: Request[T]) -> PendingCall[T] | KvorumError:
        try:
            return self._transport.start(request)
        except KvorumError as error:
            return error


def _run_function[V, T](function: Callable[[Transaction[V]], T], transaction: Transaction[V]) -> T:
    returned = function(transaction)
    result = returned
    check_has_run(result, "the function of transact")
    return result


class Pipeline(BasePipeline[Transport]):
    """Sends requests without waiting for their results; see `Clerk.pipeline`.

    Writes are applied in order. A failed request does not stop the others. Leaving the
    `with` block waits for all requests, and raises the first error. A block that ends with
    an exception does not wait, and its writes may still be applied.
    """

    _calls: deque[PendingCall[Any]]

    def submit[T](self, request: Request[T]) -> PendingCall[T]:
        """Send a request without waiting for its result. Blocks while too many are in flight.

        Returns:
            A handle for the request. Call its `result()` after `wait`, or after leaving the
            pipeline's block.
        """
        check_request(request)
        if len(self._calls) >= IN_FLIGHT_MAX:
            self._wait_for_oldest()
        if request.timeout is None and self._timeout is not None:
            request = request._replace(timeout=self._timeout)
        call = self._transport.start(bind(request, self._space, self._codec))
        self._calls.append(call)
        return call

    def wait(self) -> None:
        """Wait for this pipeline's requests, and raise the first error since the last `wait`."""
        while self._calls:
            self._wait_for_oldest()
        error, self._error = self._error, None
        if error is not None:
            raise error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None:
            self.wait()

    def _wait_for_oldest(self) -> None:
        try:
            self._transport.wait(self._calls.popleft())
        except (KvorumError, DecodeError) as error:
            self._error = self._error or error
