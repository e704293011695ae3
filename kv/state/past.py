"""How a transaction looks at the past of a range, with the same steps on every node (K6).

The work of a search in the history depends on a node's flushes. The changes after a revision are
the same on all nodes. So a transaction lists these once, and counts them (decision 0038).
"""

from bisect import bisect_left
from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice
from operator import itemgetter

from ...messages.client import ErrorCode
from ...messages.history import LATEST, Record
from ..commands.command import PAST_STEPS, Keys, Rejected
from ..commands.transaction import count_steps
from .stores import Store

COUNTED_LEVEL = 2
"""Below this feature level, transactions search the history and do not count what they pass."""

CHANGES_MAX = 100_000
"""A transaction looks back over at most this many changes of a space."""

CHANGES_A_STEP = 10
"""To list and sort this many changes takes as long as to read one key."""


class RecentChanges:
    """The lists of changed keys that one operation has made; `keys` counts its steps."""

    def __init__(self) -> None:
        self.lists: dict[tuple[Store, int, int], list[bytes] | None] = {}

    def is_changed(self, keys: Keys, store: Store, first: bytes, last: bytes, since: int) -> bool:
        """Whether a key of the range changed after that revision; True beyond CHANGES_MAX."""
        changed = self._list(keys, store, since)
        return changed is None or bool(_places(changed, first, last))

    def scan(
        self, keys: Keys, store: Store, first: bytes, last: bytes, revision: int, *, reverse: bool
    ) -> Iterator[tuple[bytes, Record]]:
        """Yield a range as it was: scan the present, and look up each key that changed since."""
        changed = self._list(keys, store, revision)
        if changed is None:
            raise Rejected(ErrorCode.TOO_MANY_KEYS, CHANGES_MAX)
        places = _places(changed, first, last)[:: -1 if reverse else 1]
        sources: list[Iterator[tuple[bytes, Record | None]]] = [
            ((changed[place], None) for place in places),  # merge() yields this one first
            store.scan(first, last or None, LATEST, reverse=reverse),
        ]
        for key, same in groupby(
            merge(*sources, key=itemgetter(0), reverse=reverse), itemgetter(0)
        ):
            _, record = next(same)
            if record is None:
                count_steps(keys, PAST_STEPS)
                yield from store.scan(key, key + b"\0", revision)
            else:
                yield key, record

    def _list(self, keys: Keys, store: Store, since: int) -> list[bytes] | None:
        """The sorted keys that changed after that revision; None beyond CHANGES_MAX."""
        asked = store, since, len(store.changes)  # the operation's own writes need a new list
        if asked not in self.lists:
            found = list(islice(store.changed_after(since), CHANGES_MAX + 1))
            count_steps(keys, PAST_STEPS + len(found) // CHANGES_A_STEP)
            self.lists[asked] = sorted(set(found)) if len(found) <= CHANGES_MAX else None
        return self.lists[asked]


def _places(changed: list[bytes], first: bytes, last: bytes) -> range:
    return range(bisect_left(changed, first), bisect_left(changed, last) if last else len(changed))
