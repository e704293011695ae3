"""Encodes messages between the actors of one node as msgpack arrays of `[tag, fields]`.

One frame carries all messages that one actor sends to another in one turn. msgspec rebuilds each
message from its annotations, so every field must have exactly its declared type.
"""

from collections.abc import Sequence
from typing import Any, get_args

from msgspec import Raw, msgpack

from .local import FromStateWriter, ToDefragmenter, ToRaft, ToServer, ToStateWriter, WriteLog

TYPES = get_args(ToRaft | ToServer | ToStateWriter | ToDefragmenter | FromStateWriter | WriteLog)
"""A message's tag is its index in this tuple. Tags have no meaning outside the process."""

_TAGS = {message_type: tag for tag, message_type in enumerate(TYPES)}
_FRAME = msgpack.Decoder(list[tuple[int, Raw]])
_DECODERS = [msgpack.Decoder(message_type) for message_type in TYPES]


def encode(messages: Sequence[Any]) -> bytes:
    """Encode messages into one frame."""
    rows = []
    for message in messages:
        tag = _TAGS[type(message)]
        rows.append((tag, message))
    return msgpack.encode(rows)


def decode(frame: bytes) -> list[Any]:
    """Decode a frame that `encode` produced."""
    messages = []
    for tag, fields in _FRAME.decode(frame):
        messages.append(_DECODERS[tag].decode(fields))
    return messages
