"""The command that lets many clients take keys from one range without competing for them."""

from typing import NamedTuple

from ...messages.history import KEY, VALUE, KeyRange
from .command import REWRITTEN_BYTES_PER_STEP, Bound, Key, Sliced, SpaceName, Txn


class MoveFirst(NamedTuple):
    """Delete the first key in `[start, end)`, and put its value under `target`.

    Returns the deleted key, or b"" if the range is empty. The target has no TTL or lease.
    """

    start: Bound
    end: Bound
    target: Key
    space: SpaceName = None

    def apply(self, txn: Txn) -> Sliced[bytes]:
        txn.authorize(self)
        keys = txn.keys(self.space)
        rest: KeyRange | None = self.start, self.end
        while rest is not None:
            rows, rest, work = keys.scan(rest, limit=1)
            if rows:
                key, value = rows[0][KEY], rows[0][VALUE]
                txn.steps += 1 + len(value) // REWRITTEN_BYTES_PER_STEP
                keys.delete(key)
                keys.put(self.target, value)
                return key
            yield work
        return b""
