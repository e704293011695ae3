"""Set the value of a key, or add to it."""

from operator import index
from typing import NamedTuple, SupportsIndex

from ...messages.client import ErrorCode
from .command import Key, Keys, Rejected, Request, Text, Value, key_of, value_of
from .leases import KEEP_LEASE, KEEP_VALUE, PutLeased, ms_of


class Put(NamedTuple):
    """The value replaces the one before, and no lease ends it."""

    key: Key
    value: Value

    def apply(self, keys: Keys) -> None:
        """Replace it."""
        keys.put(self.key, self.value)


class Append(NamedTuple):
    """To a missing key this is a put."""

    key: Key
    value: Value

    def apply(self, keys: Keys) -> None:
        """Make it longer, up to a limit that is the same on every server: it decides the state."""
        if keys.size(self.key) + len(self.value) > keys.value_bytes_max:
            raise Rejected(ErrorCode.TOO_LARGE, keys.value_bytes_max)
        keys.append(self.key, self.value)


def put(
    key: Text,
    value: Text | None = None,
    timeout: float | None = None,
    *,
    lease: SupportsIndex = 0,
    ttl: float = 0,
    keep_lease: bool = False,
    keep_value: bool = False,
) -> Request[int]:
    """Set the value of a key; returns the revision.

    It is deleted when the lease ends, or after `ttl` seconds. `keep_lease` keeps the present one.
    With `keep_value` it takes no value, and the key must have one.
    """
    if (value is None) != keep_value:
        raise TypeError("put takes a value, which is bytes or str, or else keep_value=True")
    named, content = key_of(key), value_of(b"" if value is None else value)
    if not (lease or ttl or keep_lease or keep_value):
        return Request(Put(named, content), timeout)
    if bool(lease) + bool(ttl) + keep_lease > 1:
        raise ValueError("a key has one lease: lease, ttl or keep_lease, and not several")
    ttl_ms, options = ms_of(ttl) if ttl else 0, KEEP_LEASE * keep_lease | KEEP_VALUE * keep_value
    return Request(PutLeased(named, content, index(lease), ttl_ms, options), timeout)


def attach(key: Text, lease: SupportsIndex, timeout: float | None = None) -> Request[int]:
    """Let a key end with a lease, 0: with none, and keep its value; returns the revision."""
    return Request(PutLeased(key_of(key), Value(b""), index(lease), 0, KEEP_VALUE), timeout)


def append(key: Text, value: Text, timeout: float | None = None) -> Request[int]:
    """Add to the end of a value, a missing key being empty; returns the revision."""
    return Request(Append(key_of(key), value_of(value)), timeout)
