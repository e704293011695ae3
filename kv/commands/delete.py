"""Commands that delete a key or a range of keys."""

from typing import NamedTuple

from ...messages.history import KeyRange
from .command import Bound, Key, Sliced, SpaceName, Txn


class Delete(NamedTuple):
    """Delete a key and return whether it existed. Deleting a missing key creates no revision."""

    key: Key
    space: SpaceName = None

    def apply(self, txn: Txn) -> bool:
        return txn.keys(self.space).delete(self.key)


class DeleteRange(NamedTuple):
    """Atomically delete all keys in `[start, end)` and return how many there were."""

    start: Bound
    end: Bound
    space: SpaceName = None

    def apply(self, txn: Txn) -> Sliced[int]:
        keys, count = txn.keys(self.space), 0
        rest: KeyRange | None = self.start, self.end
        while rest is not None:
            rows, rest, work = keys.delete_chunk(rest)
            count += len(rows)
            yield work
        txn.steps += count
        return count
