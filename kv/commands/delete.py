"""Commands that delete a key or a range of keys."""

from typing import NamedTuple

from ...messages.errors import ErrorCode
from .command import Bound, Key, Rejected, SpaceName, Txn

DELETED_KEYS_MAX = 10_000
"""The most keys that one DeleteRange removes; fewer if their values are large."""


class Delete(NamedTuple):
    """Delete a key and return whether it existed. Deleting a missing key creates no revision."""

    key: Key
    space: SpaceName = None

    def apply(self, txn: Txn) -> bool:
        keys = txn.keys(self.space)
        existed = keys.exists(self.key)
        if existed:
            keys.delete(self.key)
        return existed


class DeleteRange(NamedTuple):
    """Atomically delete all keys in `[start, end)` and return how many there were."""

    start: Bound
    end: Bound
    space: SpaceName = None

    def apply(self, txn: Txn) -> int:
        keys = txn.keys(self.space)
        matches: list[bytes] = []
        steps_before = txn.steps
        for key in keys.names(self.start, self.end):
            if txn.steps - steps_before > DELETED_KEYS_MAX:
                raise Rejected(ErrorCode.TOO_MANY_KEYS, len(matches))
            matches.append(key)
        for key in matches:
            keys.delete(key)
        return len(matches)
