"""Creates, copies and deletes this node's region replicas to match the catalog.

The catalog is the replicated list of regions and the nodes that hold them. A replica is in one of
these phases:

    CREATING   its data is being created: empty, or copied from the regions that it replaces
    RUNNING    it takes part in its Raft group
    STOPPING   its Raft server is being stopped, and its log deleted unless the replica is damaged
    DELETING   its data is being deleted, or set aside if the replica is damaged
    DAMAGED    its data is corrupt, so it never runs again and waits to be replaced

A node has at most one replica of each region, not counting DAMAGED ones. A node that is removed
from the cluster stops all its replicas, but keeps their data.
"""

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from ...messages.hello import node_of
from ...messages.local import (
    ChildCopy,
    CopyProgress,
    CopyState,
    CreateState,
    DeleteState,
    DesiredPeers,
    FlushReason,
    ParentCopy,
    PeerStopped,
    StartPeer,
    StateCreated,
    StateDeleted,
    StopPeer,
)
from ...messages.peer import SYSTEM_REGION, StoreRemoved
from ...messages.regions import (
    COPYING,
    DAMAGED,
    DRAINED,
    GAINING,
    NO_ROOM,
    PREPARED,
    PeerReport,
    RegionCatalog,
    RegionRecord,
    RegionState,
)
from ..commands import encode
from ..commands.regions import Seal, SetClosed
from ..containment import BugReporter, raise_again
from ..region.disk_queue import PageCache
from ..region.hash_check import CHECK_INTERVAL_MS, StateMismatch
from ..region.region import Region
from ..region.replica import DurableState, MachineFactory, RegionSetup
from ..region.shared import NodeServices
from ..state.machine import StateMachine
from ..state.sharded.region_catalog import align_clocks, initial_state, planned_shifts
from .copy_rounds import CopyRounds
from .reports import PeerMeter
from .settings import PlacementSettings

_SEAL = encode(Seal())


def _no_state(peer: int) -> DurableState:
    raise LookupError(f"this server has no storage for peer {peer}")


class StoreSetup(NamedTuple):
    """What a server needs to hold the regions of sharded spaces."""

    open_state: Callable[[int], DurableState] = _no_state  # by replica, after StateCreated
    free_bytes: Callable[[], int] = int
    log_event: Callable[..., None] = lambda *_, **__: None
    settings: PlacementSettings = PlacementSettings()
    damaged: Mapping[int, int] = {}  # replica ID -> region ID (0 if unknown), for unloadable ones
    damage_errors: tuple[type[Exception], ...] = (StateMismatch,)
    machine_factory: Callable[[int], MachineFactory] = lambda _: StateMachine  # by region
    hash_check_ms: int = CHECK_INTERVAL_MS
    page_cache: PageCache | None = None  # also for the system region; None if all is in memory
    report_bug: BugReporter = raise_again
    on_apply_failed: Callable[[int, int, Exception], None] = lambda *_: None  # see `Applier`
    peers_max: int = sys.maxsize  # how many the process has the address space for


class Phase(Enum):
    """The lifecycle phase of a region's replica on this node."""

    CREATING = auto()
    RUNNING = auto()
    STOPPING = auto()
    DELETING = auto()
    DAMAGED = auto()


class Split(Enum):
    """How far a running replica has got with copying its keys for its region's children.

    In a merge, the first parent's replica tracks the copy of both.
    """

    NONE = auto()
    COPYING = auto()  # the StateWriter copies the flushed keys, while the region serves
    HANDED_OVER = auto()  # the seal is flushed, and the children are being created from the copy


@dataclass(slots=True)
class _LocalPeer:
    region: int
    phase: Phase
    parents: tuple[int, ...] = ()  # the replicas from which it is being copied
    is_kept: bool = False  # its log and its damaged state stay on disk after it stops
    desired: DesiredPeers | None = None  # as last sent to Raft
    copy: tuple[ChildCopy, ...] = ()  # as last sent to the StateWriter
    split: Split = Split.NONE
    copy_rounds: CopyRounds | None = None  # while it is COPYING
    lacks_room: bool = False  # at the last report, the rest of a copy did not fit on the disk
    was_drained: bool = False


class LocalPeers:
    """Starts, splits and deletes this node's region replicas to match the desired placement.

    Args:
        regions: The running regions, which this object adds to and removes from.
        services: What those regions are built from.
        setup: The storage and the settings for those regions.
        on_stopped: Called with the ID of each region that is removed from `regions`.

    Attributes:
        meters: The size and load of each running region.
        is_report_due: Whether a replica's state has changed, so that a report is due at once.
        created: The number of replicas that have been created since the node started.
        deleted: The number of replicas that have been deleted since then.
    """

    def __init__(
        self,
        regions: dict[int, Region],
        services: NodeServices,
        setup: StoreSetup,
        on_stopped: Callable[[int], None],
    ) -> None:
        self.meters: dict[int, PeerMeter] = {}
        self.is_report_due = False
        self.created = self.deleted = 0
        self._system = regions[SYSTEM_REGION].replica
        self._store = self._system.server_id
        self._regions = regions
        self._outbox = services.outbox
        self._containment = services.containment
        self._services = services
        self._setup = setup
        self._on_stopped = on_stopped
        self._peers = {
            peer: _LocalPeer(region, Phase.DAMAGED) for peer, region in setup.damaged.items()
        }
        self._splitting: dict[int, RegionRecord] = {}  # by replica; includes regions being dropped
        self._seen: RegionCatalog | None = None  # None if the replicas must be compared again
        self._now_ms = 0
        self._is_store_removed = False

    def __len__(self) -> int:
        return len(self._peers)

    def run(self, setup: RegionSetup) -> None:
        """Start serving client requests for a region whose local `Peer` has started."""
        region = self._regions[setup.id] = Region(setup, self._services)
        self._peers[setup.server_id] = _LocalPeer(setup.id, Phase.RUNNING)
        self.meters[setup.id] = PeerMeter(
            region, setup.server_id, self._setup.settings, self._now_ms
        )
        self._seen = None

    def turn(self, catalog: RegionCatalog, now_ms: int) -> list[Region]:
        """Start creating, splitting and deleting this node's replicas to match `catalog`.

        The catalog is the cluster's list of regions and their replicas. It must be at least as new
        as any that this node has acted on, even before a restart. An older one could recreate a
        deleted replica, which could then vote twice in one term.

        Returns:
            The regions that are being split. The caller must call `turn` on each of them.
        """
        self._now_ms = now_ms
        if catalog is not self._seen and not self._is_store_removed:
            self._seen, self.is_report_due = catalog, True
            self._splitting.clear()
            for peer, local in list(self._peers.items()):
                self._reconcile(catalog, peer, local)
            self._create_missing(catalog)
        return [self._split(catalog, *each) for each in list(self._splitting.items())]

    def free_bytes(self) -> int:
        """Return the disk space for new replicas, or 0 if a split would exceed `peers_max`."""
        return self._setup.free_bytes() if self._has_room_for_split() else 0

    def _has_room_for_split(self) -> bool:
        return len(self._peers) + 2 <= self._setup.peers_max

    def reports(self, catalog: RegionCatalog) -> list[PeerReport]:
        """Return a status report for each replica that is running or damaged."""
        reports = []
        free_bytes = self.free_bytes()
        for peer, local in list(self._peers.items()):
            if local.phase is Phase.DAMAGED:
                reports.append(PeerReport(local.region, peer, DAMAGED))
            elif local.phase is Phase.RUNNING:
                meter, record = self.meters[local.region], catalog.regions.get(local.region)
                try:
                    report = meter.report(record, self._now_ms)
                except self._setup.damage_errors as error:
                    self.quarantine(local.region, str(error))
                except Exception as error:  # noqa: BLE001
                    self._containment.contain("placement", error)
                else:
                    if record is not None:
                        report = self._with_split_status(report, catalog, record, free_bytes)
                    reports.append(report)
        return reports

    def _with_split_status(
        self, report: PeerReport, catalog: RegionCatalog, record: RegionRecord, free_bytes: int
    ) -> PeerReport:
        local = self._peers[report.peer]
        copy_rounds = local.copy_rounds
        percent = copy_rounds.percent if copy_rounds else 0
        # Only a store knows the size on disk, which for small keys is many times the reported one.
        disk_bytes = sum(each.state.data_bytes for each in self._parents_to_copy(catalog, record))
        local.lacks_room = free_bytes < disk_bytes * (100 - percent) // 100
        is_second = record in catalog.partners(record)[1:]
        flags = report.flags | NO_ROOM * local.lacks_room | PREPARED * is_second
        if copy_rounds:
            flags |= PREPARED * copy_rounds.is_prepared | GAINING * copy_rounds.is_gaining
        # A deposed leader's entry may close a region after its split was abandoned.
        flags |= DRAINED * _close_or_reopen(self._regions[record.id], record)
        copied = self._copied_percent(catalog, record)
        if copied is None:
            return report._replace(flags=flags)
        return report._replace(flags=flags | COPYING, progress=copied)

    def _copied_percent(self, catalog: RegionCatalog, record: RegionRecord) -> int | None:
        if record.state is not RegionState.SPLITTING:
            return None
        first = self._peers.get(self._own_peer(catalog.partners(record)[0]))
        return first.copy_rounds.percent if first and first.copy_rounds else 0

    def quarantine(self, region: int, reason: str) -> None:
        """Permanently stop this node's damaged replica of `region`. Other regions keep running."""
        if region in self._regions:
            self._setup.log_event("peer_damaged", "error", region=region, reason=reason)
            peer = self._regions[region].replica.server_id
            self._stop(peer, self._peers[peer], is_kept=True)

    def on_message(self, message: StateCreated | PeerStopped | StateDeleted | StoreRemoved) -> None:
        """Handle a notice about a local replica's lifecycle, or this node's removal.

        A notice says that the replica was created, stopped or deleted. If the node was removed
        from the cluster, all of its replicas are stopped.
        """
        if self._is_store_removed:
            return
        self._seen = None
        if isinstance(message, StoreRemoved):
            self._stop_all()
        elif isinstance(message, StateCreated):
            self._start(*message)
        elif isinstance(message, PeerStopped):
            local = self._peers[message.peer]
            local.phase = Phase.DELETING
            self._outbox.to_state_writer.append(DeleteState(*message, local.is_kept))
        else:
            self._on_deleted(message.peer)

    def on_copy_progress(self, progress: CopyProgress) -> None:
        """Handle the StateWriter's report on a copy, unless that has been replaced or finished."""
        if region := self._regions.get(progress.region):
            local = self._peers[region.replica.server_id]
            if local.copy_rounds and progress.children == tuple(child.peer for child in local.copy):
                local.copy_rounds.on_progress(progress)

    def _reconcile(self, catalog: RegionCatalog, peer: int, local: _LocalPeer) -> None:
        local.region = local.region or _region_of(catalog, peer)
        record = catalog.regions.get(local.region)
        if catalog.has_dropped(local.region, peer):
            if local.phase in (Phase.RUNNING, Phase.DAMAGED):
                self._stop(peer, local, is_kept=False)
        elif local.phase is Phase.RUNNING and record is not None:
            if self._own_peer(record) not in (0, peer):
                self.quarantine(record.id, "it was reported as damaged before a restart")
                return
            self._steer(catalog, record, local)
            if record.state >= RegionState.SPLITTING or local.split is not Split.NONE:
                self._splitting[peer] = record

    def _steer(self, catalog: RegionCatalog, record: RegionRecord, local: _LocalPeer) -> None:
        """Tell Raft which voters and which leader a region should have, if that has changed."""
        members = sorted(self._regions[record.id].machine.membership.servers())
        dropped = [each for each in members if catalog.has_dropped(record.id, each)]
        desired = _desired_peers(record, dropped if record.state is RegionState.SEALED else [])
        first_parent = self._regions.get(catalog.partners(record)[0].id)
        if first_parent and first_parent.id != record.id and record.state < RegionState.SEALED:
            # The second parent of a merge follows the first one's leader: see ONE_LEADER_REPORTS.
            leader = node_of(first_parent.replica.role.leader_id)
            desired = desired._replace(preferred_leader=leader)
        if desired != local.desired:
            local.desired = desired
            self._outbox.to_raft.append(desired)

    def _create_missing(self, catalog: RegionCatalog) -> None:
        busy = {local.region for local in self._peers.values() if local.phase is not Phase.DAMAGED}
        for record in catalog.regions.values():  # parents come before their children
            peer = self._own_peer(record)
            if not peer or peer in self._peers or record.id in busy:
                continue
            is_initial = peer in record.initial_peers
            if is_initial and record.parents and busy.issuperset(record.parents):
                busy.add(record.id)
                continue  # it will be copied from its parents
            if record.state is RegionState.PENDING:
                continue  # a parent is damaged here, and the copy may still be abandoned
            is_first = is_initial and not record.parents
            initial = initial_state(catalog, record, ()) if is_first else None
            busy.add(record.id)
            self._peers[peer] = _LocalPeer(record.id, Phase.CREATING)
            self._outbox.to_state_writer.append(CreateState(record.id, peer, initial))

    def _split(self, catalog: RegionCatalog, peer: int, record: RegionRecord) -> Region:
        """Advance the split or merge of a local replica by one step, and return its `Region`.

        The steps are to copy its data for the new regions, to stop its writes (seal it), and to
        flush it.
        """
        local, region = self._peers[peer], self._regions[record.id]
        self._steer(catalog, record, local)
        shard = region.machine.shard
        sealed_index = shard.sealed_index if shard else 0
        # An older record may list the children of a split that was abandoned before the seal.
        is_decided = record.state >= RegionState.SEALING
        parents = self._parents_to_copy(catalog, record)
        if local.lacks_room and not is_decided:
            parents = []  # the copy would fill the disk, and so stop the writes
        is_final = is_decided and all(map(_is_seal_flushed, [region, *parents]))
        # A recovery gives a sealed region a new child, which needs another copy.
        has_same_children = any(child.region in record.children for child in local.copy)
        if not (local.split is Split.HANDED_OVER and has_same_children):
            self._copy(catalog, record, local, parents, is_final=is_final)
        if local.copy_rounds:
            was_prepared = local.copy_rounds.is_prepared
            local.copy_rounds.turn(self._now_ms)
            self.is_report_due |= local.copy_rounds.is_prepared and not was_prepared
        if is_final or record.state is RegionState.ACTIVE:
            del self._splitting[peer]
            self.is_report_due = True
        elif sealed_index and not _is_seal_flushed(region):
            region.request_flush(FlushReason.COPY)
        is_drained = _close_or_reopen(region, record)
        self.is_report_due |= is_drained and not local.was_drained
        local.was_drained = is_drained
        transactions = region.machine.transactions
        is_draining = transactions.is_closing and not transactions.is_drained
        if record.state is RegionState.SEALING and shard and not (sealed_index or is_draining):
            region.propose_internal([_SEAL])
        return region

    def _parents_to_copy(self, catalog: RegionCatalog, record: RegionRecord) -> list[Region]:
        """Return the regions whose copy this one tracks, or none if the store lacks one."""
        ids = [each.id for each in catalog.partners(record)]
        is_able = ids[0] == record.id and all(each in self._regions for each in ids)
        return [self._regions[each] for each in ids] if is_able else []

    def _copy(
        self,
        catalog: RegionCatalog,
        record: RegionRecord,
        local: _LocalPeer,
        parents: list[Region],
        *,
        is_final: bool,
    ) -> None:
        machines = [parent.machine for parent in parents]
        has_keys = bool(machines) and all(machine.shard for machine in machines)
        children: list[ChildCopy] = []
        sources: tuple[ParentCopy, ...] = ()
        for child in filter(None, map(catalog.regions.get, record.children if has_keys else ())):
            peer = self._own_peer(child)
            if peer in child.initial_peers and peer not in self._peers and child.parents:
                initial, shifts = None, planned_shifts(catalog, child)
                if is_final:
                    initial = initial_state(catalog, child, machines)
                    _, shifts = align_clocks(catalog, child, machines)
                children.append(ChildCopy(child.id, peer, child.start, child.end, initial))
                sources = tuple(map(ParentCopy, child.parents, shifts))
        if tuple(children) == local.copy:
            return
        local.copy = tuple(children)
        local.split = (Split.HANDED_OVER if is_final else Split.COPYING) if children else Split.NONE
        local.copy_rounds = (
            CopyRounds(parents, self._now_ms) if local.split is Split.COPYING else None
        )
        self._outbox.to_state_writer.append(CopyState(record.id, local.copy, sources))
        for region, peer, *_ in children if is_final else ():
            peers = tuple(parent.replica.server_id for parent in parents)
            self._peers[peer] = _LocalPeer(region, Phase.CREATING, peers)

    def _own_peer(self, record: RegionRecord) -> int:
        """Return the ID of the region's newest replica on this store, or 0 if there is none."""
        return max((peer.id for peer in record.peers if peer.store == self._store), default=0)

    def _start(self, region: int, peer: int) -> None:
        setup = self._setup
        state, factory = setup.open_state(peer), setup.machine_factory(region)
        snapshot = state.last_included
        index = snapshot.last_included_index
        self.run(RegionSetup(region, peer, state, snapshot, index, factory, setup.hash_check_ms))
        record = self._system.machine.catalog.regions.regions.get(region)
        campaigns = record is not None and record.preferred_leader == node_of(peer)
        self._outbox.to_raft.append(StartPeer(region, peer, snapshot, campaigns))
        self.created += 1
        setup.log_event("peer_started", region=region)
        if not self._has_room_for_split():
            setup.log_event("address_space_full", "warning", peers=len(self._peers))

    def _stop(self, peer: int, local: _LocalPeer, *, is_kept: bool) -> None:
        if local.phase is Phase.RUNNING:
            self._regions.pop(local.region).stop()
            del self.meters[local.region]
            self._splitting.pop(peer, None)
            self._on_stopped(local.region)
        local.phase, local.is_kept = Phase.STOPPING, is_kept
        self._outbox.to_raft.append(StopPeer(local.region, peer, deletes_log=not is_kept))

    def _stop_all(self) -> None:
        # The data may have writes that a recovered region lacks, so it stays for the operator.
        self._is_store_removed = True
        self._setup.log_event("store_removed", "warning", regions=len(self.meters))
        for peer, local in self._peers.items():
            if local.phase is Phase.RUNNING:
                self._stop(peer, local, is_kept=True)

    def _on_deleted(self, peer: int) -> None:
        local = self._peers[peer]
        local.phase = Phase.DAMAGED
        if not local.is_kept:
            del self._peers[peer]
            self.deleted += 1
            self._setup.log_event("peer_deleted", region=local.region)
        for child in [each for each, other in self._peers.items() if peer in other.parents]:
            # The StateWriter has abandoned the copy.
            if first := self._peers.get(self._peers.pop(child).parents[0]):
                first.split = Split.COPYING


def _close_or_reopen(region: Region, record: RegionRecord) -> bool:
    """Make a region follow `record.is_closing`, and return whether it is closed and drained."""
    transactions = region.machine.transactions
    is_outdated = transactions.closed_in < record.generation and record.state < RegionState.SEALING
    if is_outdated and (record.is_closing or transactions.is_closing):
        region.propose_internal([encode(SetClosed(record.generation, int(record.is_closing)))])
    return transactions.closed_in == record.generation and transactions.is_drained


def _is_seal_flushed(region: Region) -> bool:
    sealed_index = region.machine.shard.sealed_index if region.machine.shard else 0
    return 0 < sealed_index <= region.state.applied_index


def _desired_peers(record: RegionRecord, dropped: list[int]) -> DesiredPeers:
    """`dropped` lists the members that left the catalog before their Raft group removed them."""
    return DesiredPeers(
        record.id,
        tuple(peer.id for peer in record.desired_peers),
        (*(peer.id for peer in record.peers if peer.is_leaving), *dropped),
        record.preferred_leader,
        record.is_recovering,
    )


def _region_of(catalog: RegionCatalog, peer: int) -> int:
    records = catalog.regions.values()
    return next(
        (each.id for each in records for one in each.peers if one.id == peer), SYSTEM_REGION
    )
