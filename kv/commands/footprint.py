"""The keys that commands read and write in one region, for finding conflicts with locks."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from ...messages.history import KeyRange
from ...messages.regions import Sharding, intersection, union
from . import COMMANDS, OPCODES, encode
from .backups import Cut
from .command import Command
from .scan import Scan
from .spans import spans_of
from .spec import Kind
from .transaction import Transaction


class Footprint(NamedTuple):
    """Two sets of keys, each as sorted and disjoint ranges."""

    reads: tuple[KeyRange, ...]
    writes: tuple[KeyRange, ...]
    is_barrier: bool = False  # see `Cut`

    def conflicts_with(self, other: Footprint) -> bool:
        """Return whether this request must wait for the earlier request `other`."""
        return (
            (self.is_barrier and bool(other.writes))
            or _overlap(self.writes, other.writes)
            or _overlap(self.writes, other.reads)
            or _overlap(self.reads, other.writes)
        )


def footprint_of(commands: Iterable[Command], sharding: Sharding | None = None) -> Footprint:
    """Return the current keys that commands may touch. Reading the history touches none.

    With `sharding`, a scan counts as reading its first shard key in full. A clerk may go on to read
    that shard key at the scan's revision, which must therefore include all committed transactions.
    """
    ranges: dict[Kind, list[KeyRange]] = {kind: [] for kind in Kind}
    for kind, keys in _accesses(commands, sharding):
        ranges[kind].append(keys)
    return Footprint(union(ranges[Kind.READ]), union(ranges[Kind.WRITE]))


def footprint_of_read(command: Command, sharding: Sharding) -> Footprint:
    """Like `footprint_of`, for a read that one region serves without a two-phase commit."""
    takes_cut = type(command) is Transaction and is_barrier(command.then)
    return footprint_of([command], sharding)._replace(is_barrier=takes_cut)


def footprint_of_part(part: Transaction, sharding: Sharding | None = None) -> Footprint:
    """Like `footprint_of`, for a region's part of a transaction."""
    footprint = footprint_of([part._replace(otherwise=())], sharding)
    return footprint._replace(is_barrier=is_barrier(part.then))


def is_barrier(commands: Iterable[Command]) -> bool:
    """Return whether the commands take a backup's `Cut`."""
    return any(type(command) is Cut for command in commands)


def _accesses(
    commands: Iterable[Command], sharding: Sharding | None
) -> Iterator[tuple[Kind, KeyRange]]:
    for command in commands:
        if type(command) is Transaction:
            for compare in command.compares:
                yield Kind.READ, (compare.start, compare.end)
            yield from _accesses((*command.then, *command.otherwise), sharding)
        elif type(command) is not Cut and not getattr(command, "revision", 0):
            for span in spans_of(encode(command)):
                yield COMMANDS[OPCODES[type(command)]].kind, span.keys
            if sharding and type(command) is Scan:
                yield Kind.READ, sharding.shard_range(command.start)


def _overlap(first: tuple[KeyRange, ...], second: tuple[KeyRange, ...]) -> bool:
    if len(first) > len(second):
        first, second = second, first
    for keys in first:
        index = bisect_left(second, keys)
        for neighbor in second[max(0, index - 1) : index + 1]:
            if intersection(keys, neighbor):
                return True
    return False
