"""An external merge sort for ranges that may not fit into memory."""

import heapq
from array import array
from collections.abc import Callable, Iterator
from itertools import accumulate, pairwise
from operator import itemgetter
from typing import Any

import msgpack

from ....client import Item
from ..spool import Chunk, Spool


class ExternalSort:
    """Sorts items that arrive in pages, with bounded memory. Equal items keep their order.

    Each page is sorted and then buffered, on disk if necessary. Iterating merges the pages, and
    keeps only one sort key per page in memory.
    """

    def __init__(self, spool: Spool, key: Callable[[Item], Any], *, reverse: bool = False) -> None:
        self._spool, self._key, self._reverse = spool, key, reverse
        self._runs: list[tuple[Chunk, array[int]]] = []  # with the offsets of their items

    def add(self, items: list[Item], limit: int | None = None) -> None:
        """Sort and store a page of items. If `limit` is set, keep only the first `limit`."""
        pack = msgpack.Packer().pack
        rows = list(map(pack, sorted(items, key=self._key, reverse=self._reverse)[:limit]))
        offsets = array("I", accumulate(map(len, rows), initial=0))
        self._runs.append((self._spool.store(b"".join(rows)), offsets))

    def __iter__(self) -> Iterator[Item]:
        runs = [self._entries(*run) for run in self._runs]
        for _, chunk, part in heapq.merge(*runs, key=itemgetter(0), reverse=self._reverse):
            yield _load(chunk, part)

    def _entries(self, chunk: Chunk, offsets: array[int]) -> Iterator[tuple[Any, Chunk, slice]]:
        for start, end in pairwise(offsets):
            part = slice(start, end)
            yield self._key(_load(chunk, part)), chunk, part


def _load(chunk: Chunk, part: slice) -> Item:
    return Item._make(msgpack.unpackb(chunk[part]))
