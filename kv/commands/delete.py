"""Remove a key, or many at once."""

from typing import NamedTuple

from ...messages.client import ErrorCode
from .command import Bound, Key, Keys, Rejected, Request, Text, key_of
from .scan import range_of

DELETED_KEYS_MAX = 10_000
"""Of one operation, fewer if their values are long: everybody else waits for it."""


class Delete(NamedTuple):
    """Its value is gone; a missing key stays missing, and the revision as it was."""

    key: Key

    def apply(self, keys: Keys) -> bool:
        """Remove it; whether it was there."""
        was_there = keys.has(self.key)
        if was_there:
            keys.delete(self.key)
        return was_there


def delete(key: Text, timeout: float | None = None) -> Request[bool]:
    """Remove a key; returns whether it was there."""
    return Request(Delete(key_of(key)), timeout)


class DeleteRange(NamedTuple):
    """All or none, in one revision."""

    first: Bound
    last: Bound

    def apply(self, keys: Keys) -> int:
        """Remove them; how many there were."""
        found: list[bytes] = []
        begun = keys.steps
        for key in keys.names(self.first, self.last):
            if keys.steps - begun > DELETED_KEYS_MAX:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, len(found))
            found.append(key)
        for key in found:
            keys.delete(key)
        return len(found)


def delete_range(
    prefix: Text | None = None,
    first: Text = b"",
    last: Text = b"",
    timeout: float | None = None,
) -> Request[int]:
    """Remove all keys of a prefix, or from `first` up to `last`; returns how many there were."""
    if prefix is None and not (first or last):
        raise ValueError("no range is named: prefix='' is every key")
    low, high = range_of(prefix, first, last)
    return Request(DeleteRange(Bound(low), Bound(high)), timeout)
