# Generated from client/async_link.py by `python -m tests.unasync`. Do not edit.
"""A clerk's link to its cluster, which the pytest fixtures can redirect to a test cluster."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from weakref import WeakSet, finalize

from ..actors.clerk.connections import Target
from ..actors.clerk.threaded import Transport
from .errors import make_error
from .lease import LeaseKeeper


class Link:
    """The state that a clerk shares with the clerks that are derived from it.

    Attributes:
        generation: How many times the link has switched to another cluster.
    """

    transport: Transport
    lease_keeper: LeaseKeeper
    space: bytes

    def __init__(self, target: Target, timeout: float, *, has_login: bool) -> None:
        self.generation = 0
        self._login = target.credentials if has_login else None  # not one from the environment
        self._on_close: Callable[[], object] | None = None
        self._connect(target, timeout)

    def call_on_close(self, callback: Callable[[], None]) -> None:
        """Call `callback` once, when the link is closed or nothing uses its transport any more."""
        self._on_close = finalizer = finalize(self.transport, callback)
        finalizer.atexit = False  # the application's exit handlers may still send requests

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
        original = self.transport, self.lease_keeper, self.space
        self._connect(target._replace(credentials=self._login), self.transport.timeout)
        self.generation += 1
        try:
            yield
        finally:
            temporary = self.transport
            self.transport, self.lease_keeper, self.space = original
            self.generation += 1
            if temporary.is_closed:  # the application has closed its clerk
                self.transport.close()
            temporary.close()

    def _connect(self, target: Target, timeout: float) -> None:
        self.transport = Transport(target, timeout, make_error)
        self.lease_keeper = LeaseKeeper(self.transport)
        self.space = target.space


default_links = WeakSet[Link]()
"""The links of the clerks that were given no endpoints."""


class Linked:
    """The base class of objects that send their requests wherever their link currently points."""

    def __init__(self, link: Link, space: bytes | None = None) -> None:
        self._link = link
        self._chosen_space = space  # None stands for the space in the cluster's URL

    @property
    def _transport(self) -> Transport:
        return self._link.transport

    @property
    def _space(self) -> bytes:
        return self._link.space if self._chosen_space is None else self._chosen_space
