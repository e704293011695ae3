"""The parts of the client that never wait, and so need no blocking twin."""

import secrets
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from typing import Any, Self
from weakref import WeakSet, WeakValueDictionary, finalize

from ..actors.clerk.connections import Target
from ..kv.clerk import op
from ..kv.clerk.interruptions import is_interruption
from ..kv.clerk.op import Duration, Text
from ..kv.clerk.op.requests import bind
from ..kv.clerk.op.values import Codec, space_name
from ..kv.clerk.txn_buffer import TxnBuffer
from ..messages.access import Credentials
from ..messages.client import VALUE_BYTES_LIMIT
from ..messages.regions import Sharding
from .errors import TransactionClosed, Unavailable
from .hints import ClerkHints, ProcessLocal
from .procedures import AnyTransport

Opener = Callable[[], tuple[Target, Callable[[], None]]]
"""Attaches to an embedded node. It returns the target, and a function that detaches."""

UNPICKLED_LINKS_MAX = 16
"""How many unpickled links stay connected while unused, so that a pool's next task reuses them."""


class BaseLink[T: AnyTransport]:
    """The state that a clerk shares with the clerks that are derived from it.

    Attributes:
        generation: How many times the link has switched to another cluster.
    """

    transport: T
    lease_keeper: object
    space: bytes
    _id: bytes

    def __init__(self, target: Target, timeout: float, *, has_login: bool) -> None:
        self.generation = 0
        # `redirect` keeps a login that the caller has passed, but not one from the environment.
        self._login = target.credentials if has_login else None
        self._on_close: Callable[[], object] | None = None
        self._opener: Opener | None = None
        self._connect(target, timeout)

    def attach(self, opener: Opener) -> None:
        """Switch to an embedded node, until the link is closed or nothing uses its transport."""
        target, detach = opener()
        self._opener = opener
        self._connect(target, self.transport.timeout)
        self._on_close = finalizer = finalize(self.transport, detach)
        finalizer.atexit = False  # the application's exit handlers may still send requests

    def __reduce__(self) -> tuple[Any, ...]:
        _pickled[self._id] = self
        source = self._opener or self.transport.target
        return _unpickle, (type(self), self._id, source, self.transport.timeout)

    def close(self) -> None:
        self.transport.close()
        if self._on_close:
            self._on_close()

    @contextmanager
    def redirect(self, target: Target) -> Iterator[None]:
        """Send new requests to another cluster for the duration of the block.

        Leases, watches and transactions keep the transport that they began on, so their IDs and
        revisions never reach the wrong cluster.
        """
        original = self.transport, self.lease_keeper, self.space, self._id, self._opener
        self._opener = None
        self._connect(target._replace(credentials=self._login), self.transport.timeout)
        self.generation += 1
        try:
            yield
        finally:
            temporary = self.transport
            self.transport, self.lease_keeper, self.space, self._id, self._opener = original
            self.generation += 1
            if temporary.is_closed:  # the application has closed its clerk
                self.transport.close()
            temporary.close()

    def _connect(self, target: Target, timeout: float) -> None:
        self._open(target, timeout)
        self.space = target.space
        self._id = secrets.token_bytes(16)  # names this cluster and login in pickles

    def _open(self, target: Target, timeout: float) -> None:
        """Create the transport and the lease keeper."""
        raise NotImplementedError


AnyLink = BaseLink[Any]

default_links = WeakSet[AnyLink]()
"""The links of the clerks that were given no endpoints, including those of `kvorum.open`."""

_pickled = WeakValueDictionary[bytes, AnyLink]()
_recent = deque[AnyLink](maxlen=UNPICKLED_LINKS_MAX)


def _unpickle(
    cls: type[AnyLink], link_id: bytes, source: Target | Opener, timeout: float
) -> AnyLink:
    link = _pickled.get(link_id)
    if link is None or link.transport.is_closed:
        target = source if isinstance(source, Target) else Target([])
        link = cls(target, timeout, has_login=False)
        if not isinstance(source, Target):
            link.attach(source)
        _pickled[link_id] = link
        _recent.append(link)
    return link


class Linked[T: AnyTransport]:
    """The base class of objects that send their requests wherever their link currently points."""

    def __init__(self, link: BaseLink[T], space: bytes | None = None) -> None:
        self._link = link
        self._chosen_space = space  # None stands for the space in the cluster's URL

    @property
    def _transport(self) -> T:
        return self._link.transport

    @property
    def _space(self) -> bytes:
        return self._link.space if self._chosen_space is None else self._chosen_space


class BaseClerk[T: AnyTransport, V = bytes](Linked[T], ClerkHints):
    """What `Clerk` and `AsyncClerk` can do without contacting the cluster."""

    _codec: Codec[V]
    _owns_transport: bool

    def space(self, name: Text) -> Self:
        """Return a client whose requests use a named keyspace; "" is the default keyspace.

        The new client shares this client's connections, so closing it does nothing. Its requests
        raise `NoSuchSpace` until the keyspace has been created. Keyspaces do not nest.

        Raises:
            ValueError: The name is longer than 64 bytes.
        """
        return self._derive(space_name(name) if name else b"", self._codec)

    @property
    def revision(self) -> int:
        """The highest revision that this clerk has seen in a response, or 0 if it has seen none.

        Sharded spaces count their revisions separately, and those are not included. To get a
        revision in a sharded space, use the one that a write returns, or `op.with_revision`.
        """
        core = self._transport.core
        return core.revision if core else 0

    @property
    def codec(self) -> Codec[V]:
        """The codec for values."""
        return self._codec

    @property
    def target(self) -> Target:
        """The resolved connection settings. Pass them as `endpoints` to create another client."""
        return self._transport.target._replace(space=self._space)

    def close(self) -> None:
        """Close the connections. Pending requests raise `ClerkClosed` or `OutcomeUnknown`.

        Leases are no longer renewed and will expire. Closing twice is harmless.
        """
        if self._owns_transport:
            self._link.close()

    def __getstate__(self) -> dict[str, Any]:
        """Make copies share their process's connections, so that closing one does nothing."""
        return vars(self) | {"_owns_transport": False}

    def __repr__(self) -> str:
        endpoints, credentials, _, space, *_ = self.target
        user = f"{credentials.user}@" if credentials and credentials.user else ""
        path = f"/{space.decode(errors='replace')}" if space else ""
        state = " closed" if self._transport.is_closed else ""
        url = f"kvorum://{user}{','.join(endpoints)}{path}"
        return f"<{type(self).__name__} {url} codec={self._codec.name}{state}>"

    @property
    def _credentials(self) -> Credentials | None:
        """The user name, and the password or login key, that this client logs in with.

        After the first successful login, a password is replaced by the secret derived from it.
        """
        credentials = self._transport.target.credentials
        core = self._transport.core
        if credentials and core and core.secret:
            return credentials._replace(password="", secret=core.secret)
        return credentials

    @property
    def _value_bytes_max(self) -> int:
        """The cluster's size limit for values, in bytes.

        Until the client has connected, this is the highest limit that a cluster can be configured
        with.
        """
        core = self._transport.core
        return core.limits.value_bytes_max if core else VALUE_BYTES_LIMIT

    def _sharding_of(self, space: bytes) -> Sharding | None:
        core = self._transport.core
        return core.shards.sharding_of(space) if core else None

    def _derive(self, space: bytes | None, codec: Codec[Any]) -> Self:
        derived = copy(self)
        derived._chosen_space = space  # noqa: SLF001 - a copy of self
        derived._codec = codec  # noqa: SLF001 - a copy of self
        return derived


class BasePipeline[T: AnyTransport](ProcessLocal):
    """The state of `Pipeline` and `AsyncPipeline`."""

    def __init__(
        self, transport: T, space: bytes, codec: Codec[Any], timeout: Duration | None
    ) -> None:
        self._transport = transport
        self._space = space
        self._codec = codec
        self._timeout = timeout
        self._calls: deque[Any] = deque()
        self._error: Exception | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} with {len(self._calls)} unfinished requests>"


class BaseTransaction[T: AnyTransport, V = bytes](ProcessLocal):
    """The buffered writes of `Transaction` and `AsyncTransaction`."""

    def __init__(self, transport: T, buffer: TxnBuffer, space: bytes, codec: Codec[V]) -> None:
        self._transport = transport
        self._buffer = buffer
        self._space = space
        self._codec = codec

    def space(self, name: Text) -> Self:
        """Return a view of this transaction on another named keyspace; "" is the default one.

        Raises:
            ValueError: The name is longer than 64 bytes.
        """
        space = space_name(name) if name else b""
        return type(self)(self._transport, self._buffer, space, self._codec)

    def put(self, key: Text, value: V | Text, *, ttl: Duration | None = None) -> None:
        """Set a key's value. The key expires after `ttl` (seconds or a timedelta), if given."""
        self._write(op.put(key, value, ttl=ttl))

    def append(self, key: Text, value: Text) -> None:
        """Append to a key's value. A missing key counts as empty.

        Raises:
            TypeError: The codec is neither bytes nor text.
        """
        self._write(op.append(key, value))

    def increment(self, key: Text, amount: int = 1) -> None:
        """Add to a counter. A missing key counts as 0.

        The increment is buffered until the commit. If the value is not a 64-bit integer, or the
        result would overflow, `NotANumber` is raised when the key is next read or at the commit.

        Raises:
            TypeError: The codec does not support counters, as with msgpack.
        """
        self._write(op.increment(key, amount))

    def delete(self, key: Text) -> None:
        """Delete a key."""
        self._write(op.delete(key))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {'open' if self._buffer.is_open else 'closed'}>"

    def _include(self, request: op.Request[Any]) -> None:
        self._check_open()
        self._buffer.include(request)

    def _write(self, request: op.Request[Any]) -> None:
        self._check_open()
        command: Any = bind(request, b"", self._codec).command
        self._buffer.write(command, self._space)

    def _is_final(self, error: BaseException) -> bool:
        """Return whether to raise an error without checking whether outdated reads caused it."""
        has_ended = bool(self._buffer.committed or self._buffer.commit_error)
        return has_ended or isinstance(error, Unavailable) or is_interruption(error)

    def _check_open(self) -> None:
        if not self._buffer.is_open:
            raise TransactionClosed(
                "this transaction has already been committed or discarded; start a new one"
            )
