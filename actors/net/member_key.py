"""member.key: the key by which a node proves its identity to the other nodes (K7).

The birth number of a node's directory is a hash of this key, and Raft's membership tells the birth
number of each member. So the nodes need no table of keys (decision 0036).
"""

import hashlib
import os
from functools import lru_cache
from pathlib import Path

import zmq
from zmq.utils import z85

from ...messages.hello import INCARNATION_MAX
from ...storage.directory import MEMBER_KEY
from ...storage.errors import REBUILD_HINT, StorageUnusable
from .keys import ClusterKey, CurveKeys, peer_port_keys

SCRYPT_COST = 2**11
"""A hash takes 5 ms. A birth number has only 47 bits: with a quick hash, an attacker could find
another key for it in days."""


def create_member_key(directory: Path) -> int:
    """Give a new directory its key, readable for its owner only; returns its birth number."""
    public, secret = zmq.curve_keypair()
    descriptor = os.open(directory / MEMBER_KEY, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secret)
        file.flush()
        os.fsync(descriptor)
    return incarnation_of_key(z85.decode(public))


def read_member_keys(directory: Path, incarnation: int, cluster_key: ClusterKey) -> CurveKeys:
    """The keys with which this node connects to the others."""
    port = peer_port_keys(cluster_key)
    if not cluster_key.has_member_keys:
        return port
    file = directory / MEMBER_KEY
    try:
        secret = file.read_bytes()
        public = zmq.curve_public(secret)
    except (OSError, ValueError, zmq.ZMQError):
        raise StorageUnusable(f"{file} is missing or damaged: {REBUILD_HINT}") from None
    if incarnation_of_key(z85.decode(public)) != incarnation:
        raise StorageUnusable(f"{file} is damaged, or belongs to another node: {REBUILD_HINT}")
    return CurveKeys(port.public, public, secret)


@lru_cache(maxsize=256)
def incarnation_of_key(public: bytes) -> int:
    """The birth number of the directory that has this public key, of 32 bytes."""
    digest = hashlib.scrypt(public, salt=b"incarnation", n=SCRYPT_COST, r=8, p=1, dklen=8)
    return int.from_bytes(digest) % INCARNATION_MAX + 1
