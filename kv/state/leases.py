"""Leases: the keys that are attached to one are deleted when it ends.

They are a part of the replicated state and end by its clock, which only the entries of leaders move
(S4). So no paused process, no clock that jumps and no lost majority ends a lease early, and every
server ends it in the same place of the log.
"""

from collections.abc import Iterable, Iterator
from heapq import heappop, heappush, heapreplace
from typing import Any, NamedTuple

LEASES_MAX = 200_000
"""The most leases in a cluster. Each flush writes them all: 100,000 take about 30 ms."""

KEYS_MAX = 10_000
"""The most keys of one lease: a node deletes them all at once, while other requests wait."""

ENDED_KEYS_MAX = 1_000
"""One log entry expires leases until it has deleted about this many keys. The other expired leases
end with the next entry, which the leader writes at once."""

KEY_BYTES_MAX = 16_777_216
"""The most bytes of the keys of all leases together; each flush writes them all."""

KEY_OVERHEAD_BYTES = 16

CLEANING_MS = 1_000
"""A lease lists every key that was ever attached to it. When the list is full, the state machine
removes the detached keys. That is slow, so it cleans at most one lease in this interval."""

CHOSEN_MAX = 2**62
"""If a client chooses a lease number below this, next_number() continues above that number."""

Place = tuple[int, bytes]
"""The place (number) of a space, and a key in that space."""

Table = tuple[Any, ...]


class LeaseRow(NamedTuple):
    """The state of one lease."""

    ttl_ms: int
    renewed_ms: int
    keys: list[Place]  # may include duplicates, and keys that were detached since


def bytes_of_keys(keys: Iterable[Place]) -> int:
    """The bytes that these keys count toward KEY_BYTES_MAX."""
    return sum(KEY_OVERHEAD_BYTES + len(key) for _, key in keys)


class Leases:
    """All leases by their numbers; times are of the replicated clock.

    The tables hold plain values, so a flush can pack them without a Python loop over the leases.
    """

    def __init__(self, table: Table | None = None) -> None:
        """Restore the leases from a result of dump(); without one, start empty."""
        marks, *tables = table or ((0, 0, 0, 0), {}, {}, {})
        self._all_renewed_ms, self._last, self._full, self._cleaned_ms = marks
        self._ttls: dict[int, int]
        self._renewed: dict[int, int]
        self._ttls, self._renewed, keys = tables
        self._keys: dict[int, list[Place]] = {number: list(some) for number, some in keys.items()}
        self.key_bytes = sum(map(bytes_of_keys, self._keys.values()))
        self._due = {number: self.end_of(number) for number in self._ttls}
        self._ends: list[tuple[int, int]] = sorted(  # a heap
            (end, number) for number, end in self._due.items()
        )

    def __len__(self) -> int:
        return len(self._ttls)

    def __iter__(self) -> Iterator[int]:
        return iter(self._ttls)

    @property
    def next_ms(self) -> int | None:
        """The earliest time at which a lease may end; None if no end is scheduled."""
        return self._ends[0][0] if self._ends else None

    def renew(self, number: int, now_ms: int) -> None:
        """Give a lease its full time again; ended() moves it in the heap when it gets there."""
        self._renewed[number] = now_ms

    def renew_all(self, now_ms: int) -> None:
        """A new leader gives every lease its full time: clients could not reach one meanwhile."""
        self._all_renewed_ms = now_ms

    def next_number(self) -> int:
        """Allocate a lease number that was never allocated, and that no lease has."""
        number: int = self._last + 1
        while number in self._ttls:  # only beyond CHOSEN_MAX
            number += 1
        self._last = number
        return number

    def get(self, number: int) -> LeaseRow | None:
        """The state of a lease; None if it has ended."""
        if number not in self._ttls:
            return None
        return LeaseRow(self._ttls[number], self._renewed[number], self._keys[number])

    def put(self, number: int, lease: LeaseRow | None) -> None:
        """Store the state of a lease; None removes the lease."""
        before, after = self._keys.get(number, []), lease.keys if lease else []
        if before is not after:
            self.key_bytes += bytes_of_keys(after) - bytes_of_keys(before)
        if lease is None:
            del self._ttls[number], self._renewed[number], self._keys[number], self._due[number]
            return
        self._ttls[number], self._renewed[number], self._keys[number] = lease
        end = self.end_of(number)
        if end < self._due.get(number, end + 1):
            self._due[number] = end
            heappush(self._ends, (end, number))
        if len(self._ends) > 2 * len(self._due) + 1_000:  # mostly of leases that were revoked
            self._ends = sorted((end, number) for number, end in self._due.items())
        if number < CHOSEN_MAX:
            self._last = max(self._last, number)

    def add_key(self, number: int, place: Place) -> bool:
        """Attach a key; at a limit, return False and ask for a cleaning of the lease's list."""
        keys = self._keys[number]
        if len(keys) >= KEYS_MAX or self.key_bytes > KEY_BYTES_MAX:
            self._full = self._full or number
            return False
        keys.append(place)
        self.key_bytes += bytes_of_keys([place])
        return True

    def to_clean(self, now_ms: int) -> int | None:
        """The lease whose list is to be cleaned now, if any."""
        full = self._full
        if not full or now_ms - self._cleaned_ms < CLEANING_MS:
            return None
        self._full, self._cleaned_ms = 0, now_ms
        return full if full in self._ttls else None

    def end_of(self, number: int) -> int:
        """When it ends, if nobody renews it."""
        return max(self._renewed[number], self._all_renewed_ms) + self._ttls[number]

    def ended(self, now_ms: int) -> int | None:
        """The number of the lease that expired first and is not removed yet; None if none has.

        A renewed lease moves to its new end in the heap when its old end comes. So a server that
        has rebuilt the heap after a restart expires the leases in the same order.
        """
        ends = self._ends
        while ends and ends[0][0] <= now_ms:
            due, number = ends[0]
            if self._due.get(number) != due:
                heappop(ends)  # it has ended, and was perhaps granted anew
                continue
            end = self._due[number] = self.end_of(number)
            if end == due:
                return number
            heapreplace(ends, (end, number))
        return None

    def dump(self) -> Table:
        """Plain values, the same on every server at the same index."""
        marks = (self._all_renewed_ms, self._last, self._full, self._cleaned_ms)
        return marks, self._ttls, self._renewed, self._keys
