"""What the state machine keeps beside the keys, as it lies on disk and travels in a snapshot."""

import re
from typing import Any, NamedTuple
from zlib import crc32

import msgpack

from .client import VALUE_BYTES_LIMIT
from .codec import INTEGER_MAX

ENDPOINT = re.compile(r"[A-Za-z0-9][A-Za-z0-9.-]*:[0-9]{1,5}")
"""A host and its port; a socket refuses to connect to anything else."""

SPACES_MAX = 64
"""Each takes two databases of every node, which LMDB looks at with each transaction."""


class Space(NamedTuple):
    """A set of keys of its own, with a name."""

    name: bytes
    place: int  # which databases of a node hold its keys: below SPACES_MAX
    create_revision: int  # the revision that created it
    history: int  # so many revisions of its past can be read, if the store keeps them
    value_bytes_max: int


DEFAULT_SPACE = Space(b"", 0, 0, INTEGER_MAX, VALUE_BYTES_LIMIT)
"""The default space: it holds the keys of requests that name no space."""


class MemberAddress(NamedTuple):
    """A node that came after the cluster was founded, or has moved since."""

    name: str
    client: str  # host:port for clients
    peer: str  # and for other nodes
    votes: bool = True  # True: it votes once it has caught up; False: it stays a learner


Members = dict[int, MemberAddress | None]
"""By node; None: it was removed. The others are where the nodes' configuration has them."""


class Meta(NamedTuple):
    """A state's feature level, revisions and hash, its spaces, its leases and its sessions."""

    level: int
    revision: int
    compacted: int  # the oldest revision that can be read
    state_hash: int
    scrubbed: tuple[bytes, bytes]  # the space and key at which hashing the stored keys goes on
    spaces: tuple[Space, ...]  # all except HOME
    leases: tuple[Any, ...]
    members: Members
    sessions: tuple[Any, ...]


def encode_meta(meta: Meta) -> bytes:
    """Its bytes, the same on every server at the same index."""
    packed: bytes = msgpack.packb(meta)
    return packed


def decode_meta(data: bytes) -> Meta:
    """What encode_meta was given; the store's checksum vouches for the bytes."""
    found = Meta._make(msgpack.unpackb(data, use_list=False, strict_map_key=False))
    members = {node: member and MemberAddress(*member) for node, member in found.members.items()}
    return found._replace(spaces=tuple(map(Space._make, found.spaces)), members=members)


def chained(state_hash: int, added: Any) -> int:  # noqa: ANN401 - any plain values
    """The next hash of a state, from the last one and the added values.

    After the same additions, two different hashes stay different: a property of crc32.
    """
    return crc32(msgpack.packb(added), state_hash)
