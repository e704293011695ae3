"""Commands that delete a key or a range of keys."""

from typing import NamedTuple

from ...messages.history import KeyRange
from .command import Bound, Key, Sliced, SpaceName, Txn
from .spec import Cost, Kind, Scope, declare


@declare(3, Kind.WRITE, Scope.KEY, on_full_disk=True, makes_room=True, runs_while_paused=True)
class Delete(NamedTuple):
    """Delete a key and return whether it existed. Deleting a missing key creates no revision."""

    key: Key
    space: SpaceName = None

    def apply(self, txn: Txn) -> bool:
        return txn.keys(self.space).delete(self.key)


@declare(
    17,
    Kind.WRITE,
    Scope.RANGE,
    cost=Cost.HEAVY,
    on_full_disk=True,
    makes_room=True,
    pays_for_range=True,
    pays_for_keys=False,
)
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
