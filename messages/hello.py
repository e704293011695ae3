"""What nodes tell each other before they take part: their birth numbers, and if a cluster exists.

With it raftstore/bootstrap.py decides which nodes may vote. A PeerHello travels alone in an
envelope; docs/wire.md has its bytes.
"""

from enum import StrEnum
from typing import NamedTuple

import msgpack

from .codec import GROUP_MAX, INTEGER_MAX, MEMBERS_MAX, CodecError

TAG = 15
"""In front of its fields; messages/codec.py has the tags of all other messages between nodes."""

NODE_IDS = 2**16
NODE_ID_MAX = NODE_IDS - 1
BIRTH_MAX = 2**47 - 1
"""So an id and a birth number together make one number below 2^63, as every id on the wire is."""


class LifeStage(StrEnum):
    """How far a node's directory has come, on wire and disk; it never goes back."""

    WAITING = "waiting"  # it is empty, and nobody has told yet whether the cluster exists
    FOUNDER = "founder"  # it was there when the cluster began: its node votes
    NEW = "new"  # the cluster began without it: it joins under another id


Births = tuple[tuple[int, int], ...]
"""The nodes that a cluster began with, in order of their ids, each with its birth number."""


class Life(NamedTuple):
    """The identity of a node's directory. A node that gets an empty directory begins a new life."""

    birth: int  # a hash of the random key that was made with the directory
    stage: LifeStage
    births: Births  # of its cluster; nothing while it waits


def server_of(node: int, life: Life) -> int:
    """The id that a node has in Raft: its own, if it was there when the cluster began.

    A node that joins gets a new id: it has forgotten the votes and acknowledgements of its old one.
    """
    return node if life.stage is not LifeStage.NEW else node + life.birth * NODE_IDS


def node_of(server: int) -> int:
    """The node that has, or had, this id in Raft."""
    return server % NODE_IDS


def birth_of(server: int, births: Births) -> int | None:
    """The birth number of a server's directory; None if nobody knows it."""
    return server // NODE_IDS or dict(births).get(server)


class PeerHello(NamedTuple):
    """A question to another node, or the answer: it carries the question's number."""

    nodes: int  # a digest of the nodes in the sender's configuration
    source: int
    target: int
    number: int
    is_answer: bool
    birth: int
    stage: LifeStage
    births: Births  # of its cluster; while it waits, those of its last round


def encode_hello(hello: PeerHello) -> bytes:
    """As a message in an envelope."""
    data: bytes = msgpack.packb((TAG, *hello))
    return data


def is_hello(data: bytes) -> bool:
    """Whether a message opens as a PeerHello does: an array of fewer than 16, and the tag."""
    return data[1:2] == bytes([TAG])


def decode_hello(data: bytes) -> PeerHello:
    """The PeerHello in these bytes, checked; CodecError for any other bytes."""
    try:
        array = msgpack.unpackb(
            data, use_list=False, max_array_len=MEMBERS_MAX, max_map_len=0, max_ext_len=0
        )
    except ValueError as error:
        raise CodecError("not msgpack, or not within bounds") from error
    if type(array) is not tuple or len(array) != 1 + len(PeerHello._fields) or array[0] != TAG:
        raise CodecError("not a hello")
    _, nodes, source, target, number, is_answer, birth, stage, births = array
    for value, low, high in (
        (nodes, 0, GROUP_MAX),
        (source, 1, INTEGER_MAX),
        (target, 1, INTEGER_MAX),
        (number, 0, INTEGER_MAX),
        (birth, 1, BIRTH_MAX),
    ):
        if type(value) is not int or not low <= value <= high:
            raise CodecError("a hello's number is of another type, or out of range")
    if type(is_answer) is not bool or stage not in list(LifeStage):
        raise CodecError("a hello that is neither question nor answer, or of no known stage")
    place = (nodes, source, target, number)
    return PeerHello(*place, is_answer, birth, LifeStage(stage), read_births(births))


def read_births(value: object) -> Births:
    """Births from wire or disk, checked: ids ascend, and each has a birth number."""
    if not isinstance(value, tuple | list):
        raise CodecError("births are not an array")
    births, last = [], 0
    for raw in value:
        if not isinstance(raw, tuple | list) or [type(item) for item in raw] != [int, int]:
            raise CodecError("a birth is not [node, number]")
        node, birth = raw
        if not last < node <= INTEGER_MAX or not 1 <= birth <= BIRTH_MAX:
            raise CodecError("births do not ascend by node, or a number is out of range")
        births.append((node, birth))
        last = node
    return tuple(births)
