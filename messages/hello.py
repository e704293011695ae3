"""The bootstrap handshake, by which nodes learn whether their cluster already exists.

raftstore/bootstrap.py uses it to decide which nodes may vote. A `PeerHello` is always the only
message in its envelope; docs/internals/wire.md has the encoding.
"""

import re
from enum import StrEnum
from typing import NamedTuple

import msgpack

from .codec import GROUP_MAX, INTEGER_MAX, MEMBERS_MAX, CodecError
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

InitialMembers = tuple[tuple[int, int], ...]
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

    nodes: int  # a digest of the node list in the sender's configuration
    source: int
    target: int
    number: int  # identifies the round; a response echoes it
    is_response: bool
    incarnation: int
    stage: MemberStage
    initial_members: InitialMembers  # while WAITING, the members seen in the last round
    initial_admin: str = ""  # as in `MemberState`
    starts_closed: bool = False  # likewise; while WAITING, what the sender is permitted to create


def encode_hello(hello: PeerHello) -> bytes:
    """Encode a bootstrap handshake message for sending to another node."""
    return pack((TAG, *hello))


def is_hello(data: bytes) -> bool:
    """Return whether an encoded message has the tag of a `PeerHello`."""
    return data[1:2] == _TAG_BYTE


def decode_hello(data: bytes) -> PeerHello:
    """Decode and validate a `PeerHello`, or raise `CodecError`."""
    try:
        array = msgpack.unpackb(
            data, use_list=False, max_array_len=MEMBERS_MAX, max_map_len=0, max_ext_len=0
        )
    except ValueError as error:
        raise CodecError("the handshake message is invalid msgpack, or too large") from error
    if type(array) is not tuple or len(array) != 1 + len(PeerHello._fields) or array[0] != TAG:
        raise CodecError("the message is not a hello (bootstrap handshake)")
    _, nodes, source, target, number, is_response, incarnation, stage, members, admin, closed = (
        array
    )
    for value, low, high in (
        (nodes, 0, GROUP_MAX),
        (source, 1, INTEGER_MAX),
        (target, 1, INTEGER_MAX),
        (number, 0, INTEGER_MAX),
        (incarnation, 1, INCARNATION_MAX),
    ):
        if type(value) is not int or not low <= value <= high:
            raise CodecError("a field of the handshake message is not an integer in its range")
    if type(is_response) is not bool or stage not in list(MemberStage):
        raise CodecError("handshake message has an invalid `is_response` or `stage` field")
    if type(admin) is not str or not re.fullmatch("([0-9a-f]{64})?", admin):
        raise CodecError("handshake message has an invalid `initial_admin` field")
    if type(closed) is not bool:
        raise CodecError("handshake message has an invalid `starts_closed` field")
    header = (nodes, source, target, number)
    return PeerHello(
        *header,
        is_response,
        incarnation,
        MemberStage(stage),
        parse_initial_members(members),
        admin,
        closed,
    )


def parse_initial_members(value: object) -> InitialMembers:
    """Validate a decoded list of initial members, or raise `CodecError`."""
    if not isinstance(value, tuple | list):
        raise CodecError("initial members are not an array")
    initial_members, previous = [], 0
    for raw in value:
        if not isinstance(raw, tuple | list) or [type(item) for item in raw] != [int, int]:
            raise CodecError("an initial member is not a [node ID, data directory ID] pair")
        node, incarnation = raw
        if not previous < node <= INTEGER_MAX or not 1 <= incarnation <= INCARNATION_MAX:
            raise CodecError("initial members are not sorted by node ID, or have an invalid ID")
        initial_members.append((node, incarnation))
        previous = node
    return tuple(initial_members)
