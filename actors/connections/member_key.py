"""member.key: the private key with which a node proves its identity to the other nodes.

A hash of the public key is the node's incarnation, the number that identifies its data directory.
Each member's expected incarnation can be derived from the Raft configuration, so a node verifies a
peer by hashing the peer's key, and needs no table of keys (decision 0019).
"""

import hashlib
import os
from functools import lru_cache
from pathlib import Path

import zmq
from zmq.utils import z85

from ...messages.hello import INCARNATION_MAX
from ...net.keys import ClusterKey, CurveKeys, peer_port_keys
from ...platforms.files import sync
from ...storage.directory import MEMBER_KEY
from ...storage.errors import REBUILD_HINT, Inaccessible, StorageUnusable

SCRYPT_COST = 2**11
"""The scrypt cost parameter for deriving an incarnation from a key. One hash takes 5 ms.

An incarnation has only 47 bits, so with a fast hash an attacker could find a matching key within
days.
"""


def create_member_key(directory: Path) -> int:
    """Create a node's private key file, with mode 600, and return the node's incarnation.

    The incarnation is a hash of the public key. It changes whenever the node's data is wiped, so
    peers can tell that the node has lost its log.
    """
    public, secret = zmq.curve_keypair()
    descriptor = os.open(directory / MEMBER_KEY, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secret)
        file.flush()
        sync(descriptor)
    return derive_incarnation(z85.decode(public))


def read_member_keys(directory: Path, incarnation: int, cluster_key: ClusterKey) -> CurveKeys:
    """Load the CURVE keys with which this node authenticates to its peers.

    Raises:
        StorageUnusable: The key file is unreadable or damaged, or its public key does not hash to
            `incarnation`, the identity recorded in the node's data.
    """
    port = peer_port_keys(cluster_key)
    file = directory / MEMBER_KEY
    try:
        secret = file.read_bytes()
        public = zmq.curve_public(secret)
    except FileNotFoundError, ValueError, zmq.ZMQError:
        raise StorageUnusable(f"{file} is missing or damaged: {REBUILD_HINT}") from None
    except OSError as error:
        raise Inaccessible(file, error) from None
    if derive_incarnation(z85.decode(public)) != incarnation:
        raise StorageUnusable(f"{file} is damaged, or belongs to another node: {REBUILD_HINT}")
    return CurveKeys(port.public, public, secret)


@lru_cache(maxsize=256)
def derive_incarnation(public: bytes) -> int:
    """Derive a node's incarnation number by hashing its 32-byte public key.

    The incarnation identifies one data directory. A node whose data is wiped generates a new key,
    and therefore gets a new incarnation.
    """
    digest = hashlib.scrypt(public, salt=b"incarnation", n=SCRYPT_COST, r=8, p=1, dklen=8)
    return int.from_bytes(digest) % INCARNATION_MAX + 1
