"""Which connections between clients and nodes are encrypted, with which key, and why they fail.

All nodes have the same CURVE key pair at their ports for clients; docs/decisions/0035-encryption.md
says why. With the public key, a client can tell a node from an impostor. The client identifies
itself by its login.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import zmq
from zmq.utils.monitor import parse_monitor_message

from ...config import Config, ConfigError, NodeAddress, is_loopback, parse_public_key
from ...kv.client.outcomes import Failed, Settled
from ...messages.errors import ErrorCode
from .keys import ClusterKey, CurveKeys, client_port_keys, read_key
from .sockets import Context, tcp_dealer

AUTO, ALWAYS, NEVER = "auto", "always", "never"
"""The choices for client_encryption. AUTO: all connections but those within one machine."""

NONE = "none"
"""Written where a public key is expected: the cluster encrypts nothing."""

MISMATCH, HUNG_UP = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
"""MISMATCH: only one side encrypts. HUNG_UP: the server closed the connection. A mismatch may also
appear as HUNG_UP, if the server notices it first."""

RECEIVED_BYTES_MAX = 4_096

ATTEMPT_S = 0.5
"""How long one handshake may take; then another server is tried."""


class NoPublicKey(ConfigError):  # noqa: N818 - named as StorageUnusable is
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
                " `kvorum key show` prints it where the data is"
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
    encryption = Encryption(config.security.client_encryption, keys.public)
    return keys if encryption.covers(node.client) else None


def encryption_of(config: Config) -> Encryption:
    """The configured encryption; the key comes from the data directory, or the configuration."""
    try:
        public_key = client_port_keys(read_key(config.data_directory)).public
    except ConfigError:
        public_key = bytes.fromhex(config.security.public_key or "")
    return Encryption(config.security.client_encryption, public_key)


def encryption_by(public_key: str) -> Encryption:
    """The encryption of a client that has only the public key, or NONE; for all addresses."""
    if public_key == NONE:
        return Encryption(NEVER)
    return Encryption(ALWAYS, bytes.fromhex(parse_public_key(public_key)))


class Handshake:
    """One attempt to connect, made only to learn how it fails: libzmq tells that to a monitor."""

    def __init__(self, context: Context, endpoint: str, encryption: Encryption) -> None:
        self._is_encrypted = encryption.covers(endpoint)
        keys = encryption.keys_for(endpoint)
        self._socket = tcp_dealer(
            context, endpoint, RECEIVED_BYTES_MAX, keys, monitored=MISMATCH | HUNG_UP
        )
        self._monitor = self._socket.get_monitor_socket()

    def fault(self) -> ErrorCode | None:
        """Why the handshake failed; None if it has not failed so far."""
        if not self._monitor.poll(0):
            return None
        event = parse_monitor_message(self._monitor.recv_multipart())["event"]
        if event == HUNG_UP:
            return ErrorCode.HUNG_UP
        return ErrorCode.NOT_ENCRYPTED if self._is_encrypted else ErrorCode.ENCRYPTED

    def close(self) -> None:
        """End the attempt."""
        self._socket.disable_monitor()
        self._monitor.close()
        self._socket.close()


class FirstContact:
    """Finds out whether keys are the reason that servers cannot be reached."""

    def __init__(self, context: Context, encryption: Encryption) -> None:
        self.faults: dict[str, ErrorCode] = {}  # by server, as its latest handshake has ended
        self._context = context
        self._encryption = encryption
        self._handshake: Handshake | None = None
        self._endpoint = ""
        self._ends_at = 0.0
        self._attempts = 0

    def look(self, endpoints: Sequence[str], now: float) -> None:
        """Try the next of these servers, unless one is being tried."""
        if self._handshake:
            fault = self._handshake.fault()
            if not fault and now < self._ends_at:
                return
            self.close()
            if not fault:
                self.faults.pop(self._endpoint, None)
            elif fault is not ErrorCode.HUNG_UP or self._endpoint not in self.faults:
                self.faults[self._endpoint] = fault
        self._endpoint = endpoints[self._attempts % len(endpoints)]
        self._attempts += 1
        self._ends_at = now + ATTEMPT_S
        self._handshake = Handshake(self._context, self._endpoint, self._encryption)

    def explain(self, settled: list[Settled]) -> list[Settled]:
        """Return these calls, with the reason added to each one that reached no server."""
        silent = Failed(ErrorCode.UNAVAILABLE)
        explained = Failed(next(iter(self.faults.values()), ErrorCode.UNAVAILABLE))
        return [(token, explained if how == silent else how) for token, how in settled]

    def close(self) -> None:
        """Try no more."""
        if self._handshake:
            self._handshake.close()
            self._handshake = None
