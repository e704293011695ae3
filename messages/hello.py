"""The bootstrap handshake, by which nodes learn whether their cluster already exists.

raftstore/bootstrap.py uses it to decide which nodes may vote. A `PeerHello` is always the only
message in its envelope; docs/internals/wire.md has the encoding.
"""

from enum import StrEnum
from types import GenericAlias
from typing import Annotated, NamedTuple, get_type_hints

from msgspec import DecodeError, Meta, msgpack

from .client import Natural
from .codec import GROUP_MAX, MEMBERS_MAX, CodecError, ServerId
from .packing import pack

TAG = 15
"""The tag of a `PeerHello`. The tags of all other peer messages are in messages/codec.py."""

_TAG_BYTE = bytes([TAG])

NODE_IDS = 2**16
NODE_ID_MAX = NODE_IDS - 1
INCARNATION_MAX = 2**47 - 1
"""The largest incarnation (ID of a data directory).

It is small enough to combine with a node ID into a Raft server ID below 2^63.
"""


class MemberStage(StrEnum):
    """Whether a node is an initial member of the cluster or joined the cluster later.

    A new node is WAITING until the startup handshake decides. The stage never changes after that.
    """

    WAITING = "waiting"  # empty, and it is not yet known whether the cluster exists
    INITIAL = "initial"  # took part in the bootstrap, so the node is a voter from the start
    NEW = "new"  # the cluster already existed, so the node joins under a new server ID


DAMAGED_ROLE = "damaged"
"""The role that a node reports in its status while it repairs its log or state."""

Incarnation = Annotated[int, Meta(ge=1, le=INCARNATION_MAX)]

InitialMembers = Annotated[tuple[tuple[ServerId, Incarnation], ...], Meta(max_length=MEMBERS_MAX)]
"""The (node ID, incarnation) pairs that bootstrapped a cluster, sorted by node ID."""


class MemberState(NamedTuple):
    """Records whether a node bootstrapped the cluster or joined it later.

    The record is stored in the node's data directory, so wiping the directory resets it.
    """

    incarnation: int  # a hash of the member key that was created with the directory
    stage: MemberStage
    initial_members: InitialMembers  # empty while WAITING
    initial_admin: str = ""  # the `security.initial_admin` that the cluster was bootstrapped with
    starts_closed: bool = False  # whether the cluster was bootstrapped for a restore


def server_of(node: int, member_state: MemberState) -> int:
    """Return the server ID that a node uses in Raft.

    An initial member uses its node ID. A node that joins later combines its node ID with the random
    ID of its data directory (the incarnation). A wiped node thus gets a new server ID, which Raft
    needs because the node has lost its votes and its log.
    """
    return (
        node
        if member_state.stage is not MemberStage.NEW
        else node + member_state.incarnation * NODE_IDS
    )


def node_of(server: int) -> int:
    """Return the node ID that is contained in a Raft server ID."""
    return server % NODE_IDS


def incarnation_of(server: int, initial_members: InitialMembers) -> int | None:
    """Return a server's incarnation (the ID of its data directory), or None if unknown."""
    return server // NODE_IDS or dict(initial_members).get(server)


class PeerHello(NamedTuple):
    """A message that nodes exchange at startup to agree on the cluster's initial members."""

    nodes: Annotated[int, Meta(ge=0, le=GROUP_MAX)]  # a digest of the sender's configured nodes
    source: ServerId
    target: ServerId
    number: Natural  # identifies the round; a response echoes it
    is_response: bool
    incarnation: Incarnation
    stage: MemberStage
    initial_members: InitialMembers  # while WAITING, the members seen in the last round
    initial_admin: Annotated[str, Meta(pattern=r"\A([0-9a-f]{64})?\Z")] = ""  # as in `MemberState`
    starts_closed: bool = False  # likewise; while WAITING, what the sender is permitted to create


_FIELDS = get_type_hints(PeerHello, include_extras=True).values()
_DECODER = msgpack.Decoder(GenericAlias(tuple, (int, *_FIELDS)))


def encode_hello(hello: PeerHello) -> bytes:
    """Encode a bootstrap handshake message for sending to another node."""
    return pack((TAG, *hello))


def is_hello(data: bytes) -> bool:
    """Return whether an encoded message has the tag of a `PeerHello`."""
    return data[1:2] == _TAG_BYTE


def decode_hello(data: bytes) -> PeerHello:
    """Decode and validate a `PeerHello`, or raise `CodecError`."""
    try:
        tag, *fields = _DECODER.decode(data)
    except (DecodeError, UnicodeDecodeError) as error:
        raise CodecError(f"malformed hello (bootstrap handshake): {error}") from error
    if tag != TAG:
        raise CodecError("the message is not a hello (bootstrap handshake)")
    hello = PeerHello(*fields)
    nodes = [node for node, _ in hello.initial_members]
    if nodes != sorted(set(nodes)):
        raise CodecError("the initial members are not sorted by node ID")
    return hello
