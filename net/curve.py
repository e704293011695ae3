"""Decides which client connections are encrypted and with which key, and diagnoses failures.

All nodes share one CURVE key pair on their client ports (decision 0019). Its public key lets a
client tell a node from an impostor. Clients authenticate separately, by logging in.
"""

import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import zmq

from ..config import Config, ConfigError, NodeAddress, is_loopback, parse_public_key, split_endpoint
from ..messages.errors import ErrorCode
from .keys import ClusterKey, CurveKeys, KeySource, client_port_keys, follow_key, format_public_keys
from .local import local_sockets
from .resolver import is_unknown, resolve
from .sockets import Context, tcp_dealer

AUTO, ALWAYS, NEVER = "auto", "always", "never"
"""The values of `client_encryption`. AUTO encrypts everything except loopback connections."""

NONE = "none"
"""The `public_key` setting that tells a client that the cluster does not use encryption."""

MISMATCH, HUNG_UP = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
"""The ZeroMQ monitor events for a failed handshake.

MISMATCH means that only one side uses encryption. HUNG_UP means that the server closed the
connection, which also happens if the server is the first to notice a mismatch.
"""

RECEIVED_BYTES_MAX = 4_096

ATTEMPT_S = 0.5
"""How long a diagnostic connection may take before the next server is tried."""


class NoPublicKey(ConfigError):  # noqa: N818 - it names a condition
    """A connection must be encrypted, but the cluster's public key is not known."""


class Encryption(NamedTuple):
    """A client's settings for which connections to encrypt, and which servers to trust.

    `local` maps a node's address to the Unix socket that replaces it, and needs no encryption.
    """

    mode: str = AUTO
    trusted: tuple[bytes, ...] | KeySource = ()
    local: dict[str, Path] | None = None

    def socket_of(self, endpoint: str) -> Path | None:
        return self.local.get(endpoint) if self.local else None

    @property
    def public_keys(self) -> tuple[bytes, ...]:
        """The cluster's public keys: none if they are unknown, and two during a rotation."""
        trusted = self.trusted
        return trusted.current().public_keys if isinstance(trusted, KeySource) else trusted

    @property
    def follows_rotation(self) -> bool:
        """Whether a client with these settings can change to another key."""
        return isinstance(self.trusted, KeySource) or len(self.trusted) > 1

    def covers(self, endpoint: str) -> bool:
        """Return whether connections to `endpoint` (host:port) are encrypted."""
        if self.socket_of(endpoint):
            return False
        is_local = is_loopback(split_endpoint(endpoint)[0])
        return self.mode == ALWAYS or (self.mode == AUTO and not is_local)

    def check(self, endpoint: str) -> None:
        """Raise `NoPublicKey` if connecting to `endpoint` needs a public key that is not known."""
        if self.covers(endpoint) and not self.trusted:
            raise NoPublicKey(
                f"connecting to {endpoint} requires the cluster's public key:"
                " `kvorum key show` prints it on any node's host"
            )

    def key_for_clients(self, endpoints: Iterable[str]) -> str | None:
        """Return the `public_key` setting that a client needs to connect to these endpoints.

        The result is the cluster's public keys in hex, or the string "none" if the cluster has
        encryption disabled. It is None if encryption is enabled but none of these endpoints uses
        it.
        """
        if self.mode == NEVER:
            return NONE
        is_needed = any(map(self._replace(local=None).covers, endpoints))
        return format_public_keys(self.public_keys) if is_needed else None

    def server_keys(self, endpoint: str) -> tuple[bytes, ...]:
        """Return the public keys that `endpoint` may have. An empty key stands for plaintext.

        Raises:
            NoPublicKey: The connection must be encrypted, but the public key is not known.
        """
        self.check(endpoint)
        return self.public_keys if self.covers(endpoint) else (b"",)


WITHOUT_KEY = Encryption()
"""The settings of a client without a public key. It can connect only over loopback."""


def connection_keys(server_key: bytes) -> CurveKeys | None:
    """Generate a client's CURVE keys for one of `Encryption.server_keys`."""
    return CurveKeys(server_key, *zmq.curve_keypair()) if server_key else None


def port_keys(config: Config, node: NodeAddress, key: ClusterKey) -> CurveKeys | None:
    """Return the encryption keys for a node's client port, or None if it is not encrypted."""
    is_encrypted = Encryption(config.client_encryption).covers(node.client)
    return client_port_keys(key) if is_encrypted else None


def configured_encryption(config: Config) -> Encryption:
    """Return the encryption settings for connecting to a cluster's client ports.

    The public key is derived from cluster.key if that file is readable. Otherwise it is taken from
    `security.public_key` in the config.
    """
    try:
        key = follow_key(config.data_directory)
    except ConfigError:
        return Encryption(config.client_encryption, _decode(config.security.public_key or ""))
    return Encryption(config.client_encryption, key, local_sockets(config) or None)


def encryption_with_key(public_key: str) -> Encryption:
    """Return client settings that encrypt every connection, given the cluster's public key.

    Two keys may be separated by a comma. The special value "none" disables encryption.
    """
    if public_key == NONE:
        return Encryption(NEVER)
    return Encryption(ALWAYS, _decode(parse_public_key(public_key)))


def _decode(public_keys: str) -> tuple[bytes, ...]:
    return tuple(bytes.fromhex(part) for part in public_keys.split(",") if part)


class ConnectionAttempt:
    """A test connection that finds out why a server is unreachable.

    libzmq reports the cause of the failure to a monitor socket.
    """

    def __init__(self, context: Context, endpoint: str, server_key: bytes) -> None:
        self._is_encrypted = bool(server_key)
        self._fault: ErrorCode | None = None
        keys = connection_keys(server_key)
        events = MISMATCH | HUNG_UP | zmq.EVENT_CLOSED | zmq.EVENT_CONNECT_RETRIED
        address = resolve(endpoint)
        self._endpoint = endpoint
        self._socket = tcp_dealer(context, address, RECEIVED_BYTES_MAX, keys, monitored=events)
        self._monitor = self._socket.get_monitor_socket()

    def fault(self) -> ErrorCode | None:
        """Return why this connection attempt failed, or None if it has not failed so far."""
        self._fault = self._fault or self._read_fault()
        return self._fault

    def _read_fault(self) -> ErrorCode | None:
        if not self._monitor.poll(0):
            return ErrorCode.UNKNOWN_HOST if is_unknown(self._endpoint) else None
        # The message starts with a 16-bit event number. pyzmq's parser would import asyncio.
        event = int.from_bytes(self._monitor.recv_multipart()[0][:2], sys.byteorder)
        # A retry without a preceding CLOSED event means that the address is invalid.
        if event == zmq.EVENT_CONNECT_RETRIED:
            return ErrorCode.UNKNOWN_HOST
        if event == zmq.EVENT_CLOSED:
            return ErrorCode.CONNECTION_REFUSED
        if event == HUNG_UP:
            return ErrorCode.HUNG_UP
        return ErrorCode.NOT_ENCRYPTED if self._is_encrypted else ErrorCode.ENCRYPTED

    def close(self) -> None:
        self._socket.disable_monitor()
        self._monitor.close()
        self._socket.close()


class ConnectionProbe:
    """Finds out why servers are unreachable, by connecting to one at a time without blocking.

    Attributes:
        faults: A dict from endpoint to the reason that its latest connection attempt failed.
    """

    def __init__(self, context: Context, encryption: Encryption) -> None:
        self.faults: dict[str, ErrorCode] = {}
        self._context = context
        self._encryption = encryption
        self._pending: list[ConnectionAttempt] = []  # one for each key
        self._endpoint = ""
        self._deadline = 0.0
        self._attempts = 0

    @property
    def rejecting(self) -> list[str]:
        """The endpoints of the servers that accepted the connection but failed the handshake."""
        return [endpoint for endpoint, fault in self.faults.items() if fault in _HANDSHAKE_FAULTS]

    def poll(self, endpoints: Sequence[str], now: float) -> None:
        """Find out why servers are unreachable, by making test connections. Call this repeatedly.

        It tests one of `endpoints` at a time, never blocks, and records the results in `faults`.
        """
        if self._pending:
            faults = [attempt.fault() for attempt in self._pending]
            fault = faults[0] if all(faults) else None
            if not fault and now < self._deadline:
                return
            self.close()
            previous = self.faults.get(self._endpoint)
            timed_out = fault is ErrorCode.CONNECTION_REFUSED and now >= self._deadline
            if not fault or (timed_out and not is_loopback(split_endpoint(self._endpoint)[0])):
                self.faults.pop(self._endpoint, None)
            elif fault is not ErrorCode.HUNG_UP or previous not in _HANDSHAKE_FAULTS:
                self.faults[self._endpoint] = fault
        self._endpoint = endpoints[self._attempts % len(endpoints)]
        self._attempts += 1
        self._deadline = now + ATTEMPT_S
        try:
            for server_key in self._encryption.server_keys(self._endpoint):
                self._pending.append(ConnectionAttempt(self._context, self._endpoint, server_key))
        except zmq.ZMQError:  # out of descriptors, or an invalid address; a later call tries again
            self.close()

    def close(self) -> None:
        while self._pending:
            self._pending.pop().close()


_HANDSHAKE_FAULTS = {ErrorCode.HUNG_UP, ErrorCode.ENCRYPTED, ErrorCode.NOT_ENCRYPTED}
