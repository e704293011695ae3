"""cluster.key: the id of a cluster, and the secret that authenticates its nodes (K2, K7).

Every data directory has a copy; docs/decisions/0019-cluster-key.md says why it is there.
"""

import hmac
import json
import os
import secrets
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import zmq
from zmq.utils import z85

from ...config import ConfigError

FILE = "cluster.key"

CLUSTER_BYTES = 6
"""Of the random id: long enough to be unique, short enough for people to compare."""


class ClusterKey(NamedTuple):
    """The content of the file: the keys of all ports are derived from its secret."""

    cluster: str
    secret: bytes
    has_member_keys: bool
    """False if the cluster began before members had keys: its nodes all use the secret itself."""

    def __repr__(self) -> str:
        return f"ClusterKey({self.cluster})"  # the secret must not appear in logs and tracebacks


class CurveKeys(NamedTuple):
    """What one side of an encrypted connection knows, each as 32 bytes or as 40 of Z85."""

    server: bytes
    """The public key of the side that was connected to."""
    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return "CurveKeys()"


def read_key(data: Path) -> ClusterKey:
    """The key in this directory; ConfigError says what to do if there is none."""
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
    """The keys of the nodes' ports for clients; the public one is no secret."""
    return _key_pair(hmac.digest(key.secret, b"ports for clients", "sha256"))


def peer_port_keys(key: ClusterKey) -> CurveKeys:
    """The keys of the ports for nodes. Both are secret: no handshake works without the public."""
    if not key.has_member_keys:
        return _key_pair(z85.decode(key.secret))
    return _key_pair(hmac.digest(key.secret, b"ports for nodes", "sha256"))


def read_cluster_id(data: Path) -> str:
    """The id of the cluster whose key is there; empty if no key can be read."""
    try:
        return read_key(data).cluster
    except ConfigError:
        return ""


def make_key(data: Path) -> ClusterKey:
    """Make a key, durable and readable for its owner only; a key that exists is kept."""
    cluster = secrets.token_hex(CLUSTER_BYTES)
    with suppress(FileExistsError):
        _write(data, ClusterKey(cluster, _new_secret(), has_member_keys=True), os.link)
    return read_key(data)


def renew_key(data: Path) -> None:
    """Replace the secret; the cluster keeps its id, and its members keep their keys."""
    key, before = read_key(data), (data / FILE).stat()
    _write(data, key._replace(secret=_new_secret()), os.replace)
    os.chown(data / FILE, before.st_uid, -1)  # root may renew the key of a service


def sync_directory(data: Path) -> None:
    """Make the names of the directory's files durable."""
    directory = os.open(data, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def _new_secret() -> bytes:
    _, secret = zmq.curve_keypair()
    return secret


def _key_pair(secret: bytes) -> CurveKeys:
    public = z85.decode(zmq.curve_public(z85.encode(secret)))
    return CurveKeys(public, public, secret)


def _write(data: Path, key: ClusterKey, give_name: Callable[[str, Path], None]) -> None:
    """The file gets its name when it is whole: os.link never replaces one, os.replace does."""
    fields = {"cluster": key.cluster, "secret": key.secret.decode()}
    descriptor, unfinished = tempfile.mkstemp(dir=data, prefix=f"{FILE}.")  # mode 600
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(json.dumps(fields | {"member_keys": key.has_member_keys}) + "\n")
            file.flush()
            os.fsync(descriptor)
        give_name(unfinished, data / FILE)
    finally:
        Path(unfinished).unlink(missing_ok=True)
    sync_directory(data)


def _parse(text: str) -> ClusterKey:
    found = json.loads(text)
    cluster, secret = bytes.fromhex(found["cluster"]), found["secret"].encode()
    if len(cluster) != CLUSTER_BYTES:
        raise ValueError("an id of another length")
    zmq.curve_public(secret)  # raises an error if it is no key
    if found.keys() - {"cluster", "secret", "member_keys"}:
        raise ValueError("an unknown field")
    return ClusterKey(cluster.hex(), secret, bool(found.get("member_keys")))
