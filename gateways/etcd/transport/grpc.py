"""The gRPC wire format on top of HTTP/2: message framing, timeouts and status. Sans-IO.

See "gRPC over HTTP2" in the gRPC documentation.
"""

from typing import NamedTuple
from urllib.parse import quote

from google.protobuf.message import DecodeError, Message

from ..calls import CallFailed, MalformedRequest, StatusCode
from ..composite import Composite, Response
from .http2 import Headers

PREFIX_BYTES = 5
"""Each message is prefixed by a one-byte compression flag and a four-byte length."""

RESPONSE_BYTES_MAX = 2**32 - 1

CONTENT_TYPE = b"application/grpc"

RESPONSE_HEADERS = ((b":status", b"200"), (b"content-type", CONTENT_TYPE))
OK_TRAILERS = ((b"grpc-status", b"0"), (b"grpc-message", b""))
NOT_GRPC_HEADERS = ((b":status", b"415"), (b"content-type", b"text/plain"))
"""The response to an HTTP/2 request that is not a gRPC call."""

TIMEOUT_CHARACTERS_MAX = 9
UNIT_S = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}

PRINTABLE = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
"""The characters that need no percent-encoding in `grpc-message`."""


class CallHeaders(NamedTuple):
    """The parsed request headers of a gRPC call."""

    path: str
    metadata: dict[str, str]
    timeout_s: float | None


def read_headers(headers: Headers) -> CallHeaders | None:
    """Parse request headers. Return None if the content type is not gRPC."""
    metadata = {name.decode("latin-1"): value.decode("latin-1") for name, value in headers}
    if not metadata.get("content-type", "").startswith("application/grpc"):
        return None
    return CallHeaders(
        metadata.get(":path", ""), metadata, _parse_timeout(metadata.get("grpc-timeout"))
    )


def failure_trailers(error: CallFailed) -> Headers:
    """Return the `grpc-status` and `grpc-message` trailers for a failed call."""
    reason = quote(error.message, safe=PRINTABLE).encode()
    return ((b"grpc-status", b"%d" % error.code), (b"grpc-message", reason))


def framed(message: Response) -> bytes:
    """Serialize a message and add gRPC's length prefix."""
    if isinstance(message, Composite):
        return b"".join([length_prefix(message.size), *message.pieces()])
    data = message.SerializeToString()
    return length_prefix(len(data)) + data


def length_prefix(message_bytes: int) -> bytes:
    """Return the bytes that precede a message of the given size.

    Raises:
        CallFailed: The size exceeds `RESPONSE_BYTES_MAX`.
    """
    if message_bytes > RESPONSE_BYTES_MAX:
        sizes = f"({message_bytes} vs. {RESPONSE_BYTES_MAX})"
        reason = f"grpc: trying to send message larger than max {sizes}"
        raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)
    return message_bytes.to_bytes(PREFIX_BYTES, "big")


class MessageBuffer:
    """Splits a request body into length-prefixed protobuf messages."""

    def __init__(self, message_type: type[Message], bytes_max: int) -> None:
        self._message_type, self._bytes_max = message_type, bytes_max
        self._data = bytearray()

    def __len__(self) -> int:
        return len(self._data)

    def add(self, data: bytes) -> None:
        """Append received bytes."""
        self._data += data

    def next(self) -> Message | None:
        """Remove and return the next message, or None if it is incomplete.

        Raises:
            CallFailed: The message is compressed, too large or malformed.
        """
        if len(self._data) < PREFIX_BYTES:
            return None
        end = PREFIX_BYTES + int.from_bytes(self._data[1:PREFIX_BYTES], "big")
        self._check(end - PREFIX_BYTES)
        if len(self._data) < end:
            return None
        message = bytes(self._data[PREFIX_BYTES:end])
        del self._data[:end]
        try:
            return self._message_type.FromString(message)
        except DecodeError as error:
            reason = f"grpc: error unmarshalling request: {error}"
            raise MalformedRequest(StatusCode.INTERNAL, reason) from None

    def _check(self, message_bytes: int) -> None:
        if self._data[0]:
            reason = "grpc: compression is not supported; disable it in the client"
            raise CallFailed(StatusCode.UNIMPLEMENTED, reason)
        if message_bytes > self._bytes_max:
            sizes = f"({message_bytes} vs. {self._bytes_max})"
            reason = f"grpc: received message larger than max {sizes}"
            raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, reason)


def _parse_timeout(timeout: str | None) -> float | None:
    """Parse a `grpc-timeout` header into seconds. Return None if it is missing or invalid."""
    if timeout is None or len(timeout) > TIMEOUT_CHARACTERS_MAX:
        return None
    digits, unit = timeout[:-1], timeout[-1:]
    return int(digits) * UNIT_S[unit] if digits.isdecimal() and unit in UNIT_S else None
