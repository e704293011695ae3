"""A snapshot transfer reproduces the state exactly, or changes nothing."""

from collections.abc import Callable, Iterator
from compression import zstd
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from kvorum.messages.client import KEY_BYTES_LIMIT
from kvorum.messages.codec import ENTRY_BYTES_MAX
from kvorum.messages.meta import DATABASES
from kvorum.storage import snapshot as snapshot_module
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.saved import encode_position
from kvorum.storage.snapshot import (
    _RECORD,
    SnapshotCorrupt,
    SnapshotReader,
    SnapshotWriter,
    UnknownOffset,
    _encode_chunk,
)
from kvorum.storage.state import StateStore
from tests.storage.chunks import Chunks, read, stage
from tests.storage.fakes import IDENTITY, fill, pairs, position

pytestmark = pytest.mark.slow

SMALL = 100
"""A block size that turns a few records into many chunks, and splits some records."""


@pytest.fixture
def source(directory: Path) -> Iterator[StateStore]:
    """The state to send."""
    environment = open_environment(directory / "source", IDENTITY)
    yield StateStore(environment)
    environment.close()


@pytest.fixture
def target(directory: Path) -> Iterator[StateStore]:
    """An older state with different keys."""
    environment = open_environment(directory / "target", IDENTITY)
    state = StateStore(environment)
    fill(state, 3, {b"old": b"value", b"k1": b"old"})
    yield state
    environment.close()


@pytest.mark.parametrize("block_bytes", [1, 7, SMALL, 4096, 1 << 20])
@pytest.mark.parametrize("seed", range(3))
def test_a_snapshot_replaces_the_state(seed, block_bytes, source, target):
    """Figure 13, step 8."""
    random = Random(seed)
    values = {
        random.randbytes(random.randint(1, 20)): random.randbytes(random.choice((0, 5, 300)))
        for _ in range(random.choice((0, 1, 60)))
    }
    fill(source, 9, values, meta=random.randbytes(50))

    writer = SnapshotWriter(target, position(9))
    stage(writer, read(source, block_bytes))
    writer.install()
    target.adopt()

    assert pairs(target) == sorted(values.items())
    assert (target.load(), target.last_included) == (source.load(), position(9))
    assert target.installed


def test_an_empty_state_can_be_sent(source, target):
    fill(source, 9, {})
    writer = SnapshotWriter(target, position(9))

    stage(writer, read(source))
    writer.install()
    target.adopt()

    assert (target.applied_index, pairs(target)) == (9, [])


def test_the_reader_sees_the_state_as_it_was(source):
    fill(source, 9, {b"a": b"1"})
    reader = SnapshotReader(source)
    before = reader.chunk(0)

    fill(source, 10, {b"a": b"2", b"b": b"3"})

    assert (reader.chunk(0), reader.snapshot) == (before, position(9))
    reader.close()


def test_chunks_can_be_reread_from_any_boundary(source, target):
    fill(source, 9, {b"%03d" % number: Random(number).randbytes(50) for number in range(100)})
    chunks = read(source, SMALL)
    random = Random(1)

    reader = SnapshotReader(source, SMALL)
    for reached, chunk in enumerate(chunks):
        assert reader.chunk(chunk[0]) == chunk[1:]
        for offset, *expected in random.choices(chunks[: reached + 1], k=2):
            assert reader.chunk(offset) == tuple(expected)
    reader.close()

    assert read(source, SMALL) == chunks
    stage(SnapshotWriter(target, position(9)), chunks)


def test_the_reader_estimates_the_stream_size_early(source):
    fill(source, 9, {b"%03d" % number: Random(number).randbytes(50) for number in range(100)})
    chunks = read(source, SMALL)
    offset, last, _ = chunks[-1]

    reader = SnapshotReader(source, SMALL)
    estimates = []
    for (start, _, done), (next_offset, *_) in pairwise(chunks):
        assert reader.chunk(start)[1] == done
        estimates.append(reader.expected_bytes(next_offset))
    reader.close()

    assert estimates[len(estimates) // 2] == pytest.approx(offset + len(last), rel=0.1)


def test_a_new_reader_resumes_where_an_earlier_one_stopped(source, target):
    """After a restart, a leader may be asked for an offset that it never read."""
    fill(source, 9, {b"%03d" % number: Random(number).randbytes(50) for number in range(100)})
    chunks = read(source, SMALL)
    half = len(chunks) // 2
    writer = SnapshotWriter(target, position(9))
    stage(writer, chunks[:half])

    reader = SnapshotReader(source, SMALL)
    later = [(offset, *reader.chunk(offset)) for offset, *_ in chunks[half:]]
    beyond = chunks[-1][0] + 1
    with pytest.raises(UnknownOffset):
        reader.chunk(beyond)
    reader.close()

    stage(writer, later)
    assert writer.is_complete


def test_a_reader_remembers_a_bounded_number_of_offsets(source, monkeypatch):
    monkeypatch.setattr(snapshot_module, "BOUNDARIES_MAX", 5)
    fill(source, 9, {b"%03d" % number: Random(number).randbytes(50) for number in range(20)})
    chunks = read(source, SMALL)

    reader = SnapshotReader(source, SMALL)
    for offset, *_ in chunks:
        reader.chunk(offset)

    assert reader.chunk(0)[0] == chunks[0][1]
    assert reader.chunk(chunks[-2][0])[0] == chunks[-2][1]
    for offset in (chunks[2][0], chunks[0][0] + 1):
        with pytest.raises(UnknownOffset):
            reader.chunk(offset)
    reader.close()


def test_a_chunk_always_fits_into_a_message(source, target):
    """This holds even with the largest keys and incompressible values."""
    random = Random(1)
    values = {random.randbytes(KEY_BYTES_LIMIT): random.randbytes(3 << 20) for _ in range(2)}
    fill(source, 9, values)
    chunks = read(source)

    writer = SnapshotWriter(target, position(9))
    stage(writer, chunks)
    writer.install()
    target.adopt()

    assert max(len(data) for _, data, _ in chunks) < ENTRY_BYTES_MAX
    assert dict(pairs(target)) == values


def flip(data: bytes, start: int) -> bytes:
    """Flip one bit of the byte at this offset."""
    start %= len(data)
    return data[:start] + bytes([data[start] ^ 1]) + data[start + 1 :]


@pytest.mark.parametrize("seed", range(30))
def test_a_bit_flip_is_refused(seed, source, target):
    fill(source, 9, {b"%03d" % number: bytes([number]) * 30 for number in range(40)})
    chunks = read(source, SMALL)
    random = Random(seed)
    index = random.randrange(len(chunks))
    offset, data, done = chunks[index]

    writer = SnapshotWriter(target, position(9))
    stage(writer, chunks[:index])
    with pytest.raises(SnapshotCorrupt):
        writer.stage(offset, flip(data, random.randrange(len(data))), done)

    assert not writer.is_complete
    with pytest.raises(AssertionError):
        writer.install()
    target.adopt()
    assert (target.applied_index, target.keyspaces[0].get(b"old")) == (3, b"value")


CORRUPTIONS: dict[str, Callable[[Chunks], Chunks]] = {
    "a chunk missing": lambda chunks: [*chunks[:1], *chunks[2:]],
    "a chunk twice": lambda chunks: [*chunks[:2], *chunks[1:]],
    "an earlier chunk at a later offset": lambda chunks: [
        *chunks[:2],
        (chunks[2][0], chunks[1][1], False),
    ],
    "an end too early": lambda chunks: [*chunks[:2], (chunks[2][0], chunks[-1][1], True)],
    "a data chunk marked as last": lambda chunks: [*chunks[:2], (*chunks[2][:2], True)],
    "no end": lambda chunks: [*chunks[:-1], (*chunks[-1][:2], False)],
    "a chunk after the last": lambda chunks: [*chunks, (chunks[-1][0] + 99, chunks[1][1], False)],
    "cut short": lambda chunks: [(chunks[0][0], chunks[0][1][:-1], False)],
    "nothing": lambda _: [(0, b"", False)],
    "random bytes": lambda _: [(0, Random(1).randbytes(200), False)],
}


@pytest.mark.parametrize("corrupt", CORRUPTIONS.values(), ids=CORRUPTIONS.keys())
def test_a_malformed_chunk_sequence_is_refused(corrupt, source, target):
    fill(source, 9, {b"%03d" % number: bytes([number]) * 30 for number in range(40)})
    chunks = corrupt(read(source, SMALL))
    writer = SnapshotWriter(target, position(9))

    with pytest.raises(SnapshotCorrupt):
        stage(writer, chunks)


HEADER = (b"", encode_position(position(9), b"meta"))
FORGED: dict[str, tuple[list[tuple[bytes, bytes]], str]] = {
    "keys that do not ascend": ([HEADER, (b"kb", b"1"), (b"ka", b"2")], "ascend"),
    "a key twice": ([HEADER, (b"ka", b"1"), (b"ka", b"2")], "ascend"),
    "a key that is empty": ([HEADER, (b"ka", b"1"), HEADER], "empty or too long"),
    "a key too long for LMDB": ([HEADER, (bytes(512), b"1")], "empty or too long"),
    "no log position": ([(b"ka", b"1")], "invalid log position"),
    "a truncated log position": ([(b"", HEADER[1][:7])], "invalid log position"),
}


@pytest.mark.parametrize(("records", "reason"), FORGED.values(), ids=FORGED.keys())
def test_a_forged_stream_with_valid_checksums_is_refused(records, reason, target):
    block = b"".join(_RECORD.pack(0, len(key), len(value)) + key + value for key, value in records)
    data = _encode_chunk(0, done=False, frame=zstd.compress(block))

    with pytest.raises(SnapshotCorrupt, match=reason):
        SnapshotWriter(target, position(9)).stage(0, data, done=False)
    fill(target, 10, {b"still": b"usable"})


def test_a_key_with_an_invalid_space_is_refused(target):
    block = zstd.compress(_RECORD.pack(DATABASES, 1, 1) + b"kv")
    data = _encode_chunk(0, done=False, frame=block)

    with pytest.raises(SnapshotCorrupt, match="space"):
        SnapshotWriter(target, position(9)).stage(0, data, done=False)


def test_a_decompression_bomb_is_refused(target):
    bomb = zstd.compress(bytes(snapshot_module.BLOCK_BYTES_MAX + 1))
    truncated = zstd.compress(bytes(range(100)))[:-1]

    for frame in (bomb, truncated, b"no frame", zstd.compress(b"")):
        data = _encode_chunk(0, done=False, frame=frame)
        with pytest.raises(SnapshotCorrupt, match="chunk 0"):
            SnapshotWriter(target, position(9)).stage(0, data, done=False)


@pytest.mark.parametrize("announced", [position(8), position(9, 2)], ids=["index", "term"])
def test_a_snapshot_must_match_the_announced_position(announced, source, target):
    fill(source, 9, {b"a": b"1"})

    with pytest.raises(SnapshotCorrupt, match="announced"):
        stage(SnapshotWriter(target, announced), read(source))


def test_offset_zero_restarts_a_transfer(source, target):
    fill(source, 9, {b"%03d" % number: bytes(30) for number in range(40)})
    chunks = read(source, SMALL)
    writer = SnapshotWriter(target, position(9))
    stage(writer, chunks[:3])
    with pytest.raises(SnapshotCorrupt):
        writer.stage(*chunks[1])

    stage(writer, chunks)
    writer.install()
    target.adopt()

    assert pairs(target) == pairs(source)


def test_a_staged_snapshot_is_invisible_until_installed(source, target):
    fill(source, 9, {b"a": b"new"})
    writer = SnapshotWriter(target, position(9))
    stage(writer, read(source))

    fill(target, 4, {b"old": b"changed"})

    assert (
        target.applied_index,
        target.keyspaces[0].get(b"old"),
        target.keyspaces[0].get(b"a"),
    ) == (
        4,
        b"changed",
        None,
    )
    reader = SnapshotReader(target)
    assert reader.snapshot == position(4)
    reader.close()
    writer.install()
    target.adopt()
    assert (
        target.applied_index,
        target.keyspaces[0].get(b"old"),
        target.keyspaces[0].get(b"a"),
    ) == (
        9,
        None,
        b"new",
    )


def test_a_flush_after_an_install_changes_nothing(source, target):
    fill(source, 9, {b"a": b"new"})
    writer = SnapshotWriter(target, position(9))
    stage(writer, read(source))
    target.keyspaces[0].put(4, b"a", b"late")
    target.freeze(b"late", position(4), {0: 0})

    writer.install()
    target.flush()
    target.release()

    assert (
        target.keyspaces[0].get(b"a"),
        target.keyspaces[0].get(b"old"),
        target.applied_index,
    ) == (
        b"late",
        b"value",
        3,
    )
    target.adopt()
    target.release()
    assert (target.keyspaces[0].get(b"a"), target.keyspaces[0].get(b"old")) == (b"new", None)
    assert target.load() == source.load()
    assert target.installed


def test_installing_an_old_snapshot_again_changes_nothing(source, target):
    fill(source, 9, {b"a": b"new"})
    chunks = read(source)
    for _ in range(2):
        writer = SnapshotWriter(target, position(9))
        stage(writer, chunks)
        writer.install()
    target.adopt()
    fill(target, 10, {b"b": b"later"})

    writer = SnapshotWriter(target, position(9))
    stage(writer, chunks)
    writer.install()
    target.adopt()

    assert (target.applied_index, target.keyspaces[0].get(b"b"), target.installed) == (
        10,
        b"later",
        False,
    )


def test_open_readers_survive_an_install(source, target):
    fill(target, 4, {b"%03d" % number: bytes(30) for number in range(40)})
    expected = read(target, SMALL)
    fill(source, 9, {b"a": b"new"})
    reader = SnapshotReader(target, SMALL)
    reader.chunk(0)

    writer = SnapshotWriter(target, position(9))
    stage(writer, read(source))
    writer.install()
    assert target.keyspaces[0].get(b"old") == b"value", "the old state stays visible until adopt()"
    target.adopt()

    assert [(offset, *reader.chunk(offset)) for offset, *_ in expected] == expected
    reader.close()
