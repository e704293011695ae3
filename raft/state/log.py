"""The in-memory Raft log.

It tracks three indexes, with `truncated_index <= stable_index <= last_index`:

- truncated: the last compacted entry, whose term is kept for the consistency check (§5.3, §7).
- stable: the last entry that is durable on this server.
- last: the last entry.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

from ...messages.peer import Entry

ENTRY_OVERHEAD_BYTES = 16
"""The bytes added to each entry's payload size, so that empty entries count toward size limits."""

_TERM = attrgetter("term")


def entry_bytes(entry: Entry) -> int:
    """Return the size of an entry, as counted against byte limits."""
    return len(entry.payload) + ENTRY_OVERHEAD_BYTES


class Log:
    """The entries that follow the last snapshot. Indexes start at 1, as in Figure 2."""

    __slots__ = (
        "_ends",
        "_entries",
        "last_index",
        "stable_index",
        "truncated_index",
        "truncated_term",
    )

    def __init__(self, truncated_index: int, truncated_term: int, entries: Sequence[Entry]) -> None:
        self.truncated_index = truncated_index
        self.truncated_term = truncated_term
        self.last_index = truncated_index
        self.stable_index = truncated_index
        self._entries: list[Entry] = []
        self._ends = [0]  # the cumulative size at each index, from `truncated_index` on
        self.append(entries)
        self.stable_index = self.last_index

    @property
    def last_term(self) -> int:
        """The term of the last entry, even if it has been compacted."""
        return self._entries[-1].term if self._entries else self.truncated_term

    def term_at(self, index: int) -> int | None:
        """Return the term at `index`, or None if it is outside `[truncated_index, last_index]`."""
        if index == self.truncated_index:
            return self.truncated_term
        if self.truncated_index < index <= self.last_index:
            return self._entries[index - self.truncated_index - 1].term
        return None

    def entry_at(self, index: int) -> Entry:
        """Return the entry at `index`, which must be in the log."""
        assert self.truncated_index < index <= self.last_index
        return self._entries[index - self.truncated_index - 1]

    def between(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the entries from index `first` to index `last`, inclusive."""
        assert self.truncated_index < first <= last + 1 <= self.last_index + 1
        return tuple(self._entries[first - self.truncated_index - 1 : last - self.truncated_index])

    def last_within(self, first: int, last: int, bytes_max: int) -> int:
        """Return the last index of a batch that starts at `first` and fits in `bytes_max` bytes.

        The batch never extends past `last`, and always includes at least one entry.
        """
        assert self.truncated_index < first <= last <= self.last_index
        if first == last:  # the common case with a single client
            return last
        start = first - self.truncated_index
        count = bisect_right(self._ends, self._ends[start - 1] + bytes_max, start) - 1
        return max(first, min(last, self.truncated_index + count))

    def bytes_between(self, after: int, last: int) -> int:
        """Return the total size of the entries in `(after, last]`."""
        return self._ends[last - self.truncated_index] - self._ends[after - self.truncated_index]

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, whose terms must not decrease."""
        total = self._ends[-1]
        term = self.last_term
        for entry in entries:
            assert entry.term >= term
            term = entry.term
            total += entry_bytes(entry)
            self._entries.append(entry)
            self._ends.append(total)
        self.last_index += len(entries)

    def truncate_from(self, first: int) -> None:
        """Delete the entry at `first` and all that follow it, to resolve a conflict (§5.3)."""
        assert self.truncated_index < first <= self.last_index
        del self._entries[first - self.truncated_index - 1 :]
        del self._ends[first - self.truncated_index :]
        self.last_index = first - 1
        self.stable_index = min(self.stable_index, first - 1)

    def compact_to(self, index: int) -> None:
        """Delete the entries up to and including `index`. They must be durable."""
        assert self.truncated_index < index <= self.stable_index
        count = index - self.truncated_index
        self.truncated_term = self._entries[count - 1].term
        self.truncated_index = index
        del self._entries[:count]
        del self._ends[:count]

    def reset(self, index: int, term: int) -> None:
        """Discard the entire log and restart it after a snapshot (Figure 13, step 7)."""
        assert index > self.truncated_index
        self._entries.clear()
        self._ends = [0]
        self.truncated_index = self.stable_index = self.last_index = index
        self.truncated_term = term

    def last_possible_match(self, index: int, term: int) -> int:
        """Return the highest index at which this log may agree with another server's log.

        The other log is known to have an entry of `term` at `index`.

        The result is the highest index, up to `index`, whose term is no greater than `term`. The
        leader and the follower both use it after a rejected AppendEntries, so that each round trip
        skips a whole term (§5.3). A result below `truncated_index` means that no entry in this log
        can match.
        """
        if term < self.truncated_term:
            return min(index, self.truncated_index - 1)
        count = bisect_right(self._entries, term, key=_TERM)  # terms never decrease
        return min(index, self.truncated_index + count)
