"""cluster.key: the cluster's ID, and the secret that authenticates its nodes.

Every host's data directory has a copy (decision 0019).
"""

import hmac
import json
import os
import re
import secrets
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85

from ...config import ConfigError
from ...platforms import sync

FILE = "cluster.key"

CLUSTER_BYTES = 6
"""The size of the random cluster ID: unique in practice, yet short enough to compare by eye."""


class ClusterKey(NamedTuple):
    """The contents of the cluster.key file: the cluster ID and a secret.

    The encryption keys for client and peer connections are derived from the secret.
    """

    cluster: str
    secret: bytes

    def __repr__(self) -> str:
        return f"ClusterKey({self.cluster})"  # the secret must not appear in logs and tracebacks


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
            f'there is no {FILE} in {data}: run "kvorum key create" once,'
            " and copy the file to the data directory of every host"
        ) from None
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from None
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError, zmq.ZMQError):
        raise ConfigError(f"{file} is damaged: copy it from another host") from None


def client_port_keys(key: ClusterKey) -> CurveKeys:
    """Derive the CurveZMQ server key pair that all nodes use for client connections.

    Clients need the public key, which may be shared freely.
    """
    return _key_pair(hmac.digest(key.secret, b"ports for clients", "sha256"))


def peer_port_keys(key: ClusterKey) -> CurveKeys:
    """Derive the key pair that encrypts traffic between nodes.

    Even the public key must be kept secret, because it is enough to connect to a peer port.
    """
    return _key_pair(hmac.digest(key.secret, b"ports for nodes", "sha256"))


def read_cluster_id(data: Path) -> str:
    """Return the cluster ID in a data directory's cluster.key, or "" if it is unreadable."""
    try:
        return read_key(data).cluster
    except ConfigError:
        return ""


def make_key(data: Path) -> ClusterKey:
    """Create cluster.key with mode 600 if it does not exist, and return the file's contents."""
    install_key(data, ClusterKey(secrets.token_hex(CLUSTER_BYTES), _new_secret()))
    return read_key(data)


def install_key(data: Path, key: ClusterKey) -> None:
    """Write cluster.key with mode 600, unless it exists."""
    with suppress(FileExistsError):
        _write(data, key, os.link)


def renew_key(data: Path) -> None:
    """Replace the secret in cluster.key with a new random one, keeping the cluster ID."""
    key, before = read_key(data), (data / FILE).stat()
    _write(data, key._replace(secret=_new_secret()), os.replace)
    os.chown(data / FILE, before.st_uid, -1)  # root may be rotating a service's key


def export_key(key: ClusterKey) -> str:
    """Return the key as one word that needs no quoting in a shell or a config file."""
    return f"{key.cluster}-{z85.decode(key.secret).hex()}"


def import_key(text: str) -> ClusterKey:
    """Parse the result of `export_key`, or raise a `ConfigError` that does not quote it."""
    match = re.fullmatch(r"([0-9a-f]{12})-([0-9a-f]{64})", text.strip())
    if not match:
        raise ConfigError("the key is malformed: pass the output of `kvorum key export`")
    return ClusterKey(match[1], z85.encode(bytes.fromhex(match[2])))


def write_private_file(
    path: Path, text: str, publish: Callable[[str, Path], None] = os.replace
) -> None:
    """Write a file with mode 600, atomically and durably.

    `publish` gives a temporary file its final name. Pass `os.link` to fail if the file exists.
    """
    descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.")
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(text)
            file.flush()
            sync(descriptor)
        publish(temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
    sync_directory(path.parent)


def sync_directory(data: Path) -> None:
    """Fsync a directory, which makes the creation and renaming of its files durable."""
    directory = os.open(data, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync(directory)
    finally:
        os.close(directory)


def _new_secret() -> bytes:
    _, secret = zmq.curve_keypair()
    return secret


def _key_pair(secret: bytes) -> CurveKeys:
    public = z85.decode(zmq.curve_public(z85.encode(secret)))
    return CurveKeys(public, public, secret)


def _write(data: Path, key: ClusterKey, publish: Callable[[str, Path], None]) -> None:
    fields = {"cluster": key.cluster, "secret": key.secret.decode()}
    write_private_file(data / FILE, json.dumps(fields) + "\n", publish)


def _parse(text: str) -> ClusterKey:
    fields = json.loads(text)
    cluster, secret = bytes.fromhex(fields["cluster"]), fields["secret"].encode()
    if len(cluster) != CLUSTER_BYTES:
        raise ValueError("the cluster ID in cluster.key has the wrong length")
    zmq.curve_public(secret)  # raises if the key is invalid
    if fields.keys() - {"cluster", "secret"}:
        raise ValueError("cluster.key has a field other than cluster and secret")
    return ClusterKey(cluster.hex(), secret)
