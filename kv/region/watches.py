"""Reads that wait until a key in their range changes (long polling).

A watching client repeats such a read from the revision of the last answer. So the node queues no
events for a slow client, and a client that moves to another node misses none.
"""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import TypeVar

from ...messages.client import Operation, ReadRequest, WatchedRange
from ...messages.codec import CodecError
from ...messages.meta import DEFAULT_SPACE
from ..commands import CHANGES, IN_SPACE
from ..commands.command import HEAVY, READ
from ..commands.transaction import STEPS_MAX
from ..state.machine import StateMachine

T = TypeVar("T")

HELD_MAX = 65_536
"""The most reads that may wait on a node; it refuses further ones as OVERLOADED."""

HELD_OF_CLIENT_MAX = 8_192
"""The most waiting reads of one client."""

HELD_MS_MAX = 60_000
"""After this time the node answers a read without events: its client may be gone."""

ANSWERED_MAX = 1_000
"""The most reads that the node examines in one turn; all other requests wait meanwhile."""


LISTED_MAX, RANGES_MAX = 10_000, 100
"""listed() examines at most LISTED_MAX watches, and returns at most RANGES_MAX ranges."""


@dataclass(slots=True, eq=False)
class HeldRead:
    """One read that waits."""

    client: bytes
    request: ReadRequest
    operation: Operation  # its `after` advances past revisions that did not change the range
    until_ms: int
    space: bytes
    first: bytes
    last: bytes
    after: int  # as its client has asked


InOrder = dict[HeldRead, None]
"""The order of a set would depend on memory addresses, and a simulated world would not repeat."""


class Ranges:
    """The reads that wait for the keys of one space."""

    def __init__(self) -> None:
        self._of_keys: dict[bytes, InOrder] = {}
        self._of_ranges: dict[tuple[bytes, bytes], InOrder] = {}

    def add(self, held: HeldRead) -> None:
        """Index the read by its key or range."""
        if held.last == held.first + b"\0":
            self._of_keys.setdefault(held.first, {})[held] = None
        else:
            self._of_ranges.setdefault((held.first, held.last), {})[held] = None

    def remove(self, held: HeldRead) -> None:
        """Remove the read from the index."""
        if held.last == held.first + b"\0":
            _remove(self._of_keys, held.first, held)
        else:
            _remove(self._of_ranges, (held.first, held.last), held)

    def concerned(self, keys: Iterable[bytes]) -> Iterator[HeldRead]:
        """Yield the reads that watch any of these changed keys."""
        changed = set(keys)
        for key in sorted(changed & self._of_keys.keys()):
            yield from self._of_keys[key]
        in_order = sorted(changed) if self._of_ranges else []
        for (first, last), waiting in self._of_ranges.items():
            place = bisect_left(in_order, first)
            if place < len(in_order) and (not last or in_order[place] < last):
                yield from waiting

    def all(self) -> Iterator[HeldRead]:
        """Yield all waiting reads of this space."""
        for waiting in (*self._of_keys.values(), *self._of_ranges.values()):
            yield from waiting


class Watches:
    """All reads that wait on this node."""

    def __init__(self) -> None:
        self._revision = 0  # due() has examined the changes through this revision
        self._due: deque[HeldRead] = deque()  # reads that may have an answer now
        self._waiting: dict[HeldRead, None] = {}  # the oldest first
        self._of_space: dict[bytes, Ranges] = {}
        self._of_client = Counter[bytes]()

    def listed(self) -> tuple[WatchedRange, ...]:
        """What is watched, most clients first; of very many watches only some are looked at."""
        some = islice(chain(self._waiting, self._due), LISTED_MAX)
        found = Counter([(held.space, held.first, held.last) for held in some])
        return tuple(
            [WatchedRange(*where, count) for where, count in found.most_common(RANGES_MAX)]
        )

    @property
    def are_due(self) -> bool:
        """Whether the next turn has answers to give."""
        return bool(self._due)

    def __len__(self) -> int:
        return len(self._waiting) + len(self._due)

    def has_room(self, client: bytes) -> bool:
        """Whether one more read of this client may wait."""
        return len(self) < HELD_MAX and self._of_client[client] < HELD_OF_CLIENT_MAX

    def answered(self, held: HeldRead) -> None:
        """Stop counting an answered read against its client's limit."""
        self._of_client[held.client] -= 1
        if not self._of_client[held.client]:
            del self._of_client[held.client]

    def take(self, client: bytes, request: ReadRequest, now_ms: int) -> None:
        """Queue a new read; raise CodecError unless the request is a single Changes."""
        if len(request.operations) != 1:
            raise CodecError("not one read that waits")
        (operation,) = request.operations
        where = _where(operation)
        until_ms = now_ms + HELD_MS_MAX
        self._due.append(HeldRead(client, request, operation, until_ms, *where))
        self._of_client[client] += 1

    def hold(self, held: HeldRead) -> None:
        """Let a read that found no events wait for a change."""
        self._waiting[held] = None
        self._of_space.setdefault(held.space, Ranges()).add(held)

    def due(self, machine: StateMachine, now_ms: int) -> Iterator[HeldRead]:
        """Yield the reads to examine in this turn: new ones, woken ones and expired ones."""
        if machine.revision != self._revision:
            for space, ranges in self._of_space.items():
                self._wake(list(_concerned(ranges, space, machine, self._revision)))
            for dropped in self._of_space.keys() - machine.spaces.keys():
                del self._of_space[dropped]  # all of its reads were woken
            self._revision = machine.revision
        while self._waiting:
            oldest = next(iter(self._waiting))
            if oldest.until_ms > now_ms and oldest.after >= machine.compacted:
                break
            oldest.until_ms = min(oldest.until_ms, now_ms)  # answer now, also after a compaction
            self._wake([oldest])
        machine.steps = 0
        for _ in range(min(len(self._due), ANSWERED_MAX)):
            if machine.steps > STEPS_MAX:
                return
            yield self._due.popleft()

    def leave(self) -> Iterator[HeldRead]:
        """Remove and yield up to ANSWERED_MAX reads, so that a leaderless node can refuse them."""
        self._wake(list(islice(self._waiting, ANSWERED_MAX)))
        for _ in range(min(len(self._due), ANSWERED_MAX)):
            yield self._due.popleft()

    def _wake(self, some: list[HeldRead]) -> None:
        """Make these reads due. They skip the examined revisions, which may be compacted by now."""
        for held in some:
            held.operation = _after(held.operation, self._revision)
            del self._waiting[held]
            self._of_space[held.space].remove(held)
        self._due += some


def _remove(waiting: dict[T, InOrder], where: T, held: HeldRead) -> None:
    del waiting[where][held]
    if not waiting[where]:
        del waiting[where]


def _concerned(
    ranges: Ranges, space: bytes, machine: StateMachine, since: int
) -> Iterator[HeldRead]:
    """The reads whose keys changed after that revision; all reads if the changes are unknown."""
    found = machine.spaces.get(space)
    if found is None or found.create_revision > since:
        return ranges.all()
    keys = machine.stores[found.place].keys_after(since)
    return ranges.all() if keys is None else ranges.concerned(keys)


def _after(operation: Operation, revision: int) -> Operation:
    """The same question, but only about what was changed after that revision."""
    number, *fields = operation
    if number != CHANGES:
        space, inner = fields
        return number, space, _after(inner, revision)
    first, last, after, options = fields
    return number, first, last, max(after, revision), options


def _where(operation: Operation) -> tuple[bytes, bytes, bytes, int]:
    """The space and the range that a read asks about, and after which revision."""
    number, *fields = operation
    space = DEFAULT_SPACE.name
    if number == READ + HEAVY + IN_SPACE:
        space, (number, *fields) = fields
    if number != CHANGES:
        raise CodecError("a read that cannot wait")
    first, last, after, _ = fields
    return space, first, last, after
