"""members.json: this machine's record of how the membership differs from config.yaml.

Membership is replicated state, while config.yaml lists only the initial members. This file caches
the nodes that were added, moved or removed since, so that `kvorum up` starts the current members
and other commands can find them.
"""

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from ..config import Config, ConfigError, NodeAddress, member_address
from ..messages.client import ListedMember
from ..messages.codec import MEMBERS_MAX
from ..net.keys import read_cluster_id
from ..platforms.files import write_private_file
from .markers.last_address import LastAddress, previous_address

FILE = "members.json"

Nodes = tuple[NodeAddress, ...]


class KnownMembers(NamedTuple):
    """The nodes that were added, moved or removed since the config file was written."""

    cluster_id: str
    updated: Nodes = ()  # the nodes that were added or moved
    removed: Nodes = ()

    def nodes(self, configured: Nodes) -> Nodes:
        """Return the current members: the configured nodes with the recorded changes applied."""
        zones = {node.node_id: node.zone for node in configured}  # this file has only addresses
        updated = {
            node.node_id: node._replace(zone=zones.get(node.node_id, "")) for node in self.updated
        }
        updated_names = {node.name for node in self.updated}
        removed_ids = {node.node_id for node in self.removed}
        remaining = {
            node.node_id: node
            for node in configured
            if node.node_id in updated
            or (node.node_id not in removed_ids and node.name not in updated_names)
        }
        return tuple((remaining | updated).values())

    def merge(self, members: Iterable[ListedMember], nodes: Nodes) -> KnownMembers:
        """Return a copy of these membership changes, updated from the cluster's member list.

        Args:
            members: The member list that the cluster reported.
            nodes: The previously known nodes. If `members` marks one as removed, its last address
                is taken from here.
        """
        updated = {node.node_id: node for node in self.updated}
        removed = {node.node_id: node for node in self.removed}
        addresses = {node.node_id: node for node in nodes}
        for member in members:
            node_id = member.node
            if member.kind == "removed":
                updated.pop(node_id, None)
                if node_id in addresses:
                    removed[node_id] = addresses[node_id]._replace(zone="")
            else:
                removed.pop(node_id, None)
                address = member_address(member)
                if address and (node_id in updated or len(updated) < MEMBERS_MAX):
                    updated[node_id] = address
        return self._replace(updated=tuple(updated.values()), removed=tuple(removed.values()))


def read_members_file(data: Path) -> KnownMembers:
    """Read the membership changes recorded in a data directory's members.json.

    A missing file, or one from a previous cluster, means that there are no changes.

    Raises:
        ConfigError: The file is corrupt, or this user may not read it.
    """
    empty = KnownMembers(read_cluster_id(data))
    # Ignoring a corrupt file would start the nodes in config.yaml, which may have been removed.
    corrupt = ConfigError(
        f"{data / FILE} is corrupt. It records added, moved and removed nodes: if no node was"
        " removed, move the file away and start the added nodes with `kvorum member add`"
    )
    try:
        *content, checksum = json.loads((data / FILE).read_text())
        cluster_id, updated, removed = content
        members = KnownMembers(
            cluster_id,
            tuple(NodeAddress(*raw) for raw in updated),
            tuple(NodeAddress(*raw) for raw in removed),
        )
    except FileNotFoundError:
        return empty
    except PermissionError:
        raise ConfigError(
            f"permission to read {data / FILE} is denied: run this as the user that runs the node,"
            " for example with `sudo -u kvorum`"
        ) from None
    except ValueError, TypeError, RecursionError:
        raise corrupt from None
    if checksum != _checksum(content):
        raise corrupt
    return members if empty.cluster_id in ("", cluster_id) else empty


def read_known_members(config: Config) -> KnownMembers:
    """Like `read_members_file`, but without the addresses that `config.moved_from` replaces.

    A directory that may be a copy gets no addresses, because they would lead to the original.
    """
    known = read_members_file(config.data_directory)
    moves = (unexplained_move(config, node, known) for node in config.nodes)
    if known.updated and any(last and not last.is_local_original for last in moves):
        return known._replace(updated=())
    replaced = {(node.node_id, config.moved_from.get(node.name)) for node in config.nodes}
    current = (node for node in known.updated if (node.node_id, node.client) not in replaced)
    return known._replace(updated=tuple(current))


def unexplained_move(config: Config, node: NodeAddress, known: KnownMembers) -> LastAddress | None:
    """Like `previous_address`, but None if `moved_from` or members.json explains the change."""
    last = previous_address(config.data_directory, node)
    if last is None or config.moved_from.get(node.name) == last.addressing.client:
        return None
    return None if node._replace(zone="") in known.updated else last


def write_members_file(data: Path, members: KnownMembers) -> None:
    """Record membership changes in the data directory's members.json, atomically and durably."""
    text = json.dumps([*members, _checksum(members)], indent=1) + "\n"
    write_private_file(data / FILE, text, mode=0o644)


def _checksum(content: Sequence[object]) -> int:
    return crc32(json.dumps(content).encode())
