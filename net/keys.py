"""cluster.key: the cluster's ID, and the secret that authenticates its nodes.

Every host's data directory has a copy (decision 0019). During a rotation, the file holds two
secrets, and running processes follow its changes (decision 0085).
"""

import hashlib
import hmac
import json
import os
import re
import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85

from ..config import ConfigError
from ..messages.access import Credentials, operator_secret
from ..platforms.files import write_private_file

FILE = "cluster.key"

CLUSTER_BYTES = 6
"""The size of the random cluster ID: unique in practice, yet short enough to compare by eye."""

RELOAD_S = 0.2
"""How often a process that uses cluster.key reads it again."""

GENERATION_MAX = 2**31

LOST_KEY_ADVICE = (
    "copy the key from another host or from the deployment directory. If every copy is lost,"
    " `kvorum recover` saves a node's data under a new key, but clients lose their leases"
)

DIFFERENT_KEY_ADVICE = (
    "check the addresses in the config, and the mounted volumes. Replace the key only on a host"
    " whose nodes have no data yet, because data is unusable without its own key"
)

_MALFORMED = (ValueError, TypeError, KeyError, AttributeError, RecursionError, zmq.ZMQError)
_EXPORTED = re.compile(r"([0-9a-f]{12})-([0-9a-f]{64})(?:-([0-9]{1,10})(?:-([0-9a-f]{64}))?)?")


class Stage(IntEnum):
    """The latest step of a rotation. A key that was never rotated counts as RETIRED."""

    RETIRED = 0
    INTRODUCED = 1
    SWITCHED = 2

    @classmethod
    def of(cls, generation: int) -> Stage:
        return cls(generation % len(cls))


class ClusterKey(NamedTuple):
    """The contents of the cluster.key file.

    Attributes:
        cluster: The cluster ID.
        secret: What a node derives the keys of its ports and the operator's login from.
        generation: The number of rotation steps so far.
        other: During a rotation, the secret that other nodes may be using: the new one before the
            switch, and the old one after it.
    """

    cluster: str
    secret: bytes
    generation: int = 0
    other: bytes = b""

    def __repr__(self) -> str:
        return f"ClusterKey({self.cluster})"  # the secret must not appear in logs and tracebacks

    @property
    def stage(self) -> Stage:
        return Stage.of(self.generation)

    @property
    def secrets(self) -> tuple[bytes, ...]:
        return (self.secret, self.other) if self.other else (self.secret,)

    @property
    def public_keys(self) -> tuple[bytes, ...]:
        """The public key of the client ports, for each secret."""
        return tuple(_key_pair(secret, b"ports for clients").public for secret in self.secrets)

    @property
    def fingerprint(self) -> str:
        """Identifies the newest secret without revealing it."""
        newest = self.other if self.stage is Stage.INTRODUCED else self.secret
        return hashlib.sha256(b"fingerprint" + newest).hexdigest()[:12]

    def advanced(self) -> ClusterKey:
        """Return the key after the next step of a rotation. The first step generates a secret."""
        following = self._replace(generation=self.generation + 1)
        match following.stage:
            case Stage.INTRODUCED:
                return following._replace(other=_new_secret())
            case Stage.SWITCHED:
                return following._replace(secret=self.other, other=self.secret)
            case Stage.RETIRED:
                return following._replace(other=b"")

    def may_replace(self, key: ClusterKey) -> bool:
        """Return whether this key belongs to the same cluster, and cannot undo a rotation."""
        is_same_step = (self.generation, self.secret) == (key.generation, key.secret)
        return self.cluster == key.cluster and (is_same_step or self.generation > key.generation)


class KeySource:
    """A cluster key that follows the rotations of the file in `data`, if that is given.

    A missing, damaged or older file is ignored.
    """

    def __init__(self, key: ClusterKey, data: Path | None = None) -> None:
        self._key = key
        self._data = data.absolute() if data else None
        self._read_at = time.monotonic()

    def current(self) -> ClusterKey:
        """Return the latest key."""
        if self._data and time.monotonic() - self._read_at >= RELOAD_S:
            with suppress(ConfigError):
                if (key := read_key(self._data)).may_replace(self._key):
                    self._key = key
            self._read_at = time.monotonic()
        return self._key

    def operator(self) -> Credentials:
        """Return the operator's login."""
        secret = operator_secret(self.current().secret)
        return Credentials(secret=secret, operator_secrets=self._operator_secrets)

    def _operator_secrets(self, server_key: bytes) -> tuple[bytes, ...]:
        key = self.current()
        return tuple(
            operator_secret(secret)
            for secret, public_key in zip(key.secrets, key.public_keys, strict=True)
            if server_key in (public_key, b"")
        )


class CurveKeys(NamedTuple):
    """The keys of one side of an encrypted connection, each as 32 bytes or 40 Z85 characters."""

    server: bytes
    """The public key of the listening side."""
    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return "CurveKeys()"


def read_key(data: Path) -> ClusterKey:
    """Read cluster.key from a data directory.

    Raises:
        ConfigError: The file is missing, unreadable or damaged.
    """
    file = data / FILE
    try:
        return _parse(file.read_text())
    except FileNotFoundError:
        raise ConfigError(
            f"there is no {FILE} in {data}: check the path, and that the data volume is mounted."
            f" Otherwise {LOST_KEY_ADVICE}. For a cluster that never ran, see `kvorum key --help`"
        ) from None
    except OSError as error:
        raise ConfigError(
            f"{file} cannot be read ({error.strerror}): check its owner, and run this command as"
            " the node's user"
        ) from None
    except _MALFORMED:
        raise ConfigError(f"{file} is damaged: {LOST_KEY_ADVICE}") from None


def follow_key(data: Path) -> KeySource:
    """Like `read_key`, but the result follows rotations."""
    return KeySource(read_key(data), data)


def format_public_keys(public_keys: tuple[bytes, ...]) -> str:
    """Return the `public_key` setting with which a client trusts these keys."""
    return ",".join(sorted(public_key.hex() for public_key in public_keys))


def client_port_keys(key: ClusterKey) -> CurveKeys:
    """Derive the CurveZMQ server key pair that all nodes use for client connections.

    Clients need the public key, which may be shared freely.
    """
    return _key_pair(key.secret, b"ports for clients")


def peer_port_keys(key: ClusterKey) -> CurveKeys:
    """Derive the key pair that encrypts traffic between nodes.

    Even the public key must be kept secret, because it is enough to connect to a peer port.
    """
    # Retiring changes the pair once more, which shuts out a node that missed the switch. That node
    # has the new secret, but whoever has the old one can feed it Raft messages.
    is_switched = key.stage is Stage.SWITCHED
    return _key_pair(key.secret, b"ports for switched nodes" if is_switched else b"ports for nodes")


def trusted_peer_keys(key: ClusterKey) -> tuple[bytes, ...]:
    """Return the public keys of the peer ports of nodes that are at most one generation away."""
    keys = [key]
    if key.stage is Stage.SWITCHED:
        keys.append(ClusterKey(key.cluster, key.other, key.generation - 1))
    if key.stage is not Stage.RETIRED:
        keys.append(key.advanced())
    elif key.generation:
        keys.append(key._replace(generation=key.generation - 1))
    return tuple(peer_port_keys(each).public for each in keys)


def read_cluster_id(data: Path) -> str:
    """Return the cluster ID in a data directory's cluster.key, or "" if it is unreadable."""
    try:
        return read_key(data).cluster
    except ConfigError:
        return ""


def new_key() -> ClusterKey:
    """Generate the ID and the secret of a new cluster."""
    return ClusterKey(secrets.token_hex(CLUSTER_BYTES), _new_secret())


def make_key(data: Path) -> ClusterKey:
    """Create cluster.key with mode 600 if it does not exist, and return the file's contents."""
    install_key(data, new_key())
    return read_key(data)


def install_key(data: Path, key: ClusterKey) -> None:
    """Write cluster.key with mode 600, unless it exists."""
    with suppress(FileExistsError):
        _write(data, key, os.link)


def replace_key(data: Path, key: ClusterKey) -> None:
    """Replace cluster.key atomically, keeping its owner.

    Raises:
        ConfigError: That could undo a rotation, or the file cannot be written.
    """
    file, installed = data / FILE, read_key(data)
    if key.cluster != installed.cluster:
        raise ConfigError(
            f"{file} belongs to cluster {installed.cluster}, not {key.cluster}: check the host and"
            " --data"
        )
    if not key.may_replace(installed):
        raise ConfigError(
            f"the key was rotated: {file} has generation {installed.generation}, which generation"
            f" {key.generation} cannot replace. Copy that file over the outdated one"
        )

    def publish(temporary: str, path: Path) -> None:
        os.chown(temporary, path.stat().st_uid, -1)  # root may be rotating a service's key
        Path(temporary).replace(path)

    try:
        _write(data, key, publish)
    except OSError as error:
        raise ConfigError(
            f"cannot replace {file}: {error.strerror}. If it is a mounted secret, use a copy"
            " with --data, and update the secret from that"
        ) from None


def export_key(key: ClusterKey) -> str:
    """Return the key as one word that needs no quoting in a shell or a config file."""
    secret, other = z85.decode(key.secret).hex(), z85.decode(key.other).hex()
    return "-".join(str(part) for part in (key.cluster, secret, key.generation, other) if part)


def import_key(text: str) -> ClusterKey:
    """Parse the result of `export_key`, or the contents of cluster.key.

    Raises:
        ConfigError: The text is malformed. The message does not quote it.
    """
    try:
        if match := _EXPORTED.fullmatch(text.strip()):
            secret, other = (z85.encode(bytes.fromhex(part or "")) for part in match.group(2, 4))
            return _validate(ClusterKey(match[1], secret, int(match[3] or 0), other))
        return _parse(text)
    except _MALFORMED:
        raise ConfigError("the key is malformed: pass the output of `kvorum key export`") from None


def _new_secret() -> bytes:
    _, secret = zmq.curve_keypair()
    return secret


@lru_cache(maxsize=32)
def _key_pair(cluster_secret: bytes, purpose: bytes) -> CurveKeys:
    secret = hmac.digest(cluster_secret, purpose, "sha256")
    public = z85.decode(zmq.curve_public(z85.encode(secret)))
    return CurveKeys(public, public, secret)


def _write(data: Path, key: ClusterKey, publish: Callable[[str, Path], None]) -> None:
    fields = key._asdict() | {"secret": key.secret.decode(), "other": key.other.decode()}
    text = json.dumps({name: value for name, value in fields.items() if value})
    write_private_file(data / FILE, text + "\n", publish)


def _parse(text: str) -> ClusterKey:
    fields = json.loads(text)
    if fields.keys() - set(ClusterKey._fields):
        raise ValueError("cluster.key has an unknown field")
    cluster, generation = bytes.fromhex(fields["cluster"]).hex(), fields.get("generation", 0)
    secret, other = fields["secret"].encode(), fields.get("other", "").encode()
    return _validate(ClusterKey(cluster, secret, generation, other))


def _validate(key: ClusterKey) -> ClusterKey:
    if len(key.cluster) != 2 * CLUSTER_BYTES:
        raise ValueError("the cluster ID has the wrong length")
    if type(key.generation) is not int or not 0 <= key.generation <= GENERATION_MAX:
        raise ValueError("the generation is out of range")
    if bool(key.other) == (key.stage is Stage.RETIRED):
        raise ValueError("the number of secrets does not match the generation")
    for secret in key.secrets:
        zmq.curve_public(secret)  # raises if the key is invalid
    return key
