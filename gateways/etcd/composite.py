"""Responses that are assembled from serialized parts instead of being built as protobuf objects.

Concatenating two serialized protobuf messages merges them. A response with a million keys can
therefore be encoded page by page and sent piece by piece, and many watchers can share the encoding
of the same events.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Protocol, TypeGuard

from google.protobuf.message import Message

from ...client import Event, Item

PIECE_BYTES = 131_072
"""The most bytes of a buffered response that are loaded into memory at a time for sending."""

RESPONSE_BYTES_MAX = 2**32 - 1
"""The size of the largest message that gRPC can carry."""

_LENGTH_DELIMITED = 2
_CACHED_VARINTS = 16_384


class _Varints(dict[int, bytes]):
    """A cache of protobuf varint encodings, by integer. A dict lookup is faster than a call."""

    def __missing__(self, number: int) -> bytes:
        if number >= _CACHED_VARINTS:
            return _LOW_BITS[number & 0x3FFF] + self[number >> 14]
        encoded = bytes([number] if number < 0x80 else [number & 0x7F | 0x80, number >> 7])
        self[number] = encoded
        return encoded


_LOW_BITS = [bytes([low & 0x7F | 0x80, low >> 7 | 0x80]) for low in range(_CACHED_VARINTS)]
VARINTS = _Varints()


class Spooled(Protocol):
    """Bytes that may be on disk, such as a chunk of the `Spool`. Slicing loads them."""

    def __len__(self) -> int: ...
    def __getitem__(self, part: slice) -> bytes: ...


class Composite[M: Message]:
    """A serialized protobuf message whose one large field is kept as a list of separate parts.

    A large response can then be sent piece by piece, without joining it in memory.

    Args:
        message_type: The type of the message.
        head: All other fields, serialized.
        field: The name of the field, or "" for a small message that is all in `head`.
        parts: The field's contents. A part is either another `Composite`, which is one entry of the
            field, or bytes that hold any number of serialized entries, including their tags.

    Attributes:
        size: The length of the serialized message.
    """

    __slots__ = ("field", "head", "message_type", "parts", "size")

    def __init__(
        self, message_type: type[M], head: bytes, field: str = "", parts: Sequence[Part] = ()
    ) -> None:
        self.message_type, self.head, self.field, self.parts = message_type, head, field, parts
        size = len(head)
        for part in parts:
            size += len(part)
            if type(part) is Composite:
                size += len(self._prefix(part))
        self.size: int = size

    def __len__(self) -> int:
        return self.size

    def SerializeToString(self) -> bytes:  # noqa: N802 - as in protobuf messages
        """Return the serialized message. This loads all of it into memory."""
        pieces = [self.head]
        for part in self.parts:
            if not isinstance(part, bytes):
                return b"".join(self.pieces())
            pieces.append(part)
        return b"".join(pieces)

    def pieces(self) -> Iterator[bytes]:
        """Yield the serialized message in pieces, reading parts from disk only when needed."""
        yield self.head
        for part in self.parts:
            if isinstance(part, bytes):
                yield part
            elif isinstance(part, Composite):
                yield self._prefix(part)
                yield from part.pieces()
            else:
                for start in range(0, len(part), PIECE_BYTES):
                    yield part[start : start + PIECE_BYTES]

    def _prefix(self, nested: Part) -> bytes:
        return field_tag(self.message_type, self.field) + VARINTS[len(nested)]


Part = bytes | Spooled | Composite[Any]
Response = Message | Composite[Any]


def parsed[M: Message](response: M | Composite[M]) -> M:
    """Return a response as a protobuf object. This loads all of it into memory."""
    if isinstance(response, Composite):
        return response.message_type.FromString(response.SerializeToString())
    return response


def is_large(response: Response) -> TypeGuard[Composite[Any]]:
    """Return whether a response must be sent in pieces."""
    return type(response) is Composite and response.size > PIECE_BYTES


def field_tag(message_type: type[Message], field: str) -> bytes:
    """Return the protobuf tag bytes that precede each entry of a message-typed field."""
    number: int = message_type.DESCRIPTOR.fields_by_name[field].number
    return VARINTS[number << 3 | _LENGTH_DELIMITED]


def encode_field(tag: bytes, message: bytes) -> bytes:
    """Encode a serialized message as a protobuf field: `tag`, the length, then the message."""
    return tag + VARINTS[len(message)] + message


@lru_cache(maxsize=16)  # reads and lease renewals repeat the same revision
def encode_header(revision: int, others: bytes = b"") -> bytes:
    """Serialize the `header` field of an etcd response.

    `others` holds the header's fields other than `revision`, already serialized.
    """
    header = others + b"\x18" + VARINTS[revision]
    return b"\x0a" + VARINTS[len(header)] + header


def encode_items(tag: bytes, items: Iterable[Item], *, keys_only: bool = False) -> bytes:
    """Serialize items as a repeated protobuf field of etcd KeyValue messages.

    `tag` is the field's encoded protobuf tag. With `keys_only`, the values are left out.
    """
    if keys_only:
        items = [item._replace(value=b"") for item in items]
    return b"".join([b"%b%b%b" % (tag, VARINTS[len(kv)], kv) for kv in map(encode_item, items)])


def encode_item(item: tuple[bytes, bytes, int, int, int, int, int]) -> bytes:
    """Serialize the fields of an `Item` as a KeyValue message, without creating an object."""
    key, value, version, created, modified, lease, _ = item
    n = VARINTS
    revision = n[modified]
    # Empty fields must be left out, because Go tells an empty value from a missing one.
    # fmt: off
    return b"".join((
        b"\x0a", n[len(key)], key,
        b"\x10", revision if created == modified else n[created],
        b"\x18", revision,
        b"\x20", n[version],
        value and b"\x2a", value and n[len(value)], value,
        b"\x30" + n[lease] if lease else b"",
    ))
    # fmt: on


def encode_events(events: Iterable[Event]) -> list[bytes]:
    """Serialize each event as an entry of the `events` field of a WatchResponse."""
    n, entries = VARINTS, []
    for key, value, revision, version, previous, created, lease, _ in events:
        if value is None:
            kind = b"\x08\x01"  # DELETE
            kv = b"\x0a%b%b\x18%b" % (n[len(key)], key, n[revision])
        else:
            kind = b""
            kv = encode_item((key, value, version, created, revision, lease, 0))
        prev_kv = b"" if previous is None else encode_items(b"\x1a", [previous])
        kv_size = n[len(kv)]
        size = n[len(kind) + 1 + len(kv_size) + len(kv) + len(prev_kv)]
        entries.append(b"".join((b"\x5a", size, kind, b"\x12", kv_size, kv, prev_kv)))
    return entries
