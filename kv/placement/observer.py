"""Turns the catalog, the stores' reports and the clock into a `View`.

All of the controller's timers are here, and none depends on what a policy decides.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping

from ...messages.hello import node_of
from ...messages.regions import (
    GAINING,
    NO_ROOM,
    PREPARED,
    SERVING,
    Boundary,
    RegionPeer,
    RegionRecord,
    RegionState,
    StoreStatus,
)
from .balance import StoreLoad
from .health import RegionHealth
from .settings import PlacementSettings
from .sizing import SpaceShape, size_bounds
from .view import DOWN_REPORTS, Cluster, Copy, CopyPhase, ObservedPeer, ObservedRegion, View

AWAITED_REPORTS = 2
"""How many report intervals a controller waits for a store's first report."""

SMALL_SHARE, IDLE_SHARE = 1 / 4, 1 / 100
"""Neighbors merge if together they stay within these shares of the lowest size and load limits."""

BUSY_SHARE, BUSY_REPORTS, CALM_REPORTS = 1 / 10, 10, 60
"""A region becomes *busy* once it has exceeded this share of the load limit for BUSY_REPORTS.

It stays busy until it has had less than half of that load for CALM_REPORTS. Busy regions get
different leaders, so every change may cause a transfer.
"""


class _Stopwatch[K: Hashable]:
    """Measures for how long one condition has held for each of several subjects."""

    def __init__(self) -> None:
        self._since_ms: dict[K, int] = {}

    def update(self, subjects: Iterable[K], now_ms: int) -> dict[K, int]:
        """Return the durations of the subjects for which it holds now, and forget the others."""
        self._since_ms = {each: self._since_ms.get(each, now_ms) for each in subjects}
        return {each: now_ms - since_ms for each, since_ms in self._since_ms.items()}


class RecentReports:
    """The reports of the stores that are up, given each store's last status and its arrival time.

    Attributes:
        up: The status of each store that has reported recently.
        by_peer: The reports in those statuses, by replica ID.
    """

    def __init__(
        self, statuses: Mapping[int, tuple[StoreStatus, int]], report_ms: int, now_ms: int
    ) -> None:
        self.up = {
            store: status
            for store, (status, arrived_ms) in statuses.items()
            if now_ms - arrived_ms < DOWN_REPORTS * report_ms
        }
        self.by_peer = {
            report.peer: report
            for store, status in self.up.items()
            for report in status.peers
            if node_of(report.peer) == node_of(store)
        }

    def health(self, record: RegionRecord) -> RegionHealth:
        """Return a region's health according to these reports."""
        return RegionHealth(record, self.by_peer)


class Observer:
    """Builds a view for each run of the controller, and remembers when each condition began."""

    def __init__(self) -> None:
        self._silent = _Stopwatch[int]()  # by store
        self._loaded = _Stopwatch[int]()  # by region, like the next four
        self._calm = _Stopwatch[int]()
        self._unplaced = _Stopwatch[int]()
        self._sealed = _Stopwatch[int]()
        self._stranded = _Stopwatch[int]()
        self._placed_by_hand = _Stopwatch[tuple[int, int]]()  # by region and generation
        self._in_phase = _Stopwatch[tuple[int, int, CopyPhase]]()  # likewise, and by phase
        self._idle = _Stopwatch[tuple[bytes, bytes]]()  # by space and boundary
        self._too_many_regions = _Stopwatch[bytes]()  # by space
        self._busy = frozenset[int]()

    def observe(
        self,
        cluster: Cluster,
        settings: PlacementSettings,
        statuses: Mapping[int, tuple[StoreStatus, int]],
        now_ms: int,
    ) -> View:
        """Return the current view. `statuses` has each member's last report and its time."""
        view = self._read_reports(cluster, settings, statuses, now_ms)
        self._busy = self._find_busy(view, now_ms)
        return view._replace(
            busy=self._busy,
            held=self._find_held(view, now_ms),
            excess_history=_excess_history(view),
            copies=self._time_copies(view, now_ms),
            unplaced_for_ms=self._unplaced.update(_unplaced_regions(view), now_ms),
            sealed_for_ms=self._sealed.update((each.id for each in view.sealed()), now_ms),
            stranded_for_ms=self._stranded.update(_stranded_regions(view), now_ms),
            idle_for_ms=self._time_idle_neighbors(view, now_ms),
            too_many_regions_for_ms=self._too_many_regions.update(_fragmented_spaces(view), now_ms),
        )

    def _read_reports(
        self,
        cluster: Cluster,
        settings: PlacementSettings,
        statuses: Mapping[int, tuple[StoreStatus, int]],
        now_ms: int,
    ) -> View:
        reports = RecentReports(statuses, settings.report_ms, now_ms)
        up = reports.up
        report_age_ms = {
            node_of(store): now_ms - arrived_ms
            for store, (_, arrived_ms) in statuses.items()
            if store in up
        }
        silent_ms = self._silent.update(set(cluster.servers).difference(up), now_ms)
        timed_out = {store for store, ms in silent_ms.items() if ms >= settings.store_timeout_ms}
        unheard_ms = [ms for store, ms in silent_ms.items() if store not in statuses]
        regions = {
            record.id: _observe_region(cluster, record, reports, timed_out)
            for record in cluster.catalog.regions.values()
        }
        repairable = [
            each.record for each in regions.values() if each.state in SERVING and each.leader
        ]
        return View(
            cluster,
            settings,
            regions,
            _usable_stores(cluster, settings, regions.values(), up),
            _shapes(cluster, settings, regions.values()),
            report_age_ms,
            awaits_reports=any(ms < AWAITED_REPORTS * settings.report_ms for ms in unheard_ms),
            expects_repairs=any(
                peer.store in silent_ms for each in repairable for peer in each.peers
            ),
        )

    def _find_busy(self, view: View, now_ms: int) -> frozenset[int]:
        were_busy = set()
        loaded = []
        calm = []
        for region in view.serving():
            share = region.load / view.settings.full_load
            if not self._busy.isdisjoint((region.id, *region.record.parents)):
                were_busy.add(region.id)
                if share < BUSY_SHARE / 2:
                    calm.append(region.id)
            elif share > BUSY_SHARE:
                loaded.append(region.id)
        report_ms = view.settings.report_ms
        loaded_ms = self._loaded.update(loaded, now_ms)
        calm_ms = self._calm.update(calm, now_ms)
        added = {region for region, ms in loaded_ms.items() if ms >= BUSY_REPORTS * report_ms}
        removed = {region for region, ms in calm_ms.items() if ms >= CALM_REPORTS * report_ms}
        return frozenset((were_busy - removed) | added)

    def _find_held(self, view: View, now_ms: int) -> frozenset[int]:
        records = view.cluster.catalog.regions.values()
        placed = [
            (each.id, each.operator_generation) for each in records if each.operator_generation
        ]
        ages_ms = self._placed_by_hand.update(placed, now_ms)
        hold_ms = view.settings.operator_hold_ms
        return frozenset(region for (region, _), ms in ages_ms.items() if ms < hold_ms)

    def _time_copies(self, view: View, now_ms: int) -> dict[int, Copy]:
        copies = {}
        phases = []
        for region in view.regions.values():
            is_copying = region.state is RegionState.SPLITTING and not region.departed
            if is_copying and view.acts_for_partners(region):
                copies[region.id] = _copy_of(view, region)
                phases.append((region.id, region.record.generation, copies[region.id].phase))
        phase_ms = self._in_phase.update(phases, now_ms)
        return {each: copies[each]._replace(phase_ms=ms) for (each, _, _), ms in phase_ms.items()}

    def _time_idle_neighbors(self, view: View, now_ms: int) -> dict[int, int]:
        # The timer belongs to the boundary: a split starts it, and other merges do not reset it.
        boundaries = {
            (right.record.space, right.record.start): right.id
            for left, right in view.neighbors()
            if _are_small_and_idle(view, left, right)
        }
        idle_ms = self._idle.update(boundaries, now_ms)
        return {region: idle_ms[boundary] for boundary, region in boundaries.items()}


def _observe_region(
    cluster: Cluster, record: RegionRecord, reports: RecentReports, timed_out: set[int]
) -> ObservedRegion:
    health = reports.health(record)
    most_current = health.most_current

    def observe_peer(peer: RegionPeer) -> ObservedPeer:
        report = health.reports.get(peer.id)
        status = reports.up.get(peer.store)
        is_gone = health.is_damaged(peer) or peer.store not in cluster.servers
        is_draining = peer.node in cluster.draining
        return ObservedPeer(
            peer.id,
            peer.node,
            peer.is_leaving,
            flags=report.flags if report else None,
            is_up=status is not None,
            is_disk_full=status is not None and not status.free_bytes,
            is_gone=is_gone,
            must_leave=is_gone or is_draining or peer.store in timed_out,
        )

    removed = {peer for report in health.reports.values() for peer in report.removed}
    if record.is_recovering:
        removed.clear()  # a recovery may start from a removed replica
    return ObservedRegion(
        record,
        tuple(map(observe_peer, record.peers)),
        leader=health.leader,
        size=most_current.size,
        load=health.load,
        departed=tuple(peer.id for peer in record.peers if peer.id in removed),
        has_committed=most_current.applied_index > 1,
    )


def _usable_stores(
    cluster: Cluster,
    settings: PlacementSettings,
    regions: Iterable[ObservedRegion],
    up: Mapping[int, StoreStatus],
) -> dict[int, StoreLoad]:
    sizes = Counter[int]()
    peers = Counter[int]()
    for region in regions:
        for peer in region.peers:
            peers[peer.node] += 1
            if region.state in SERVING and not (peer.is_leaving or peer.is_gone):
                sizes[peer.node] += settings.weight(region.size)
    incarnations = Counter(map(node_of, cluster.servers))
    stores = {}
    for store in sorted(up):
        node = node_of(store)
        is_staying = node not in cluster.draining and store not in cluster.reserved
        if is_staying and incarnations[node] == 1:
            location = cluster.location(node)
            stores[node] = StoreLoad(node, location, sizes[node], peers[node], up[store].free_bytes)
    return stores


def _shapes(
    cluster: Cluster, settings: PlacementSettings, regions: Iterable[ObservedRegion]
) -> dict[bytes, SpaceShape]:
    sizes = Counter[bytes]()
    counts = Counter[bytes]()
    for region in regions:
        if region.state in SERVING:
            sizes[region.record.space] += region.size
        if not region.record.children:
            counts[region.record.space] += 1
    nodes = max(1, len(cluster.staying_nodes))
    bounds = size_bounds(settings)
    return {
        space: SpaceShape(sizes[space], counts[space], nodes, bounds)
        for space in cluster.catalog.spaces
    }


def _copy_of(view: View, region: ObservedRegion) -> Copy:
    peers = [peer for parent in view.partners(region) for peer in parent.peers]
    if any(peer.must_leave for peer in peers):
        return Copy(CopyPhase.BROKEN)
    if region.record.is_closing:
        return Copy(CopyPhase.CLOSING)
    awaited = [peer for peer in peers if not peer.has(PREPARED)]
    has_majority = 2 * len({peer.node for peer in awaited}) < len(region.peers)
    if has_majority:
        awaited = [peer for peer in awaited if peer.is_up and not peer.is_disk_full]
    without_room = tuple(peer.node for peer in awaited if peer.has(NO_ROOM) or peer.is_disk_full)
    if without_room:
        return Copy(CopyPhase.NO_ROOM, nodes_without_room=without_room)
    if not has_majority or any(peer.has(GAINING) for peer in awaited):
        return Copy(CopyPhase.COPYING)
    return Copy(CopyPhase.STRAGGLING if awaited else CopyPhase.PREPARED)


def _unplaced_regions(view: View) -> list[int]:
    if view.awaits_reports:
        return []
    return [region.id for region in view.regions.values() if region.is_unplaced]


def _stranded_regions(view: View) -> list[int]:
    leaderless = [region for region in view.sealed() if region.leader is None]
    return [region.id for region in leaderless if not view.is_needed_by_children(region)]


def _fragmented_spaces(view: View) -> list[bytes]:
    if view.cluster.is_restoring:
        return []
    return [space for space, shape in view.shapes.items() if shape.has_too_many_regions]


def _are_small_and_idle(view: View, left: ObservedRegion, right: ObservedRegion) -> bool:
    if view.cluster.is_restoring or right.record.boundary is not Boundary.AUTOMATIC:
        return False
    is_small = left.size + right.size < SMALL_SHARE * view.shapes[left.record.space].bounds.lowest
    return is_small and left.load + right.load <= IDLE_SHARE * view.settings.full_load


def _excess_history(view: View) -> set[int]:
    bytes_max = view.cluster.sealed_bytes_max
    excess: set[int] = set()
    if bytes_max is None:
        return excess
    kept_bytes = Counter[int]()  # by node
    for region in sorted(view.sealed(), key=lambda each: each.record.children, reverse=True):
        fits = all(kept_bytes[node] + region.disk_bytes <= bytes_max for node in region.nodes)
        if fits and region.id not in excess:
            kept_bytes.update(dict.fromkeys(region.nodes, region.disk_bytes))
            continue
        for partner in view.partners(region):
            excess.update((partner.id, *partner.record.parents))  # older history has to go first
    return excess
