"""One frame between two nodes: the cluster, the sender, the receiver, and a turn's messages.

Every frame names them, not only the first one of a connection: after a disk was swapped or an
address reused, no node may talk to a cluster that is not its own (D12). The cluster's id is not
enough: empty directories can begin a second cluster with the same cluster.key. So a frame with Raft
messages also has the birth numbers of both directories, as the sender knows them.

Every frame has a checksum: TCP's is weak, and a majority would store a term with one flipped bit
for good.
"""

from collections.abc import Iterable
from typing import NamedTuple
from zlib import crc32

import msgpack

from .codec import ENTRIES_MAX, FRAME_BYTES_MAX, CodecError, decode, encode
from .hello import PeerHello, decode_hello, encode_hello, is_hello
from .peer import PeerAddress, PeerMessage, SupportedLevel

VERSION = 1
"""The version of the protocol between nodes; a frame of another version is refused."""

ENVELOPE_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""A longer frame is refused; the sender ends a frame as soon as it reaches half of this."""

CLUSTER_BYTES_MAX = 256

CRC_BYTES = 4
"""The frame starts with the crc32 of the array's bytes, big-endian."""


class Envelope(NamedTuple):
    """The fields of a frame; its messages are still bytes."""

    version: int
    cluster: str  # its random id: two clusters may have the same name (K2)
    source: int
    target: int
    births: tuple[int, int]  # of source and target; zeros around a PeerHello
    messages: tuple[bytes, ...]


FIELDS = len(Envelope._fields)

NO_BIRTHS = (0, 0)
"""The births in the envelope of a PeerHello: its sender may not know the target's yet."""


def seal(
    cluster: str, source: int, target: int, births: tuple[int, int], messages: Iterable[PeerMessage]
) -> list[bytes]:
    """The frames that carry these messages, in order; nearly always one.

    SupportedLevel and PeerAddress travel alone: an older version would reject the whole frame.
    """
    frames: list[bytes] = []
    gathered: list[bytes] = []
    size = 0
    for message in messages:
        is_alone = type(message) in (SupportedLevel, PeerAddress)
        if gathered and is_alone:
            frames.append(_pack((VERSION, cluster, source, target, births, gathered)))
            gathered, size = [], 0
        data = encode(message)
        gathered.append(data)
        size += len(data)
        if is_alone or size >= FRAME_BYTES_MAX or len(gathered) == ENTRIES_MAX:
            frames.append(_pack((VERSION, cluster, source, target, births, gathered)))
            gathered, size = [], 0
    if gathered:
        frames.append(_pack((VERSION, cluster, source, target, births, gathered)))
    return frames


def seal_hello(cluster: str, hello: PeerHello) -> bytes:
    """The frame of a PeerHello."""
    messages = [encode_hello(hello)]
    return _pack((VERSION, cluster, hello.source, hello.target, NO_BIRTHS, messages))


def unseal(frame: bytes) -> Envelope:
    """Decode and check the envelope, but not its messages."""
    if len(frame) > ENVELOPE_BYTES_MAX:
        raise CodecError("over ENVELOPE_BYTES_MAX")
    body = frame[CRC_BYTES:]
    if crc32(body) != int.from_bytes(frame[:CRC_BYTES], "big"):
        raise CodecError("another checksum")
    try:
        found = msgpack.unpackb(
            body,
            use_list=False,
            max_array_len=ENTRIES_MAX,
            max_bin_len=FRAME_BYTES_MAX,
            max_str_len=CLUSTER_BYTES_MAX,
            max_map_len=0,
            max_ext_len=0,
        )
    except ValueError as error:
        raise CodecError("not msgpack, or not within bounds") from error
    if type(found) is not tuple or len(found) != FIELDS:
        raise CodecError("not an envelope")
    version, cluster, source, target, births, messages = found
    if version != VERSION or type(cluster) is not str or type(messages) is not tuple:
        raise CodecError("an envelope of another version, or of another shape")
    if type(source) is not int or type(target) is not int:
        raise CodecError("an envelope without a sender or a receiver")
    if type(births) is not tuple or [type(birth) for birth in births] != [int, int]:
        raise CodecError("an envelope without the births of both")
    for message in messages:
        if type(message) is not bytes:
            raise CodecError("a message is not bin")
    envelope: Envelope = tuple.__new__(Envelope, found)
    return envelope


def hello_in(envelope: Envelope) -> PeerHello | None:
    """Decode and check its PeerHello; None if it carries Raft messages."""
    if len(envelope.messages) != 1 or not is_hello(envelope.messages[0]):
        return None
    hello = decode_hello(envelope.messages[0])
    if (hello.source, hello.target) != (envelope.source, envelope.target):
        raise CodecError("a hello under another name than its envelope")
    return hello


def opened(envelope: Envelope) -> list[PeerMessage]:
    """Decode and check its messages; each must have the envelope's source and target."""
    messages: list[PeerMessage] = []
    for data in envelope.messages:
        message = decode(data)
        if message.source != envelope.source or message.target != envelope.target:
            raise CodecError("a message under another name than its envelope")
        messages.append(message)
    return messages


def _pack(envelope: tuple[int, str, int, int, tuple[int, int], list[bytes]]) -> bytes:
    body: bytes = msgpack.packb(envelope)
    return crc32(body).to_bytes(CRC_BYTES, "big") + body
