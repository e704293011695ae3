"""Leases: the keys that are attached to one are deleted when it ends.

They are a part of the replicated state and end by its clock, which only the entries of leaders move
(S4). So no paused process, no clock that jumps and no lost majority ends a lease early, and every
server ends it in the same place of the log.
"""

from collections.abc import Iterable, Iterator
from heapq import heappop, heappush, heapreplace
from typing import Any, NamedTuple

LEASES_MAX = 200_000
"""At the bound no more are granted. Each flush writes them all: 100,000 take about 30 ms."""

KEYS_MAX = 10_000
"""Of one lease: they are deleted at once, and everybody else waits for it."""

ENDED_KEYS_MAX = 1_000
"""With one entry of the log no more leases end than have about so many keys; the next ones end with
the next entry, which the leader writes at once."""

KEY_BYTES_MAX = 16_777_216
"""Of the keys of all leases together, as each flush writes them."""

KEY_OVERHEAD_BYTES = 16

CLEANING_MS = 1_000
"""A lease has a list of all keys that were ever attached to it. When it is full, the keys that left
are taken out of it, but of one lease at a time, and not more often than this: it takes long."""

CHOSEN_MAX = 2**62
"""Numbers that clients choose up to here are never given out later."""

Place = tuple[int, bytes]
"""That of a space, and a key in it."""

Table = tuple[Any, ...]


class LeaseRow(NamedTuple):
    """One of them."""

    ttl_ms: int
    renewed_ms: int
    keys: list[Place]  # some may be attached to others now, or stand here twice


def bytes_of_keys(keys: Iterable[Place]) -> int:
    """What they count."""
    return sum(KEY_OVERHEAD_BYTES + len(key) for _, key in keys)


class Leases:
    """All leases by their numbers; times are of the replicated clock.

    They are kept as plain values, so that packing them for a flush takes no step for each.
    """

    def __init__(self, table: Table | None = None) -> None:
        """What dump() gave; by default there is none."""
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
        """No lease ends before; None: there is none."""
        return self._ends[0][0] if self._ends else None

    def renew_all(self, now_ms: int) -> None:
        """A new leader gives every lease its full time: clients could not reach one meanwhile."""
        self._all_renewed_ms = now_ms

    def next_number(self) -> int:
        """One that was never given out, and that no client has chosen."""
        number: int = self._last + 1
        while number in self._ttls:  # only beyond CHOSEN_MAX
            number += 1
        self._last = number
        return number

    def get(self, number: int) -> LeaseRow | None:
        """What is known of it; None: it has ended."""
        if number not in self._ttls:
            return None
        return LeaseRow(self._ttls[number], self._renewed[number], self._keys[number])

    def put(self, number: int, lease: LeaseRow | None) -> None:
        """This is what is known of it from now on; None: it ends."""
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
        """Attach a key; False if there is no room, also if room can be made later."""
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
        """The one that has ended first and was not removed; None: there is none.

        One that was renewed is looked at again when it would end now. The order is the same on a
        server that has started since.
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
