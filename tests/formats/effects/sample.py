"""The file that holds one script's logs, with the digests after each entry."""

import lzma
from pathlib import Path
from typing import NamedTuple

import msgpack

START = -1
"""The kind of a step that is no log entry: the region starts, as the catalog describes it."""


class Step(NamedTuple):
    """One log entry of a region, and what came of it when the sample was made."""

    region: int
    kind: int  # of the entry, or START
    payload: bytes
    digests: dict[str, int]  # by the observer's name
    succeeded: tuple[int, ...]  # the opcodes of the writes that the entry executed without error


def samples_of(level: Path) -> list[Path]:
    return sorted(level.glob("effects/*.xz"))


def read_sample(file: Path) -> list[Step]:
    rows = msgpack.unpackb(lzma.decompress(file.read_bytes()), use_list=False)
    return [Step(*row) for row in rows]


def write_sample(file: Path, steps: list[Step]) -> None:
    """Create a sample, or raise FileExistsError."""
    data = lzma.compress(msgpack.packb(steps))
    with file.open("xb") as output:
        output.write(data)
