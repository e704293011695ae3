"""The backup file format: round trips and the detection of corruption."""

import io

import pytest

from kvorum.backup.file import (
    DEFAULT_SPACE,
    MAGIC,
    VERSION,
    BackupBlock,
    BackupError,
    BackupHeader,
    BackupReader,
    BackupWriter,
    Entry,
    SpaceSummary,
)

HEADER = BackupHeader("5f3a91c2d07b", "kvorum", 812, "2026-11-20T21:27:38.076+00:00")
BLOCKS = [
    BackupBlock(b"", None, (Entry(b"a", b"1", 0), Entry(b"b", bytes(1_000), 60_000, 7))),
    BackupBlock(b"one", (5, 100), ()),
    BackupBlock(b"one", None, (Entry(b"\xff", b"", 0),)),
]


@pytest.fixture
def written():
    """The bytes of a valid backup."""
    output = io.BytesIO()
    writer = BackupWriter(output, HEADER)
    for block in BLOCKS:
        writer.add(block)
    writer.finish()
    return output.getvalue()


def read(data):
    backup = BackupReader(io.BytesIO(data))
    return backup, list(backup.blocks())


def test_round_trip(written):
    backup, blocks = read(written)

    assert (backup.header, blocks, backup.block_count) == (HEADER, BLOCKS, 3)
    default = DEFAULT_SPACE._replace(keys=2, size=1_003)
    assert backup.summary.spaces == (default, SpaceSummary(b"one", 5, 100, 1, 1))
    assert (backup.summary.keys, backup.summary.leased, backup.summary.expiring) == (3, 1, 1)


def test_a_verified_backup_reads_only_the_blocks_of_the_wanted_spaces(written):
    file = io.BytesIO(written)
    backup = BackupReader(file)
    progress: list[int] = []
    backup.verify(progress.append)

    assert progress == [2, 0, 1]
    assert list(backup.blocks_of([b"one", b"missing", b""])) == BLOCKS
    file.getbuffer()[file.tell() - 1] ^= 1  # the last block
    assert list(backup.blocks_of([b""])) == BLOCKS[:1]
    with pytest.raises(BackupError):
        list(backup.blocks_of([b"one"]))


def test_every_flipped_bit_is_detected(written):
    for offset in range(len(written)):
        corrupt = bytearray(written)
        corrupt[offset] ^= 1
        with pytest.raises(BackupError):
            read(bytes(corrupt))


def test_truncation_is_detected(written):
    for length in range(len(written)):
        with pytest.raises(BackupError):
            read(written[:length])


def test_lost_reordered_and_duplicated_blocks_are_detected(written):
    output = io.BytesIO()
    writer = BackupWriter(output, HEADER)
    offsets = [output.tell()]
    for block in BLOCKS:
        writer.add(block)
        offsets.append(output.tell())
    head, *frames = [
        written[start:end]
        for start, end in zip([0, *offsets], [*offsets, len(written)], strict=True)
    ]
    for wrong in (frames[1:], [frames[1], frames[0], *frames[2:]], [frames[0], *frames]):
        with pytest.raises(BackupError, match="missing, duplicated or out of order"):
            read(head + b"".join(wrong))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "is not a backup"),
        (b'{"key": "a", "value": "1"}\n', "is not a backup"),
        (MAGIC + b"4\n", "unsupported format version"),
        (MAGIC + VERSION, "is truncated"),
        (MAGIC + VERSION + b"\xff" * 100, "is too large"),
    ],
)
def test_other_files_are_rejected(data, reason):
    with pytest.raises(BackupError, match=reason):
        read(data)


def test_trailing_data_is_rejected(written):
    with pytest.raises(BackupError, match="unexpected data"):
        read(written + b"\n")
