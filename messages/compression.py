"""Decompresses the zstd frames of snapshots and backups, which may be damaged or forged."""

from compression import zstd


class InvalidSize(Exception):  # noqa: N818 - it names a condition
    """A frame does not declare the size of its content, or that size is zero or too large."""


def decompress(frame: bytes, bytes_max: int) -> bytes:
    """Return the content of one frame, and ignore any bytes after its end.

    `zstd.decompress` would continue with further frames, whose size nothing has checked.

    Raises:
        InvalidSize: The frame does not declare between 1 and `bytes_max` bytes.
        ZstdError: The frame is damaged or truncated.
    """
    size = zstd.get_frame_info(frame).decompressed_size
    if not size or size > bytes_max:
        raise InvalidSize(f"the frame declares {size} bytes, but must have 1 to {bytes_max}")
    decompressor = zstd.ZstdDecompressor()
    # With a full output buffer, the decompressor could stop just before the frame's end.
    content = decompressor.decompress(frame, max_length=size + 1)
    if not decompressor.eof or len(content) != size:
        raise zstd.ZstdError(f"the frame does not end after the {size} bytes that it declares")
    return content
