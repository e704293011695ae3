"""Records the address at which a node last ran, so that a copy of its disk can be recognized.

A copy has the original's keys and knows the members' addresses, so they would accept it. The
cluster's member list cannot serve as this record: it lacks the initial members, and may name a
proxy. A node without a record, such as one that has never run, accepts any address.
"""

import json
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ...config import NodeAddress, is_loopback, split_endpoint
from . import LAST_ADDRESS


class Addressing(NamedTuple):
    """The client address with which a node is started."""

    client: str
    configured: str  # differs from `client` if members.json overrides the config
    is_generated: bool  # by --nodes or --base-port


class LastAddress(NamedTuple):
    """A node's `Addressing` when it last ran."""

    addressing: Addressing
    is_local_original: bool  # it ran on loopback, and its directory has not been copied since


def record_address(directory: Path, addressing: Addressing) -> None:
    """Update the record in a node's directory. A full disk must not keep the node from starting."""
    with suppress(OSError):
        record = addressing, directory.stat().st_ino
        if record != _read(directory):
            LAST_ADDRESS.write(directory, json.dumps(record) + "\n")


def previous_address(data: Path, node: NodeAddress) -> LastAddress | None:
    """Return where a node in `data` last ran, if that was not at this configured address."""
    directory = data / node.name
    record = _read(directory)
    if record is None:
        return None
    last, inode = record
    if node.client.lower() in {last.client.lower(), last.configured.lower()}:
        return None
    host, _ = split_endpoint(last.client)
    return LastAddress(last, is_loopback(host) and inode == directory.stat().st_ino)


def _read(directory: Path) -> tuple[Addressing, int] | None:
    try:
        fields, inode = json.loads(LAST_ADDRESS.read(directory))
        return Addressing(*fields), inode
    except OSError, ValueError, TypeError:
        return None
