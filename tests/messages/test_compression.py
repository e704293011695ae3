"""Frames that are damaged or forged are refused, and never decompressed beyond their size."""

import tracemalloc
from compression import zstd
from contextlib import suppress
from random import Random

import pytest

from kvorum.messages.compression import InvalidSize, decompress

LIMIT = 1024 * 1024
CHECKSUM = {zstd.CompressionParameter.checksum_flag: 1}


def forge(declared: int, *blocks: int) -> bytes:
    """Return a frame that declares one size, and has blocks with these numbers of zeros."""
    frame = bytes.fromhex("28b52ffd 80 50") + declared.to_bytes(4, "little")
    for number, size in enumerate(blocks, 1):
        is_last = number == len(blocks)
        if size:  # one byte, repeated
            frame += (size << 3 | 2 | is_last).to_bytes(3, "little") + b"\0"
        else:
            frame += is_last.to_bytes(3, "little")
    return frame


@pytest.mark.parametrize("options", [None, CHECKSUM], ids=["plain", "checksum"])
@pytest.mark.parametrize("size", [1, 32 * 1024, LIMIT])
def test_content_up_to_the_limit_is_returned(size, options):
    content = Random(0).randbytes(size)
    assert decompress(zstd.compress(content, options=options), LIMIT) == content


def test_a_frame_must_declare_a_size_within_the_limit():
    compressor = zstd.ZstdCompressor()
    undeclared = compressor.compress(b"streamed") + compressor.flush()
    for frame in (undeclared, zstd.compress(b""), zstd.compress(bytes(LIMIT + 1))):
        with pytest.raises(InvalidSize):
            decompress(frame, LIMIT)


@pytest.mark.parametrize("rest", [b"no frame", zstd.compress(b"second")], ids=["junk", "frame"])
def test_bytes_after_the_frame_are_ignored(rest):
    assert decompress(zstd.compress(b"first") + rest, LIMIT) == b"first"


@pytest.mark.parametrize("options", [None, CHECKSUM], ids=["plain", "checksum"])
def test_a_truncated_frame_is_refused(options):
    frame = zstd.compress(Random(0).randbytes(100), options=options)
    for length in range(len(frame)):
        with pytest.raises(zstd.ZstdError):
            decompress(frame[:length], LIMIT)


@pytest.mark.parametrize("last", [(), (0,)], ids=["full last block", "empty last block"])
def test_content_must_have_the_declared_size(last):
    assert decompress(forge(200_000, 100_000, 100_000, *last), LIMIT) == bytes(200_000)
    for declared in (199_999, 200_001):
        with pytest.raises(zstd.ZstdError):
            decompress(forge(declared, 100_000, 100_000, *last), LIMIT)


@pytest.mark.parametrize(
    "bomb",
    [zstd.compress(b"x") + zstd.compress(bytes(LIMIT)) * 200, forge(LIMIT, *[100_000] * 2_000)],
    ids=["further frames", "further blocks"],
)
def test_a_small_input_cannot_take_much_memory(bomb):
    tracemalloc.start()
    try:
        with suppress(zstd.ZstdError):
            decompress(bomb, LIMIT)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 10 * LIMIT
