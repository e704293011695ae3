# Generated from client/recipes/base.py by `make generate`. Do not edit.
"""The base class and the helper functions that the recipes share."""

import math
from collections.abc import Callable, Iterable
from typing import Any, Literal, Protocol

from ....actors.clerk.connections import Target
from ....concurrency.groups import Group
from ....kv.clerk import op
from ....kv.clerk.op import Request, Text
from ....kv.clerk.op.values import Codec
from ....kv.commands.transaction import Compare
from ....messages.regions import Sharding
from ....platforms.clocks import continuous_time
from ..._sync.link import Link
from ...base import BaseClerk
from ...errors import Compacted, LeaseExpired
from ...lease import BaseLease, state_of
from ...watch import Watch
from ..common import deadline_after
from ..deadline import Deadline


class ClerkLike[V = bytes](Protocol):
    """The part of `Clerk` that the recipes use."""

    _link: Link

    @property
    def codec(self) -> Codec[V]: ...
    @property
    def target(self) -> Target: ...
    def _sharding_of(self, space: bytes) -> Sharding | None: ...
    def with_codec(self, codec: Literal["bytes"]) -> ClerkLike[bytes]: ...
    def call[T](self, request: Request[T]) -> T: ...
    def txn(
        self, when: Iterable[Compare] = (), then: Iterable[Request[Any]] = ()
    ) -> op.TxnResult: ...
    def watch(
        self,
        prefix: Text | None = None,
        *,
        start: Text = b"",
        end: Text = b"",
        after: int | None = None,
        cursor: str | None = None,
        puts: bool = True,
    ) -> Watch[V]: ...


def check_clerk(clerk: object, name: str) -> None:
    """Raise TypeError unless the class with this name can use `clerk`."""
    problem = f"{name} needs an instance of Clerk, not {type(clerk).__name__}"
    if not isinstance(clerk, BaseClerk):
        raise TypeError(f"{problem}; pass one as its first argument")
    if not isinstance(clerk._link, Link):  # noqa: SLF001 - not for applications
        twin = name.removeprefix("Async") if name.startswith("Async") else f"Async{name}"
        raise TypeError(f"{problem}; use {twin} with this clerk")


def is_sharded(clerk: ClerkLike[Any]) -> bool:
    """Return whether a clerk's space is sharded. It must have completed a call in that space."""
    sharding = clerk._sharding_of(clerk.target.space)  # noqa: SLF001 - not for applications
    return sharding is not None


def wait_for_change(clerk: ClerkLike[Any], key_range: tuple[bytes, bytes], after: int) -> None:
    """Wait until a key in `key_range` has changed after a revision, or may have changed."""
    start, end = key_range
    with clerk.watch(start=start, end=end, after=after) as watch:
        try:
            watch.poll()
        except Compacted:
            return


def renew_if_overdue(clerk: ClerkLike[Any], lease: BaseLease, deadline: Deadline) -> None:
    """Renew a lease that an outage has left overdue, so that its new holder does not find it lost.

    Raises:
        LeaseExpired: The lease has ended.
    """
    state = state_of(lease)
    if state.is_valid:
        return
    requested_at = continuous_time()
    (is_alive,) = clerk.call(deadline.limit(op.keep_alive(lease)))
    if not is_alive:
        raise LeaseExpired(f"lease {lease.id} has expired")
    state.on_renewed(requested_at)


def clean_up(function: Callable[[], Any], wait_s: float) -> None:
    """Run a function in the background, and wait a limited time for it."""
    if wait_s == math.inf:
        function()
        return
    group = Group()
    group.spawn(function, "kvorum-cleanup")
    group.join(deadline_after(wait_s))
