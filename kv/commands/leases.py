"""Leases: the cluster deletes the keys of a lease when no client renews it in time."""

import math
from operator import index
from typing import Any, NamedTuple, SupportsIndex

from ...messages.client import ErrorCode
from ...messages.codec import CodecError
from .command import Key, Keys, Parts, Rejected, Request, Validator, Value

KEEP_VALUE, KEEP_LEASE = 1, 2

PAGE_LEASES = 1_000
"""The most leases that one answer lists."""

LEASES_A_STEP = 10
"""Listing this many leases counts as one step of work (kv/state/work.py)."""

KEPT_BYTES_A_STEP = 256
"""A put that keeps the value writes it again; this many bytes of it count as one step of work."""

TTL_S_MAX = 10**9
"""Thirty years."""


class Grant(NamedTuple):
    """A lease begins."""

    lease: int  # its number; 0: any new one
    ttl_ms: int

    def apply(self, keys: Keys) -> int:
        """Grant the lease and return its number; return 0 if that number is taken."""
        return keys.grant(self.lease, self.ttl_ms)


class Renew(NamedTuple):
    """Each of these leases has its full time again."""

    leases: Parts

    def apply(self, keys: Keys) -> bytes:
        """Renew them; a byte for each, 0 if it has ended."""
        keys.steps += len(self.leases)
        return bytes([keys.renew(lease) for lease in self.leases])

    def inspect(self, _: Validator, __: int, ___: int) -> bool:
        """Whether all are numbers."""
        for lease in self.leases:
            if type(lease) is not int:
                raise CodecError("a lease that is no number")
        return True


class Revoke(NamedTuple):
    """A lease ends now, and its keys with it."""

    lease: int

    def apply(self, keys: Keys) -> bool:
        """End it; False if there was none."""
        return keys.revoke(self.lease)


class PutLeased(NamedTuple):
    """Set a value, a lease, or both."""

    key: Key
    value: Value
    lease: int  # 0: none
    ttl_ms: int  # if not 0, the put grants a lease with this time to live
    options: int

    def apply(self, keys: Keys) -> None:
        """Write the key; with KEEP_VALUE, reject the put if the key has no value."""
        key, value, lease, ttl_ms, options = self
        record = keys.record(key) if options else None
        if record is None and options & KEEP_VALUE:
            raise Rejected(ErrorCode.KEY_NOT_FOUND, 0)
        if ttl_ms:
            lease = keys.grant(lease, ttl_ms)
        if record is not None:
            value = Value(record.value) if options & KEEP_VALUE else value
            keys.steps += len(value) // KEPT_BYTES_A_STEP if options & KEEP_VALUE else 0
            lease = record.lease if options & KEEP_LEASE else lease
        keys.put(key, value, lease)


class TimeToLive(NamedTuple):
    """How much time a lease has left."""

    lease: int

    def apply(self, keys: Keys) -> tuple[int, int, tuple[Any, ...]] | None:
        """Return the granted time, the remaining time and the keys; None if the lease has ended."""
        return keys.time_to_live(self.lease)


class ListLeases(NamedTuple):
    """The leases that there are."""

    after: int

    def apply(self, keys: Keys) -> tuple[int, ...]:
        """Return the first PAGE_LEASES lease numbers above `after`, in order."""
        numbers = list(keys.leases)
        found = sorted(lease for lease in numbers if lease > self.after)
        keys.steps += 1 + len(numbers) // LEASES_A_STEP
        return tuple(found[:PAGE_LEASES])


class Remaining(NamedTuple):
    """What is known of a lease."""

    ttl: float  # for how many seconds it was granted
    left: float  # how many of them it has left, if nobody renews it
    keys: list[bytes]  # the attached keys; a key in a named space appears as space/key


def grant(ttl: float, lease: int = 0, timeout: float | None = None) -> Request[int]:
    """Let a lease begin that ends after so many seconds; returns its number.

    If `lease` asks for a number that is taken, the call returns 0 and changes nothing.
    """
    return Request(Grant(lease, ms_of(ttl)), timeout)


def keep_alive(*leases: SupportsIndex, timeout: float | None = None) -> Request[list[bool]]:
    """Give leases their full time again; returns False for each that has ended."""
    return Request(
        Renew(Parts(tuple(map(index, leases)))), timeout, result=lambda told: list(map(bool, told))
    )


def revoke(lease: SupportsIndex, timeout: float | None = None) -> Request[bool]:
    """End a lease now, and its keys with it; returns whether there was one."""
    return Request(Revoke(index(lease)), timeout)


def time_to_live(
    lease: SupportsIndex, level: str = "linearizable", timeout: float | None = None
) -> Request[Remaining | None]:
    """How much time a lease has left, and its keys; None if it has ended."""

    def result(told: tuple[int, int, tuple[Any, ...]]) -> Remaining:
        ttl_ms, left_ms, keys = told
        names = [space + b"/" + key if space else key for space, key in keys]
        return Remaining(ttl_ms / 1000, left_ms / 1000, names)

    return Request(TimeToLive(index(lease)), timeout, level, None, result)


def leases(
    after: int = 0, level: str = "linearizable", timeout: float | None = None
) -> Request[list[int]]:
    """The first 1,000 leases with greater numbers, in order."""
    return Request(ListLeases(after), timeout, level, None, list)


def ms_of(ttl: float) -> int:
    """Check a time to live in seconds, and round it up to milliseconds."""
    if not 0 < ttl <= TTL_S_MAX:
        raise ValueError(f"a lease lasts more than 0 and up to {TTL_S_MAX} seconds, not {ttl}")
    ttl_ms: int = math.ceil(ttl * 1000)
    return ttl_ms
