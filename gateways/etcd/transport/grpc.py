"""The gRPC wire format on top of HTTP/2: message framing, timeouts and status. Sans-IO.

See "gRPC over HTTP2" in the gRPC documentation.
"""

import zlib
from collections.abc import Mapping
from struct import Struct
from urllib.parse import quote

from google.protobuf.message import DecodeError, Message

from ..calls import CallFailed, MalformedRequest, StatusCode
from ..composite import RESPONSE_BYTES_MAX, Response
from .http2 import Headers

PREFIX_BYTES = 5
"""Each message is prefixed by a one-byte compression flag and a four-byte length."""

_PREFIX = Struct(">BI")

GZIP_WINDOW_BITS = 16 + zlib.MAX_WBITS
"""Makes zlib expect gzip's header and checksum."""

CONTENT_TYPE = b"application/grpc"

RESPONSE_HEADERS = ((b":status", b"200"), (b"content-type", CONTENT_TYPE))
OK_TRAILERS = ((b"grpc-status", b"0"), (b"grpc-message", b""))
NOT_GRPC_HEADERS = ((b":status", b"415"), (b"content-type", b"text/plain"))
"""The response to an HTTP/2 request that is not a gRPC call."""

TIMEOUT_CHARACTERS_MAX = 9
UNIT_S = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}

PRINTABLE = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
"""The characters that need no percent-encoding in `grpc-message`."""


def parse_timeout(timeout: bytes) -> float | None:
    """Parse a `grpc-timeout` header into seconds. Return None if it is invalid."""
    digits, unit_s = timeout[:-1], UNIT_S.get(timeout[-1:])
    is_valid = len(timeout) <= TIMEOUT_CHARACTERS_MAX and digits.isdigit()
    return int(digits) * unit_s if unit_s and is_valid else None


def failure_trailers(error: CallFailed) -> Headers:
    """Return the `grpc-status` and `grpc-message` trailers for a failed call."""
    reason = quote(error.message, safe=PRINTABLE).encode()
    return ((b"grpc-status", b"%d" % error.code), (b"grpc-message", reason))


def framed(message: Response) -> bytes:
    """Serialize a message and add gRPC's length prefix."""
    data = message.SerializeToString()
    return _PREFIX.pack(0, len(data)) + data


def length_prefix(message_bytes: int) -> bytes:
    """Return the bytes that precede a message of the given size.

    Raises:
        CallFailed: The size exceeds `RESPONSE_BYTES_MAX`.
    """
    if message_bytes > RESPONSE_BYTES_MAX:
        sizes = f"({message_bytes} vs. {RESPONSE_BYTES_MAX})"
        reason = f"grpc: trying to send message larger than max {sizes}"
        raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)
    return _PREFIX.pack(0, message_bytes)


def read_message(
    data: bytes | bytearray, bytes_max: int, metadata: Mapping[bytes, bytes]
) -> tuple[bytes | None, int]:
    """Extract the first length-prefixed message from a request body, and decompress it.

    Args:
        data: The unread part of the body.
        bytes_max: The size limit for the message, both before and after decompression.
        metadata: The call's headers, which name the compression.

    Returns:
        The serialized message and the offset just past it, or `(None, 0)` if it is incomplete.

    Raises:
        CallFailed: The message is too large, or cannot be decompressed.
    """
    if len(data) < PREFIX_BYTES:
        return None, 0
    is_compressed, size = _PREFIX.unpack_from(data)
    if is_compressed and metadata.get(b"grpc-encoding") != b"gzip":
        reason = "grpc: this compression is not supported; use gzip or none"
        raise CallFailed(StatusCode.UNIMPLEMENTED, reason)
    if size > bytes_max:
        reason = f"grpc: received message larger than max ({size} vs. {bytes_max})"
        raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)
    end = PREFIX_BYTES + size
    if len(data) < end:
        return None, 0
    message = bytes(data[PREFIX_BYTES:end])
    return _decompress(message, bytes_max) if is_compressed else message, end


def parse_message(message: bytes, message_type: type[Message]) -> Message:
    """Decode a serialized message, or raise MalformedRequest."""
    try:
        return message_type.FromString(message)
    except DecodeError as error:
        reason = f"grpc: error unmarshalling request: {error}"
        raise MalformedRequest(StatusCode.INTERNAL, reason) from None


def _decompress(compressed: bytes, bytes_max: int) -> bytes:
    decompressor = zlib.decompressobj(GZIP_WINDOW_BITS)
    try:
        message = decompressor.decompress(compressed, bytes_max + 1)
    except zlib.error as error:
        reason = f"grpc: failed to decompress the received message: {error}"
        raise MalformedRequest(StatusCode.INTERNAL, reason) from None
    if len(message) > bytes_max:
        reason = f"grpc: received message after decompression larger than max {bytes_max}"
        raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)
    if not decompressor.eof or decompressor.unused_data:
        reason = "grpc: the received message is not exactly one gzip stream"
        raise MalformedRequest(StatusCode.INTERNAL, reason)
    return message
