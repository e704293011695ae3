"""The format of a frame between two nodes: cluster ID, source, target, and messages.

Every frame on a connection carries these IDs, so that no node talks to another cluster after a disk
swap or an address reuse. The cluster ID alone is not enough, because nodes with empty data
directories can bootstrap a second cluster from the same cluster.key file. Frames with Raft messages
therefore also carry the incarnations (data directory IDs) of both nodes.

Every frame also has a checksum, because TCP's is weak. A single flipped bit in a Raft term would
otherwise spread to the other nodes and be stored permanently.
"""

from collections.abc import Iterable
from typing import Annotated, NamedTuple
from zlib import crc32

from msgspec import DecodeError, Meta, msgpack

from .codec import ENTRIES_MAX, FRAME_BYTES_MAX, CodecError, decode, encode
from .hello import PeerHello, decode_hello, encode_hello, is_hello, node_of
from .peer import SYSTEM_REGION, PeerMessage

VERSION = 4
"""The version of the peer protocol. Frames of any other version are refused."""

ENVELOPE_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""The size limit for a frame between nodes. A sender starts a new frame at half this size."""

CLUSTER_BYTES_MAX = 256

CRC_BYTES = 4
"""A frame starts with the big-endian CRC-32 of the rest."""


class Envelope(NamedTuple):
    """A frame from another node, with its header decoded and its messages still encoded."""

    version: int
    cluster: Annotated[str, Meta(max_length=CLUSTER_BYTES_MAX)]  # its ID; names need not be unique
    source: int
    target: int
    incarnations: tuple[int, int]  # of source and target; zeros for a PeerHello
    messages: Annotated[tuple[bytes, ...], Meta(max_length=ENTRIES_MAX)]


_ENVELOPE = msgpack.Decoder(Envelope)

NO_INCARNATIONS = (0, 0)
"""A placeholder for the source's and the target's incarnations (data directory IDs).

It is sent with a `PeerHello`, whose sender may not know the target's incarnation yet.
"""


def pack_messages(
    cluster: str,
    source: int,
    target: int,
    incarnations: tuple[int, int],
    messages: Iterable[PeerMessage],
) -> list[bytes]:
    """Encode messages, in order, into frames from node `source` to node `target`.

    `incarnations` holds the IDs of those two nodes' data directories. The messages nearly always
    fit into one frame.
    """
    frames: list[bytes] = []
    batch: list[bytes] = []
    size = 0
    for message in messages:
        data = encode(message)
        batch.append(data)
        size += len(data)
        if size >= FRAME_BYTES_MAX or len(batch) == ENTRIES_MAX:
            frames.append(_pack((VERSION, cluster, source, target, incarnations, batch)))
            batch, size = [], 0
    if batch:
        frames.append(_pack((VERSION, cluster, source, target, incarnations, batch)))
    return frames


def pack_hello(cluster: str, hello: PeerHello) -> bytes:
    """Encode a `PeerHello` into a frame."""
    messages = [encode_hello(hello)]
    return _pack((VERSION, cluster, hello.source, hello.target, NO_INCARNATIONS, messages))


def unpack_envelope(frame: bytes) -> Envelope:
    """Decode and validate a frame, but not its messages. Raise `CodecError` if invalid."""
    if len(frame) > ENVELOPE_BYTES_MAX:
        raise CodecError("frame too large")
    body = frame[CRC_BYTES:]
    if crc32(body) != int.from_bytes(frame[:CRC_BYTES], "big"):
        raise CodecError("checksum mismatch")
    try:
        envelope = _ENVELOPE.decode(body)
    except (DecodeError, UnicodeDecodeError) as error:
        raise CodecError("the frame is not a peer message envelope") from error
    if envelope.version != VERSION:
        raise CodecError("unsupported envelope version")
    return envelope


def unpack_hello(envelope: Envelope) -> PeerHello | None:
    """Decode the envelope's `PeerHello`, or return None if it carries other messages."""
    if len(envelope.messages) != 1 or not is_hello(envelope.messages[0]):
        return None
    hello = decode_hello(envelope.messages[0])
    if (hello.source, hello.target) != (envelope.source, envelope.target):
        raise CodecError("the message's sender or recipient ID differs from the envelope's")
    return hello


def unpack_messages(envelope: Envelope) -> list[PeerMessage]:
    """Decode the envelope's messages.

    Raises:
        CodecError: A message is invalid, or its source or target differs from the envelope's.
    """
    messages: list[PeerMessage] = []
    for data in envelope.messages:
        message = decode(data)
        if message.group == SYSTEM_REGION:
            is_matching = message.source == envelope.source and message.target == envelope.target
        else:  # the replicas of other regions have IDs of their own
            nodes = node_of(envelope.source), node_of(envelope.target)
            is_matching = (node_of(message.source), node_of(message.target)) == nodes
        if not is_matching:
            raise CodecError("the message's sender or recipient ID differs from the envelope's")
        messages.append(message)
    return messages


def _pack(envelope: tuple[int, str, int, int, tuple[int, int], list[bytes]]) -> bytes:
    body = msgpack.encode(envelope)
    return crc32(body).to_bytes(CRC_BYTES, "big") + body
