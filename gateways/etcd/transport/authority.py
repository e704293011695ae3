"""Works around the invalid `:authority` headers that etcd's Go clients send and nghttp2 rejects.

etcd 3.5.0 sends "#initially=[http://127.0.0.1:2379]", and 3.4 sends a full URL in status calls. The
gateway ignores the header, so this module overwrites it in a connection's first request. Later
requests refer to that entry in the HPACK dynamic table (RFC 7541). The replacement has the same
length, which keeps the client's and the server's tables in sync.
"""

from typing import NamedTuple

PREFACE_BYTES = 24
FRAME_HEADER_BYTES = 9
TYPE_OFFSET, FLAGS_OFFSET = 3, 4
HEADERS, END_HEADERS, PADDED, PRIORITY = 1, 0x4, 0x8, 0x20

AUTHORITY = 1
"""The index of :authority in HPACK's static table."""

HUFFMAN_CODE_COUNTS = {5: 10, 6: 26, 7: 32, 8: 6, 10: 5, 11: 3, 12: 2, 13: 6, 14: 2, 15: 3}
"""Maps a code length in bits to the number of symbols with that length in HPACK's Huffman code."""

LENGTH_MAX = 126
"""The longest `:authority` value that is rewritten. Its HPACK length must fit in one byte."""

ENCODED_BYTES_MAX = 2 * LENGTH_MAX
"""A longer value is not even measured, because each code above has less than two bytes."""

FRAME_BYTES_MAX = 16_384
"""The maximum frame size. Larger frames are passed on unbuffered for nghttp2 to reject."""


class AuthorityRewriter:
    """Overwrites the `:authority` header of an HTTP/2 connection's first request.

    Some etcd clients send an invalid value, which the nghttp2 parser would reject.
    """

    def __init__(self) -> None:
        self._received = b""
        self._header_bytes = PREFACE_BYTES  # bytes of the next preface or frame header
        self._is_done = False

    def feed(self, data: bytes) -> bytes:
        """Take bytes from the client, and return the bytes to pass on to the HTTP/2 parser.

        The first request's `:authority` header is overwritten, because etcd's Go clients send
        values that the parser rejects. Until then, incomplete frames are buffered.
        """
        if self._is_done:
            return data
        self._received += data
        ready = b""
        while len(self._received) >= self._header_bytes:
            header, body = (
                self._received[: self._header_bytes],
                self._received[self._header_bytes :],
            )
            is_frame = self._header_bytes == FRAME_HEADER_BYTES
            length = int.from_bytes(header[:3], "big") if is_frame else 0
            if len(body) < length <= FRAME_BYTES_MAX:
                return ready
            if is_frame and header[TYPE_OFFSET] == HEADERS:
                self._is_done = True
                return ready + _rewrite_frame(header, body[:length]) + body[length:]
            ready += header + body[:length]
            self._received, self._header_bytes = body[length:], FRAME_HEADER_BYTES
        return ready


class Varint(NamedTuple):
    """A decoded HPACK integer and the offset just past it."""

    value: int
    end: int


def _rewrite_frame(header: bytes, block: bytes) -> bytes:
    """Return an HTTP/2 HEADERS frame with a valid placeholder as its `:authority` value.

    etcd's Go clients send invalid values, which nghttp2 rejects. Frames that are padded, fragmented
    or carry a priority are returned unchanged.
    """
    if header[FLAGS_OFFSET] & (END_HEADERS | PADDED | PRIORITY) == END_HEADERS:
        block = with_plain_authority(block)
    return len(block).to_bytes(3, "big") + header[3:] + block


def with_plain_authority(block: bytes) -> bytes:
    """Return an HPACK header block with the `:authority` value replaced by "x" characters.

    etcd's Go clients send invalid values, which nghttp2 would reject. The gateway does not use the
    header.
    """
    offset = 0
    try:
        while offset < len(block):
            prefix = block[offset]
            if prefix & 0x80:  # indexed header field
                offset = _varint(block, offset, 7).end
                continue
            name = _varint(block, offset, 6 if prefix & 0x40 else 5 if prefix & 0x20 else 4)
            offset = name.end
            if prefix & 0xE0 == 0x20:  # dynamic table size update
                continue
            if not name.value:
                length = _varint(block, offset, 7)
                offset = length.end + length.value
            length = _varint(block, offset, 7)
            end = length.end + length.value
            if name.value == AUTHORITY:
                if length.value > ENCODED_BYTES_MAX:
                    return block
                value = block[length.end : end]
                characters = huffman_length(value) if block[offset] & 0x80 else len(value)
                if characters > LENGTH_MAX:
                    return block
                return block[:offset] + bytes([characters]) + b"x" * characters + block[end:]
            offset = end
    except IndexError:
        pass  # truncated block: let nghttp2 report the error
    return block


def huffman_length(value: bytes) -> int:
    """Return the decoded length of a Huffman-encoded string."""
    count = code = length = first_code = 0
    for byte in value:
        for shift in range(7, -1, -1):
            code, first_code, length = code << 1 | byte >> shift & 1, first_code << 1, length + 1
            codes = HUFFMAN_CODE_COUNTS.get(length, 0)
            if code - first_code < codes:
                count += 1
                code = length = first_code = 0
            else:
                first_code += codes
    return count


def _varint(block: bytes, offset: int, bits: int) -> Varint:
    limit = (1 << bits) - 1
    value = block[offset] & limit
    offset += 1
    if value < limit:
        return Varint(value, offset)
    shift = 0
    while True:
        byte = block[offset]
        value += (byte & 0x7F) << shift
        offset, shift = offset + 1, shift + 7
        if byte < 0x80 or shift > 28:
            return Varint(value, offset)
