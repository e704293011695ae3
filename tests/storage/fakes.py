"""An in-memory model of `LogStore`, and helpers that write test data."""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

from kvorum.kv.state.keyspace import Keyspace
from kvorum.messages.history import LATEST, Position, Row, position_of
from kvorum.messages.peer import COMMAND, Entry, HardState, Membership, Snapshot
from kvorum.storage.errors import OutOfSpace
from kvorum.storage.identity import Identity
from kvorum.storage.log import LoadedLog, LogWrite
from kvorum.storage.mvcc.database import PART_BYTES
from kvorum.storage.state import StateStore

IDENTITY = Identity("test", 1)
DISK_BYTES = 8 << 20
MEMBERS = Membership((1, 2, 3))
EMPTY_LOG = LoadedLog(HardState(0, 0, 0), Snapshot(0, 0, Membership()), ())
NO_RESERVE = 0
HARD_STATE = HardState(1, 2, 0)


class MemoryLog:
    """Implements the `LogStore` contract in memory."""

    def __init__(self) -> None:
        self.regions: dict[int, LoadedLog] = {}

    def load(self, region: int) -> LoadedLog:
        return self.regions.get(region, EMPTY_LOG)

    def write(
        self,
        region: int,
        hard_state: HardState,
        base: Snapshot | None,
        first_index: int,
        entries: Sequence[Entry],
    ) -> None:
        self.write_all([LogWrite(region, hard_state, base, first_index, entries)])

    def write_all(self, writes: Sequence[LogWrite]) -> None:
        for region, hard_state, base, first_index, entries in writes:
            _, old, kept = self.load(region)
            offset = first_index - old.last_included_index - 1
            assert offset <= len(kept), "the write would leave a gap in the log"
            joined = (*kept[: max(offset, 0)], *entries)
            new = base or old
            compacted = new.last_included_index - old.last_included_index
            self.regions[region] = LoadedLog(hard_state, new, joined[compacted:])

    def reset(self, region: int, hard_state: HardState, snapshot: Snapshot) -> None:
        self.regions[region] = LoadedLog(hard_state, snapshot, ())


def next_write(
    log: MemoryLog, random: Random, region: int = 0, compact_max: int = 1 << 62
) -> LogWrite:
    """Generate a valid next write: usually an append, sometimes a conflict or a compaction."""
    hard_state, base, entries = log.load(region)
    first = base.last_included_index + 1
    last = base.last_included_index + len(entries)
    commit = random.randint(max(hard_state.commit_index, base.last_included_index), last)
    first_index = random.randint(commit + 1, last + 1) if random.random() < 0.2 else last + 1
    term = hard_state.current_term + (first_index <= last or random.random() < 0.1 or not last)
    new = [
        Entry(term, COMMAND, random.randbytes(random.choice((0, 10, 5000))))
        for _ in range(random.choice((0, 1, 3, 40)))
    ]
    new_base = None
    if first <= min(commit, compact_max) and random.random() < 0.3:
        index = random.randint(first, min(commit, compact_max))
        new_base = Snapshot(index, entries[index - first].term, MEMBERS)
    return LogWrite(
        region, HardState(term, random.randint(0, 3), commit), new_base, first_index, new
    )


def commands(term: int, *payloads: bytes) -> list[Entry]:
    """Build command entries of one term."""
    return [Entry(term, COMMAND, payload) for payload in payloads]


def position(index: int, term: int = 1) -> Snapshot:
    """Build a log position with the default membership."""
    return Snapshot(index, term, MEMBERS)


def put(state: StateStore, revision: int, values: Mapping[bytes, bytes | None]) -> None:
    """Apply changes as one revision. A value of None deletes its key."""
    for key, value in values.items():
        if value is None:
            state.keyspaces[0].delete(revision, key)
        else:
            state.keyspaces[0].put(revision, key, value)


def fill(
    state: StateStore,
    index: int,
    values: Mapping[bytes, bytes | None],
    meta: bytes = b"meta",
    compacted: int = 0,
) -> None:
    """Write and flush values, using `index` as both the log index and the revision."""
    put(state, index, values)
    state.freeze(meta, position(index), {0: compacted})
    state.flush()
    state.release()


def pairs(state: StateStore, revision: int | None = None) -> list[tuple[bytes, bytes]]:
    """Return all keys and values, now or at a revision, in order."""
    before = LATEST if revision is None else position_of(revision + 1, 0)
    return [(row[0], row[4]) for row in scan(state.keyspaces[0], before=before)]


def scan(
    keyspace: Keyspace,
    start: bytes = b"",
    end: bytes = b"",
    before: Position = LATEST,
    **options: Any,  # noqa: ANN401 - those of `Keyspace.scan`
) -> list[Row]:
    """Return all rows in `[start, end)`, calling `scan` as often as necessary."""
    chunk = keyspace.scan(start, end, before, **options)
    rows = chunk.rows
    while chunk.rest is not None:
        chunk = keyspace.scan(*chunk.rest, before, **options)
        rows += chunk.rows
    return rows


def long_key(random: Random) -> bytes:
    """Return a key with a common prefix and a length near a multiple of PART_BYTES."""
    length = max(0, random.randrange(4) * PART_BYTES - random.randrange(5))
    return b"a" * length + bytes(random.choices(b"\0a\xff", k=random.randrange(4)))


def disk_full(*_: object) -> None:
    """Fail like a write to a full disk."""
    raise OutOfSpace
