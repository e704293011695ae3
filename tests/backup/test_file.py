"""backup/file.py: what is written is read again, and whatever is not is refused."""

import io

import pytest

from kvorum.backup.file import (
    FAMILY,
    FORMAT,
    BackupBlock,
    BackupFailed,
    BackupHeader,
    BackupReader,
    BackupWriter,
    SavedSpace,
)
from kvorum.messages.meta import DEFAULT_SPACE

MADE = BackupHeader("5f3a91c2d07b", "kvorum", 812, "2026-11-20T21:27:38.076+00:00")
BLOCKS = [
    BackupBlock(b"", None, ((b"a", b"1"), (b"b", bytes(1_000)))),
    BackupBlock(b"one", (5, 100), ()),
    BackupBlock(b"one", None, ((b"\xff", b""),)),
]


@pytest.fixture
def written():
    """A whole backup."""
    output = io.BytesIO()
    writer = BackupWriter(output, MADE)
    for block in BLOCKS:
        writer.add(block)
    writer.end(leased=3)
    return output.getvalue()


def read(data):
    """All that it has; BackupFailed for what is damaged."""
    backup = BackupReader(io.BytesIO(data))
    return backup, list(backup.blocks())


def test_a_backup_is_read_as_it_was_written(written):
    """Its summary is known before any block is read."""
    backup, blocks = read(written)

    assert (backup.header, blocks, backup.blocks_count) == (MADE, BLOCKS, 3)
    home = SavedSpace(
        DEFAULT_SPACE.name, DEFAULT_SPACE.history, DEFAULT_SPACE.value_bytes_max, 2, 1_003
    )
    assert backup.summary.spaces == (home, SavedSpace(b"one", 5, 100, 1, 1))
    assert (backup.summary.keys, backup.summary.leased) == (3, 3)


def test_a_restore_can_go_on_in_the_middle(written):
    """The blocks before are checked nevertheless."""
    assert list(BackupReader(io.BytesIO(written)).blocks(2)) == BLOCKS[2:]


def test_every_damaged_byte_is_found(written):
    """Wherever it is."""
    for place in range(len(written)):
        damaged = bytearray(written)
        damaged[place] ^= 1
        with pytest.raises(BackupFailed):
            read(bytes(damaged))


def test_a_backup_that_is_cut_short_is_refused(written):
    """Also where a part ends."""
    for length in range(len(written)):
        with pytest.raises(BackupFailed):
            read(written[:length])


def test_blocks_that_are_lost_or_exchanged_are_found(written):
    """Each one matches its own checksum."""
    output = io.BytesIO()
    writer = BackupWriter(output, MADE)
    places = [output.tell()]
    for block in BLOCKS:
        writer.add(block)
        places.append(output.tell())
    head, *parts = [
        written[begin:end] for begin, end in zip([0, *places], [*places, len(written)], strict=True)
    ]
    for wrong in (parts[1:], [parts[1], parts[0], *parts[2:]], [parts[0], *parts]):
        with pytest.raises(BackupFailed, match="not those that were written"):
            read(head + b"".join(wrong))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "is not a backup"),
        (b'{"key": "a", "value": "1"}\n', "is not a backup"),
        (FAMILY + b"2\n", "a format that this version does not know"),
        (FAMILY + FORMAT, "is cut short"),
        (FAMILY + FORMAT + b"\xff" * 100, "is too long"),
    ],
)
def test_another_file_is_refused(data, reason):
    """In a sentence that says what is wrong."""
    with pytest.raises(BackupFailed, match=reason):
        read(data)


def test_what_follows_a_backup_is_no_part_of_it(written):
    """Two files in one are none."""
    with pytest.raises(BackupFailed, match="something else follows"):
        read(written + b"\n")
