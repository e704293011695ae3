"""members.json: how the members of a cluster differ from its configuration, as last heard here.

The members of a cluster are a part of its replicated state. The configuration has the nodes that it
began with, and tells a node which nodes to ask first. This file has those that were added, moved or
removed since. So `up` starts the members that there are, and every command finds them.
"""

import json
import os
from collections.abc import Iterable
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ..actors.net.keys import cluster_known_in, sync_directory
from ..client.status import Answer
from ..config import ConfigError, NodeAddress, member_address
from ..messages.client import ListedMember
from ..messages.codec import MEMBERS_MAX

FILE = "members.json"

Nodes = tuple[NodeAddress, ...]


class KnownMembers(NamedTuple):
    """The differences; all of them concern the cluster of that id."""

    cluster_id: str
    present: Nodes = ()  # nodes that were added, or have moved
    removed: Nodes = ()

    def nodes(self, configured: Nodes) -> Nodes:
        """All nodes that belong to the cluster."""
        present = {node.node_id: node for node in self.present}
        taken = {node.name for node in self.present}
        gone = {node.node_id for node in self.removed}
        found = {
            node.node_id: node
            for node in configured
            if node.node_id in present or (node.node_id not in gone and node.name not in taken)
        }
        return tuple((found | present).values())

    def learn(self, members: Iterable[ListedMember], nodes: Nodes) -> "KnownMembers":
        """What is known after a node has listed its members; `nodes` are those known before."""
        present = {node.node_id: node for node in self.present}
        removed = {node.node_id: node for node in self.removed}
        known = {node.node_id: node for node in nodes}
        for member in members:
            node = member.node
            if member.kind == "removed":
                present.pop(node, None)
                if node in known:
                    removed[node] = known[node]
            else:
                removed.pop(node, None)
                address = member_address(member)
                if address and (node in present or len(present) < MEMBERS_MAX):
                    present[node] = address
        return self._replace(present=tuple(present.values()), removed=tuple(removed.values()))


def latest_members(answers: Iterable[Answer]) -> tuple[int, tuple[ListedMember, ...]]:
    """The members according to the node that has applied most, and that node's applied index."""
    told = [(answer.status.applied_index, answer.members) for answer in answers if answer.members]
    return max(told, key=itemgetter(0), default=(0, ()))


def read_known(data: Path) -> KnownMembers:
    """What the file has; nothing if it is missing, or about an earlier cluster.

    A damaged one is refused: the configuration may have only nodes that were removed. One of them,
    with an empty directory, would begin a new cluster without any data.
    """
    nothing = KnownMembers(cluster_known_in(data))
    try:
        cluster_id, *parts = json.loads((data / FILE).read_text())
        present, removed = (tuple(NodeAddress(*raw) for raw in part) for part in parts[:2])
        found = _checked(KnownMembers(cluster_id, present, removed), parts[2:])
    except FileNotFoundError:
        return nothing
    except (ValueError, TypeError, RecursionError):
        raise ConfigError(
            f"{data / FILE} is damaged: it has the nodes that were added, moved and removed. If"
            " none was removed, move it away, and start the others with `add`"
        ) from None
    if nothing.cluster_id not in ("", cluster_id):
        return nothing
    return found


def write_known(data: Path, known: KnownMembers) -> None:
    """Write the file atomically and durably; read_known() says why."""
    new = data / f"{FILE}.new"
    with new.open("w") as file:
        file.write(json.dumps([*known, _crc(known)], indent=1) + "\n")
        file.flush()
        os.fsync(file.fileno())
    new.replace(data / FILE)
    sync_directory(data)


def _checked(known: KnownMembers, crc: list[int]) -> KnownMembers:
    """What was written, with this checksum; earlier versions wrote none."""
    if crc not in ([], [_crc(known)]):
        raise ValueError("another checksum")
    return known


def _crc(known: KnownMembers) -> int:
    return crc32(json.dumps(known).encode())
