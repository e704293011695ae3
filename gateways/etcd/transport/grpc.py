"""gRPC's own words on top of HTTP/2: framed messages, time limits and codes; no I/O.

It follows the gRPC project's page "gRPC over HTTP2".
"""

from typing import NamedTuple
from urllib.parse import quote

from google.protobuf.message import DecodeError, Message

from ..calls import CallFailed, StatusCode
from .http2 import Headers

PREFIX_BYTES = 5
"""Before each message: whether it is compressed, and its length."""

CONTENT_TYPE = b"application/grpc"

RESPONSE_HEADERS = ((b":status", b"200"), (b"content-type", CONTENT_TYPE))
OK_TRAILERS = ((b"grpc-status", b"0"), (b"grpc-message", b""))
NOT_GRPC_HEADERS = ((b":status", b"415"), (b"content-type", b"text/plain"))
"""For a client that speaks HTTP/2 but not gRPC."""

TIMEOUT_CHARACTERS_MAX = 9
UNIT_S = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}

PRINTABLE = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
"""What the sentence of a failure may have as it is; all else is percent-encoded."""


class CallHeaders(NamedTuple):
    """What a call's headers say."""

    path: str
    metadata: dict[str, str]
    timeout_s: float | None


def read_headers(headers: Headers) -> CallHeaders | None:
    """What these say; None if they are no call of gRPC."""
    metadata = {name.decode("latin-1"): value.decode("latin-1") for name, value in headers}
    if not metadata.get("content-type", "").startswith("application/grpc"):
        return None
    return CallHeaders(metadata.get(":path", ""), metadata, _seconds(metadata.get("grpc-timeout")))


def failure_trailers(failed: CallFailed) -> Headers:
    """The trailers of a call that has failed; as headers, if it has no answer at all."""
    sentence = quote(failed.sentence, safe=PRINTABLE).encode()
    return ((b"grpc-status", b"%d" % failed.code), (b"grpc-message", sentence))


def framed(message: Message) -> bytes:
    """An answer's bytes in the body of a response."""
    data = message.SerializeToString()
    return b"\0" + len(data).to_bytes(4, "big") + data


class MessageBuffer:
    """Cuts the body of a request into messages."""

    def __init__(self, kind: type[Message], bytes_max: int) -> None:
        self._kind, self._bytes_max = kind, bytes_max
        self._data = bytearray()

    def __len__(self) -> int:
        return len(self._data)

    def add(self, data: bytes) -> None:
        """Add what has come."""
        self._data += data

    def next(self) -> Message | None:
        """The next message; None if it is not there as a whole."""
        if len(self._data) < PREFIX_BYTES:
            return None
        end = PREFIX_BYTES + int.from_bytes(self._data[1:PREFIX_BYTES], "big")
        self._check(end - PREFIX_BYTES)
        if len(self._data) < end:
            return None
        message = bytes(self._data[PREFIX_BYTES:end])
        del self._data[:end]
        try:
            return self._kind.FromString(message)
        except DecodeError as error:
            sentence = f"grpc: error unmarshalling request: {error}"
            raise CallFailed(StatusCode.INTERNAL, sentence) from None

    def _check(self, message_bytes: int) -> None:
        if self._data[0]:
            sentence = "grpc: this server takes no compressed messages"
            raise CallFailed(StatusCode.UNIMPLEMENTED, sentence)
        if message_bytes > self._bytes_max:
            sizes = f"({message_bytes} vs. {self._bytes_max})"
            sentence = f"grpc: received message larger than max {sizes}"
            raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, sentence)


def _seconds(timeout: str | None) -> float | None:
    """What the header grpc-timeout says; none if it is missing or makes no sense."""
    if timeout is None or len(timeout) > TIMEOUT_CHARACTERS_MAX:
        return None
    digits, unit = timeout[:-1], timeout[-1:]
    return int(digits) * UNIT_S[unit] if digits.isdecimal() and unit in UNIT_S else None
