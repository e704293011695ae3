"""The parts of a lock that never wait, and so need no blocking twin."""

import secrets
import time
from enum import Enum, auto

from ...kv.clerk import op
from ...kv.clerk.op import Item, Request, Text
from ...kv.clerk.op.values import to_milliseconds
from ..lease import BaseLease, limit_in_seconds, state_of
from .common import LeaseHolder, key_prefix


class Stage(Enum):
    """What has become of a place in the queue."""

    WAITING = auto()
    HOLDING = auto()
    LEAVING = auto()  # its lease is no longer renewed, but may not have been revoked
    GONE = auto()


class Place[L: BaseLease]:
    """A client's place in a lock's queue: a key, and the lease that it is attached to.

    Attributes:
        lease: None until the lease may have been granted.
    """

    def __init__(self, prefix: bytes) -> None:
        # The time keeps a semaphore's waiters in order, so that each watches a narrow range.
        self.key = prefix + b"%016x%s" % (time.time_ns(), secrets.token_hex(8).encode())
        self.lease: L | None = None
        self.stage = Stage.WAITING
        self._was_lost = False  # when it began to leave
        self._attempts_to_leave = 0

    def attach(self, lease: L) -> None:
        self.lease = lease

    def on_acquired(self) -> None:
        self.stage = Stage.HOLDING

    def begin_leaving(self) -> None:
        """Stop renewing the lease. This can be repeated, also by a signal handler."""
        is_lost = self.lease is None or self.lease.is_lost
        if self.stage in (Stage.WAITING, Stage.HOLDING):
            self.stage = Stage.LEAVING
            self._was_lost = is_lost
        self._attempts_to_leave += 1
        if self.lease is not None:
            state_of(self.lease).begin_revocation()

    def on_left(self, *, was_alive: bool) -> bool:
        """Record the revocation of the lease. Return False if the lock had been lost before."""
        self.stage = Stage.GONE
        # A repeated release may find the lease ended by another one, which is not a loss.
        return was_alive or (self._attempts_to_leave > 1 and not self._was_lost)


class BaseLock[L: BaseLease](LeaseHolder[L]):
    """The state of a lock, a semaphore or an election."""

    def __init__(
        self,
        clerk: object,
        name: Text,
        ttl: op.Duration,
        timeout: op.Duration | None,
        time_limit: op.Duration | None,
    ) -> None:
        super().__init__(clerk)
        self.token = 0
        self._name = name
        self._prefix = key_prefix(name, b"lock")
        self._value = b""  # the value of this client's key, which an election publishes
        self._holders_max = 1
        self._time_limit = limit_in_seconds(time_limit)
        self._ttl = min(to_milliseconds(ttl) / 1000, self._time_limit)
        self._timeout = timeout
        self._calls: dict[str, object] = {}  # identifies the call of `acquire` in progress
        self._place: Place[L] | None = None  # the last one that has held the lock

    def __repr__(self) -> str:
        state = "not held"
        if self._is_held:
            state = f"{state_of(self.lease).describe()} token={self.token}"
        return f"<{type(self).__name__} {self._name!r} {state}>"

    @property
    def _is_held(self) -> bool:
        return self._place is not None and self._place.stage is Stage.HOLDING

    def _on_acquired(self, place: Place[L], token: int, *, is_in_block: bool) -> None:
        assert place.lease is not None
        # If the end of a block is interrupted, nothing else would ever release its lock.
        if not is_in_block:
            state_of(place.lease).hold_until_revoked()
        place.on_acquired()
        self.token = token
        self._key = place.key
        self._lease = place.lease
        self._place = place

    def _newest(self, token: int = 0) -> Request[list[Item]]:
        """Build a read of a waiter's key and of the keys just ahead of it, newest first.

        The waiter is the one with this token, or the newest one if the token is 0.
        """
        return op.sort(
            self._prefix,
            by="create_revision",
            max_create_revision=token,
            reverse=True,
            limit=self._holders_max + 1,
        )
