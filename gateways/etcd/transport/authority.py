"""Go's clients of etcd put all kinds of things into :authority, and nghttp2 refuses their requests.

It was "#initially=[http://127.0.0.1:2379]" in etcd 3.5.0, and is a whole URL in the status calls of
3.4. No gateway needs the value, so in the first request of a connection another one of the same
length replaces it; later requests refer to that (HPACK, RFC 7541).
"""

from typing import NamedTuple

PREFACE_BYTES = 24
HEAD_BYTES = 9
HEADERS, END_HEADERS, PADDED, PRIORITY = 1, 0x4, 0x8, 0x20

AUTHORITY = 1
"""The index of :authority in HPACK's static table."""

CODES = {5: 10, 6: 26, 7: 32, 8: 6, 10: 5, 11: 3, 12: 2, 13: 6, 14: 2, 15: 3}
"""How many characters have a Huffman code of so many bits; codes are given out in order."""

LENGTH_MAX = 126
"""The longest value whose length fits into one byte; a longer one is not replaced."""

FRAME_BYTES_MAX = 16_384
"""The server takes no longer frames; nghttp2 refuses them."""


class FirstRequest:
    """What a client sends until the end of its first HEADERS frame, for nghttp2."""

    def __init__(self) -> None:
        self._received = b""
        self._head = PREFACE_BYTES  # bytes of the next preface or frame header
        self._is_over = False

    def feed(self, data: bytes) -> bytes:
        """All whole frames that have come, for nghttp2."""
        if self._is_over:
            return data
        self._received += data
        ready = b""
        while len(self._received) >= self._head:
            head, body = self._received[: self._head], self._received[self._head :]
            is_frame = self._head == HEAD_BYTES
            length = int.from_bytes(head[:3], "big") if is_frame else 0
            if len(body) < length <= FRAME_BYTES_MAX:
                return ready
            if is_frame and head[3] == HEADERS:
                self._is_over = True
                return ready + _request(head, body[:length]) + body[length:]
            ready += head + body[:length]
            self._received, self._head = body[length:], HEAD_BYTES
        return ready


class Varint(NamedTuple):
    """A number, and where it ends."""

    value: int
    end: int


def _request(head: bytes, block: bytes) -> bytes:
    """A HEADERS frame as nghttp2 takes it; Go sends none that is padded or in several parts."""
    if head[4] & (END_HEADERS | PADDED | PRIORITY) == END_HEADERS:
        block = with_plain_authority(block)
    return len(block).to_bytes(3, "big") + head[3:] + block


def with_plain_authority(block: bytes) -> bytes:
    """The same headers, with letters for the authority."""
    place = 0
    try:
        while place < len(block):
            first = block[place]
            if first & 0x80:  # a header that both sides know
                place = _varint(block, place, 7).end
                continue
            name = _varint(block, place, 6 if first & 0x40 else 5 if first & 0x20 else 4)
            place = name.end
            if first & 0xE0 == 0x20:  # the size of the table
                continue
            if not name.value:
                length = _varint(block, place, 7)
                place = length.end + length.value
            length = _varint(block, place, 7)
            end = length.end + length.value
            if name.value == AUTHORITY:
                value = block[length.end : end]
                characters = characters_in(value) if block[place] & 0x80 else len(value)
                if characters > LENGTH_MAX:
                    return block
                return block[:place] + bytes([characters]) + b"x" * characters + block[end:]
            place = end
    except IndexError:
        pass  # nghttp2 says what is wrong with it
    return block


def characters_in(value: bytes) -> int:
    """How many characters a Huffman code has."""
    count = code = length = first = 0
    for byte in value:
        for shift in range(7, -1, -1):
            code, first, length = code << 1 | byte >> shift & 1, first << 1, length + 1
            codes = CODES.get(length, 0)
            if code - first < codes:
                count += 1
                code = length = first = 0
            else:
                first += codes
    return count


def _varint(block: bytes, place: int, bits: int) -> Varint:
    limit = (1 << bits) - 1
    value = block[place] & limit
    place += 1
    if value < limit:
        return Varint(value, place)
    shift = 0
    while True:
        byte = block[place]
        value += (byte & 0x7F) << shift
        place, shift = place + 1, shift + 7
        if byte < 0x80 or shift > 28:
            return Varint(value, place)
