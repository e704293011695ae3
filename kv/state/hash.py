"""A running hash of the state, which replicas compare to detect divergence.

Each log entry adds its changes to the hash, at about 0.2 us per put. That alone would miss a stored
value that a bug has changed together with its checksum. All replicas therefore also *scrub*: at the
same log entries, they hash the next few stored keys, cycling through the whole store.
"""

from bisect import bisect_right
from collections.abc import Mapping

from ...messages.history import KEY, VALUE, KeyRange, Position, Row
from ...messages.meta import extend_hash
from ..commands.command import Sliced
from .keyspace import Keyspace

SCRUB_INTERVAL_MS = 10_000
"""How often, on the replicated clock, a few more stored keys are added to the state hash.

This is not a setting, because all replicas must agree on it. Hashing a million keys takes three
hours, and makes progress only while clients write.
"""

SCRUB_KEYS, SCRUB_BYTES = 1_000, 1_048_576
"""How much stored data is added to the state hash at once. It delays requests by about 4 ms."""

BUSY_CHANGES, BUSY_INTERVALS = 16, 30
"""Makes scrubbing (hashing stored keys) less frequent under heavy write load.

For a log entry with more than BUSY_CHANGES changes, the scrub interval is multiplied by
BUSY_INTERVALS. A scrub may have to sort a large memtable, which takes up to 100 ms.
"""

CHANGES_PER_SLICE = 2_000

RECENT_MAX = 4_096
"""How many past hashes are kept for replicas that ask about a slightly older index."""


class HashChain:
    """A running hash of every change to the state machine, used to compare replicas.

    The hashes at recent log indexes are kept. To detect corruption on disk, stored keys are also
    added to the hash, a few at a time (scrubbing).

    Args:
        scrub_interval_ms: How often the next few stored keys are hashed.
        index: The log index that `value` belongs to.
        value: The hash at that index.
        scrub_position: The space and the key at which scrubbing resumes.
    """

    def __init__(
        self,
        scrub_interval_ms: int,
        index: int,
        value: int = 0,
        scrub_position: tuple[bytes, bytes] = (b"", b""),
    ) -> None:
        self.value = value
        self.scrub_position = scrub_position
        self._scrub_interval_ms = scrub_interval_ms
        self._first_index = index
        self._recent = [0] * RECENT_MAX
        self.remember(index)

    def remember(self, index: int) -> None:
        """Save the current state hash under log index `index`, so that `at` can return it later."""
        self._recent[index % RECENT_MAX] = self.value

    def at(self, index: int, applied_index: int) -> int | None:
        """Return the hash after entry `index`, or None if it is too old or not applied yet."""
        is_kept = max(self._first_index, applied_index - RECENT_MAX + 1) <= index <= applied_index
        return self._recent[index % RECENT_MAX] if is_kept else None

    def add_counters(self, counters: tuple[int, ...]) -> None:
        """Mix counters, such as the number of sessions, into the hash that replicas compare."""
        self.value = extend_hash(self.value, counters)

    def add_changes(self, keyspace: Keyspace, since: Position) -> Sliced[int]:
        """Add a keyspace's changes from position `since` on to the state hash.

        Return the number of changes.
        """
        count = 0
        while True:
            changes, resume = keyspace.recent_changes(since, CHANGES_PER_SLICE)
            self.value = extend_hash(self.value, changes)
            count += len(changes)
            if resume is None:
                return count
            since = resume
            yield len(changes) // 2

    def is_scrub_due(self, clock_ms: int, elapsed_ms: int, changes: int) -> bool:
        """Return whether it is time to scrub: to hash a few stored keys to detect corruption.

        A scrub is due about once per `scrub_interval_ms`, and less often under heavy write load.
        `elapsed_ms` is how far the log entry being applied has advanced `clock_ms`, and `changes`
        is the number of changes that the entry made.
        """
        interval_ms = self._scrub_interval_ms * (BUSY_INTERVALS if changes > BUSY_CHANGES else 1)
        return clock_ms % interval_ms < elapsed_ms

    def scrub(self, keyspaces: Mapping[bytes, Keyspace]) -> Sliced[None]:
        """Add the next few stored keys to the state hash, to detect corruption on disk.

        `keyspaces` maps the name of each keyspace to its storage.
        """
        names = sorted(keyspaces)
        space, start = self.scrub_position
        index = bisect_right(names, space) - 1  # the preceding space if this one was dropped
        if names[index] != space:
            space, start = names[index], b""
        self.scrub_position = names[(index + 1) % len(names)], b""
        scrubbed: list[Row] = []
        size = 0
        rest: KeyRange | None = start, b""
        while rest is not None:
            rows, rest, work = keyspaces[space].scan(*rest)
            for row in rows:
                scrubbed.append(row)
                size += len(row[VALUE])
                if len(scrubbed) == SCRUB_KEYS or size >= SCRUB_BYTES:
                    self.scrub_position, rest = (space, row[KEY] + b"\0"), None
                    break
            yield work
        self.value = extend_hash(self.value, scrubbed)
