"""A clerk's link to its cluster, which the pytest fixtures can redirect to a test cluster."""

import asyncio
import secrets
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar
from weakref import WeakSet, WeakValueDictionary, finalize

from ..actors.clerk.aio import AsyncTransport
from ..actors.clerk.connections import Target
from .errors import KvorumError, NotApplied, make_error
from .lease import AsyncLeaseKeeper
from .steps import Sleep, Steps

S = TypeVar("S")
T = TypeVar("T")

Opener = Callable[[], tuple[Target, Callable[[], None]]]
"""Attaches to an embedded node. It returns the target, and a function that detaches."""

UNPICKLED_LINKS_MAX = 16
"""How many unpickled links stay connected after their last use, such as a task of a pool."""


class AsyncLink:
    """The state that a clerk shares with the clerks that are derived from it.

    Attributes:
        generation: How many times the link has switched to another cluster.
    """

    transport: AsyncTransport
    lease_keeper: AsyncLeaseKeeper
    space: bytes
    _id: bytes

    def __init__(self, target: Target, timeout: float, *, has_login: bool) -> None:
        self.generation = 0
        self._login = target.credentials if has_login else None  # not one from the environment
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
        return _unpickle, (self._id, self._opener or self.transport.target, self.transport.timeout)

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
        self.transport = AsyncTransport(target, timeout, make_error)
        self.lease_keeper = AsyncLeaseKeeper(self.transport)
        self.space = target.space
        self._id = secrets.token_bytes(16)  # names this cluster and login in pickles


default_links = WeakSet[AsyncLink]()
"""The links of the clerks that were given no endpoints, including those of `kvorum.open`."""

_pickled = WeakValueDictionary[bytes, AsyncLink]()
_recent = deque[AsyncLink](maxlen=UNPICKLED_LINKS_MAX)


def _unpickle(link_id: bytes, source: Target | Opener, timeout: float) -> AsyncLink:
    link = _pickled.get(link_id)
    if link is None or link.transport.is_closed:
        target = source if isinstance(source, Target) else Target([])
        link = AsyncLink(target, timeout, has_login=False)
        if not isinstance(source, Target):
            link.attach(source)
        _pickled[link_id] = link
        _recent.append(link)
    return link


class AsyncLinked:
    """The base class of objects that send their requests wherever their link currently points."""

    def __init__(self, link: AsyncLink, space: bytes | None = None) -> None:
        self._link = link
        self._chosen_space = space  # None stands for the space in the cluster's URL

    @property
    def _transport(self) -> AsyncTransport:
        return self._link.transport

    @property
    def _space(self) -> bytes:
        return self._link.space if self._chosen_space is None else self._chosen_space


async def perform(client: AsyncLinked, steps: Steps[T]) -> T:
    """Perform an operation's steps with a clerk or its `admin`, and return the result."""
    return await drive(steps, partial(_take_step, client._transport))  # noqa: SLF001


async def drive(steps: Generator[S, Any, T], take: Callable[[S], Awaitable[object]]) -> T:
    """Run a generator, passing it the result or the error of `take` for each of its steps."""
    try:
        step = next(steps)
        while True:
            try:
                outcome = await take(step)
            except KvorumError as error:
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


async def _take_step(transport: AsyncTransport, step: Any) -> object:  # noqa: ANN401 - any step
    if step is None:
        return transport
    if isinstance(step, Sleep):
        await asyncio.sleep(step.seconds)
        return None
    if not isinstance(step, list):
        return await transport.call(step)
    results = []
    for call in [transport.start(request) for request in step]:
        try:
            results.append(await transport.wait(call))
        except NotApplied as error:
            results.append(error)
    return results
