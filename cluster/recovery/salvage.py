"""The part of `kvorum recover` that deals with sharded keyspaces.

When a cluster is rebuilt from one surviving node, only the regions (key ranges) that have an intact
replica on that node can be kept. This module finds and copies those replicas.
"""

from collections.abc import Container
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from ...kv.commands.command import Command, Rejected
from ...kv.commands.regions import AdvanceRegion, DropPeer, RecoverRegion
from ...kv.region.replica import load_machine
from ...kv.state.machine import StateMachine
from ...kv.state.sharded.region_catalog import CatalogEditor
from ...messages.hello import NODE_IDS
from ...messages.history import CorruptRecord
from ...messages.peer import Membership
from ...messages.regions import RegionCatalog, RegionRecord, RegionState, peer_id
from ...storage.boot import load_region
from ...storage.directory import NodeDirectory, copy_peer
from ...storage.errors import Damaged
from ...storage.identity import Identity
from ...storage.log import LogStore
from ...storage.peers import PeerDirectory, check_state


class RegionPlan(NamedTuple):
    """Which regions survive when `kvorum recover` rebuilds a cluster from a single node.

    Attributes:
        kept: The regions that have an intact replica on that node.
        deferred: The regions in `kept` that must be recovered later. Each recovery temporarily
            needs a second replica on the node, which already holds as many as it may.
        lost: The other regions. They stay in the cluster's list of regions, so that their keys are
            reported as unavailable instead of missing.
        peers: The `(region ID, replica ID)` of each replica to copy.
        commands: The commands that the new cluster must apply to start recovering the regions.
    """

    kept: list[RegionRecord]
    deferred: list[RegionRecord]
    lost: list[RegionRecord]
    peers: list[tuple[int, int]]
    commands: list[Command]


def intact_peers(directory: NodeDirectory, catalog: RegionCatalog) -> set[int]:
    """Verify the region replicas on a stopped node's disk. Return the IDs of the intact ones."""
    identity, log = directory.member.identity, LogStore(directory.log)
    logs = log.load_all() if catalog.regions else {}
    states, intact = PeerDirectory(directory.path, identity, 0), set()
    for region, peer, is_damaged in states.listing():
        if is_damaged or peer not in logs or catalog.has_dropped(region, peer):
            continue
        with suppress(Damaged, CorruptRecord), closing(states):
            check_state(identity, states.path(region, peer))  # it will be the only replica
            state = states.open(region, peer)
            base = load_region(log, state, peer, logs[peer]).base
            if load_machine(StateMachine, state, base).shard:  # a new replica may still be empty
                intact.add(peer)
    return intact


def plan_regions(catalog: RegionCatalog, node: int, intact: Container[int]) -> RegionPlan:
    """Decide which regions can be kept when the cluster is rebuilt from `node` alone.

    `intact` holds the replica IDs of the undamaged replicas on that node.
    """
    plan = RegionPlan([], [], [], [], [])
    # The copy will be a new store. Any server ID that no replica is bound to can stand in for it.
    editor = CatalogEditor(catalog, Membership((_unused_store(catalog, node),)))

    def own_peer(record: RegionRecord) -> int:
        return max((peer.id for peer in record.peers if peer.id in intact), default=0)

    # Parents come before their children. Keeping one parent of a merge makes the other serve again,
    # which the second pass handles.
    for region in [*catalog.regions, *catalog.regions]:
        record = editor.catalog.regions.get(region)
        is_decided = any(each.id == region for each in (*plan.kept, *plan.lost))
        if record is None or record.state is RegionState.PENDING or is_decided:
            continue
        children = list(filter(None, map(editor.catalog.regions.get, record.children)))
        if record.state is RegionState.SEALED:
            is_unbuilt = children and not any(map(own_peer, editor.catalog.descendants(region)))
            if is_unbuilt and own_peer(record) and all(_starts_on(each, node) for each in children):
                _keep(plan, editor, record, node, own_peer(record))  # the node missed a split
        elif record.state is RegionState.SEALING and children and all(map(own_peer, children)):
            # The children have started, and may have writes that the parent lacks.
            editor.advance(region, 0, RegionState.SEALED)
            plan.commands.append(AdvanceRegion(region, 0, RegionState.SEALED))
        elif peer := own_peer(record):
            _keep(plan, editor, record, node, peer)
        else:
            plan.lost.append(record)
    return plan


def _starts_on(record: RegionRecord, node: int) -> bool:
    return any(peer.node == node and peer.id in record.initial_peers for peer in record.peers)


def _keep(
    plan: RegionPlan, editor: CatalogEditor, record: RegionRecord, node: int, peer: int
) -> None:
    for other in record.peers:
        if other.node == node and other.id != peer and other.is_leaving:  # a damaged predecessor
            editor.drop_peer(record.id, other.id)
            plan.commands.append(DropPeer(record.id, other.id))
    before = editor.catalog
    try:
        editor.recover(record.id, node, is_empty=False, is_copy=True)
        plan.commands.append(RecoverRegion(record.id, node, is_copy=1))
    except Rejected:
        editor.catalog = before
        if record.state is RegionState.SEALED:
            return  # it cannot be recovered later, so its children are reported as lost
        plan.deferred.append(record)
    plan.kept.append(record)
    plan.peers.append((record.id, peer))


def _unused_store(catalog: RegionCatalog, node: int) -> int:
    stores = [peer.store for record in catalog.regions.values() for peer in record.peers]
    return peer_id(node, max(stores, default=0) // NODE_IDS + 1)


def copy_peers(source: NodeDirectory, path: Path, identity: Identity, plan: RegionPlan) -> None:
    """Copy the region replicas in `plan` to the node directory `path`, and verify the copies."""
    states = PeerDirectory(source.path, source.member.identity, 0)
    copies = PeerDirectory(path, identity, 0)
    for region, peer in plan.peers:
        with closing(states):
            copy_peer(states.open(region, peer).disk.environment, path, identity)
        check_state(identity, copies.path(region, peer))
