"""Which connections between clients and nodes are encrypted, and the key that clients need for it.

All nodes have the same CURVE key pair at their ports for clients; docs/decisions/0035-encryption.md
says why. With the public key, a client can tell a node from an impostor. The client identifies
itself by its login.
"""

from collections.abc import Iterable
from typing import NamedTuple

import zmq

from kvorum.actors.cluster_key import ClusterKey, CurveKeys, client_port_keys, read_key
from kvorum.actors.config import (
    Config,
    ConfigError,
    NodeAddress,
    is_loopback,
    public_key_of,
)

AUTO, ALWAYS, NEVER = "auto", "always", "never"
"""The choices for client_encryption. AUTO: all connections but those within one machine."""

NONE = "none"
"""Written where a public key is expected: the cluster encrypts nothing."""


class NoPublicKey(ConfigError):  # noqa: N818 - named as StorageRefused is
    """A connection must be encrypted, and the cluster's public key is not known."""


class Encryption(NamedTuple):
    """Which connections a client or a node encrypts, and with which public key."""

    mode: str = AUTO
    public_key: bytes = b""  # empty: unknown

    def covers(self, endpoint: str) -> bool:
        """Whether connections to host:port are encrypted."""
        is_local = is_loopback(endpoint.rpartition(":")[0])
        return self.mode == ALWAYS or (self.mode == AUTO and not is_local)

    def check(self, endpoint: str) -> None:
        """Raise NoPublicKey if this client cannot connect there."""
        if self.covers(endpoint) and not self.public_key:
            raise NoPublicKey(
                f"{endpoint} is spoken to with the cluster's public key, and none is given:"
                " `kvorum key --public` prints it where the data is"
            )

    def told_to_users(self, endpoints: Iterable[str]) -> str | None:
        """What a client needs for these endpoints: the public key or NONE; None: nothing."""
        if self.mode == NEVER:
            return NONE
        return self.public_key.hex() if any(map(self.covers, endpoints)) else None

    def keys_for(self, endpoint: str) -> CurveKeys | None:
        """The keys for a new connection; None if it is not encrypted."""
        self.check(endpoint)
        if not self.covers(endpoint):
            return None
        return CurveKeys(self.public_key, *zmq.curve_keypair())


WITHOUT_KEY = Encryption()
"""A client without a public key can connect only within its machine."""


def port_keys(config: Config, node: NodeAddress, key: ClusterKey) -> CurveKeys | None:
    """The keys of a node's port for clients; None if the port is not encrypted."""
    keys = client_port_keys(key)
    encryption = Encryption(config.client_encryption, keys.public)
    return keys if encryption.covers(node.client) else None


def encryption_of(config: Config) -> Encryption:
    """The configured encryption; the key comes from the data directory, or the configuration."""
    try:
        public_key = client_port_keys(read_key(config.data_directory)).public
    except ConfigError:
        public_key = bytes.fromhex(config.public_key or "")
    return Encryption(config.client_encryption, public_key)


def encryption_by(public_key: str) -> Encryption:
    """The encryption of a client that has only the public key, or NONE; for all addresses."""
    if public_key == NONE:
        return Encryption(NEVER)
    return Encryption(ALWAYS, bytes.fromhex(public_key_of(public_key)))
