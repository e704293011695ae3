"""Decides which regions to place, repair, split, merge, move and drop.

The controller runs on the leader of the system region, the Raft group that stores the catalog of
all regions. It reads that catalog and the nodes' status reports, and returns commands that change
the catalog.

The reports are not replicated. A new leader starts without any and restarts all timers, so a
failover can delay a decision but never hasten it. Each command carries the version (`generation`)
of the catalog record that it was based on, and has no effect if that record has since changed.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import filterfalse, pairwise, product
from operator import attrgetter
from typing import NamedTuple

from ...messages.hello import node_of
from ...messages.regions import (
    CRAMPED,
    DAMAGED,
    DIVIDES_LOAD,
    DRAINED,
    GAINING,
    LEADS,
    PREPARED,
    SCANNED,
    SEALED,
    SERVING,
    STORE_PEERS_MAX,
    VOTES,
    WAITING,
    WATCHED,
    Boundary,
    PeerReport,
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    StoreStatus,
)
from ..commands.command import Command, Key, Name, Signed
from ..commands.regions import (
    AdvanceRegion,
    CancelMove,
    DropPeer,
    DropRegion,
    MovePeer,
    PlaceRegion,
    SetRegionLeader,
    SetSpaceFull,
    SplitRegion,
    StartMerge,
)
from . import balance
from .settings import LOAD_MAX_DEFAULT, PlacementSettings
from .sizing import REGIONS_PER_NODE_MAX, SIZING_LEVEL, SpaceShape, size_bounds

DOWN_REPORTS = 4
"""A store counts as down after this many missed reports, and gets no new peers or leaders."""

SPLIT_PEERS_MAX = STORE_PEERS_MAX * 3 // 4
"""Automatic splits stop at this many peers on a store, which leaves room for repairs."""

SEALED_PEERS_MAX = 16
"""Beyond SPLIT_PEERS_MAX, merges pause while a store has this many sealed peers."""

SMALL_SHARE, IDLE_SHARE = 1 / 4, 1 / 100
"""Neighbors merge if together they stay within these shares of the lowest size and load limits."""

BUSY_SHARE, BUSY_REPORTS, CALM_REPORTS = 1 / 10, 10, 60
"""A region becomes *busy* once it has exceeded this share of the load limit for BUSY_REPORTS.

It stays busy until it has had less than half of that load for CALM_REPORTS. Busy regions get
different leaders, so every change may cause a transfer.
"""

CHANGES_PER_STORE_MAX = 2
"""The maximum number of concurrent splits, merges and incoming peers on one store."""

PREPARE_REPORTS = 60
"""How many report intervals a split waits for a copy that lacks room or makes no progress."""

SHORT_HISTORY_MS = 60_000
"""How long a sealed region is kept if it takes more disk space than its stores can spare."""

DISK_FACTOR = 2
"""A region is assumed to take this multiple of the size of its keys and values on disk."""


class Cluster(NamedTuple):
    """The placement controller's input: the catalog of regions, the nodes and their limits."""

    catalog: RegionCatalog
    servers: Collection[int]  # the members of the system region
    draining: Collection[int] = ()  # the nodes that are being removed
    hosts: Mapping[int, str] = {}  # by node; a node that is missing has a host of its own
    history_ms: int = 0  # how long sealed regions stay readable
    space_bytes_max: int = 0  # 0 for no quota
    reserved: Collection[int] = ()  # the servers that are about to be restarted or wiped
    is_restoring: bool = False  # empty regions are about to be filled from a backup
    zones: Mapping[int, str] = {}  # by node; a node that is missing counts its host as its zone
    feature_level: int = 1
    sealed_bytes_max: int | None = None  # the disk space that sealed regions may keep on a node

    def location(self, node: int) -> balance.Location:
        host = self.hosts.get(node) or f"node {node}"
        return balance.Location(self.zones.get(node) or host, host)

    def crowding(self, nodes: Iterable[int]) -> balance.Crowding:
        """Return how crowded a region with replicas on these nodes would be."""
        return balance.crowding([self.location(node) for node in nodes])


class Controller:
    """Decides when to split regions, replace failed replicas and rebalance them across nodes."""

    def __init__(self, settings: PlacementSettings) -> None:
        self.settings = settings
        self.statuses: dict[int, tuple[StoreStatus, int]] = {}  # by store, with the arrival time
        self._since_ms: dict[tuple[object, ...], int] = {}
        self.merging: set[int] = set()  # the regions that the last decision wanted to merge
        self.busy: set[int] = set()  # the regions that it found busy
        self.cramped: dict[int, set[int]] = {}  # by node, the regions that it has no room to copy

    def on_report(self, store: int, status: StoreStatus, now_ms: int) -> bool:
        """Record a store's report, and return whether it changed enough to run `decide` now."""
        earlier = self.statuses.get(store)
        self.statuses[store] = status, now_ms
        return earlier is None or _milestones(earlier[0]) != _milestones(status)

    def decide(self, cluster: Cluster, now_ms: int) -> list[Command]:
        """Return the catalog commands to propose. Call this again once they have been applied."""
        self.statuses = {key: each for key, each in self.statuses.items() if key in cluster.servers}
        decision = _Decision(self, cluster, self._since_ms, now_ms)
        commands = list(decision.commands())
        self._since_ms, self.merging = decision.since_ms, decision.merging
        self.busy = set(decision.busy)
        self.cramped = dict(decision.cramped)
        return commands


def _milestones(status: StoreStatus) -> list[tuple[object, ...]]:
    return [(each.peer, each.flags, each.generation, each.removed) for each in status.peers]


def _leader(reports: list[PeerReport]) -> PeerReport | None:
    """Return the report of a region's leader in the latest reported term, or None."""
    term = max(map(attrgetter("term"), reports), default=0)
    return next((each for each in reports if each.flags & LEADS and each.term == term), None)


def _size(reports: list[PeerReport]) -> int:
    """Return a region's size, as reported by its most up-to-date peer."""
    return max(reports, key=attrgetter("applied_index")).size if reports else 0


def _nodes(record: RegionRecord) -> set[int]:
    return {peer.node for peer in record.peers}


class _Decision:
    """One run of the controller, which derives commands from the catalog and store reports."""

    def __init__(
        self,
        controller: Controller,
        cluster: Cluster,
        since_ms: Mapping[tuple[object, ...], int],
        now_ms: int,
    ) -> None:
        self.since_ms: dict[tuple[object, ...], int] = {}  # when each current condition began
        self.merging: set[int] = set()
        self.cramped: defaultdict[int, set[int]] = defaultdict(set)
        self._earlier_since_ms = since_ms
        self._settings = settings = controller.settings
        self._cluster = cluster
        self._records = cluster.catalog.regions
        self._now_ms = now_ms
        self._free_bytes: dict[int, int] = {}  # by store, for those that are up
        self._reports: dict[int, PeerReport] = {}  # by peer, from those stores
        self._reported_at_ms: dict[int, int] = {}  # by node, for those stores
        for store, (status, at_ms) in controller.statuses.items():
            if now_ms - at_ms < DOWN_REPORTS * settings.report_ms:
                self._free_bytes[store] = status.free_bytes
                self._reported_at_ms[node_of(store)] = at_ms
                own = (each for each in status.peers if node_of(each.peer) == node_of(store))
                self._reports |= {report.peer: report for report in own}
        silent = [store for store in cluster.servers if store not in self._free_bytes]
        self._silent_ms = {store: self._duration_ms("silent", store) for store in silent}
        self._unheard = [store for store in silent if store not in controller.statuses]
        self._region_reports = {each.id: self._reports_of(each) for each in self._records.values()}
        self._sizes = {region: _size(each) for region, each in self._region_reports.items()}
        self._leaders = {region: _leader(each) for region, each in self._region_reports.items()}
        self._nodes = set(map(node_of, cluster.servers)).difference(cluster.draining)
        self._changes: Counter[int] = Counter()  # by node
        self._stores = self._usable_stores()
        self._held = {record.id for record in self._records.values() if self._is_held(record)}
        self._load_max = settings.region_load_max or LOAD_MAX_DEFAULT
        self._serving = [record for record in self._records.values() if record.state in SERVING]
        # A node that is down may be about to be replaced. Splits and moves that only even out the
        # sizes wait, because they would hold up the repairs for as long as they copy.
        self._may_need_repairs = any(map(self._has_silent_peer, self._serving))
        self._earlier_busy = controller.busy
        self.busy = {record.id: record for record in self._serving if self._is_busy(record)}
        self._shapes = {space: self._shape_of(space) for space in cluster.catalog.spaces}
        self._excess_history = self._find_excess_history()

    def commands(self) -> Iterator[Command]:
        settled: list[RegionRecord] = []
        is_quiet = True
        # A store takes few new peers at a time, and current keys matter more than history.
        records = sorted(self._records.values(), key=lambda each: each.state is RegionState.SEALED)
        for record in records:
            commands = list(self._required(record))
            is_quiet = is_quiet and not commands
            yield from commands
            if not commands and self._is_settled(record):
                settled.append(record)
        yield from self._check_quotas()
        pairs = self._pairs_to_merge()
        self.merging = {record.id for pair in pairs for record in pair}
        changes = [command for pair in pairs for command in self._merge(*pair)]
        for record in sorted(settled, key=lambda each: -self._sizes[each.id]):
            changes += self._split(record)
        yield from changes
        if self._settings.balance and is_quiet and not changes and not self._awaits_reports():
            yield from self._balance([each for each in settled if each.id not in self.merging])

    # What the stores report

    def _duration_ms(self, *condition: object) -> int:
        """Record that `condition` holds, and return for how many milliseconds it has held.

        The timer resets if a run of the controller does not call this with the same condition.
        """
        self.since_ms[condition] = self._earlier_since_ms.get(condition, self._now_ms)
        return self._now_ms - self.since_ms[condition]

    def _awaits_reports(self) -> bool:
        """Return whether a node has not reported its status to this leader yet, but soon may.

        A node is given two reporting intervals to do so.
        """
        return any(self._silent_ms[store] < 2 * self._settings.report_ms for store in self._unheard)

    def _reports_of(self, record: RegionRecord) -> list[PeerReport]:
        return [self._reports[peer.id] for peer in record.peers if peer.id in self._reports]

    def _has_flag(self, peer: RegionPeer, flag: int) -> bool:
        return peer.id in self._reports and bool(self._reports[peer.id].flags & flag)

    def _is_gone(self, peer: RegionPeer) -> bool:
        """Return whether a replica is damaged, or its store is no longer a cluster member."""
        return peer.store not in self._cluster.servers or self._has_flag(peer, DAMAGED)

    def _must_leave(self, peer: RegionPeer) -> bool:
        is_dead = self._silent_ms.get(peer.store, -1) >= self._settings.store_timeout_ms
        return is_dead or self._is_gone(peer) or peer.node in self._cluster.draining

    def _has_silent_peer(self, record: RegionRecord) -> bool:
        """Return whether a region has a peer on a store that is down, and a leader to repair it."""
        is_any_down = any(peer.store in self._silent_ms for peer in record.peers)
        return is_any_down and self._leaders[record.id] is not None

    def _is_settled(self, record: RegionRecord) -> bool:
        """Return whether a region is healthy, and no change is in progress."""
        leader = self._leaders[record.id]
        is_current = leader is not None and leader.generation == record.generation
        return (
            is_current
            and record.state is RegionState.ACTIVE
            and all(
                self._has_flag(peer, VOTES) and not peer.is_leaving and peer.node in self._stores
                for peer in record.peers
            )
        )

    def _can_drain(self, record: RegionRecord) -> bool:
        """Return whether a region, and its partner in a merge, can finish their transactions."""
        leaders = (self._leaders[each.id] for each in self._cluster.catalog.partners(record))
        return all(leader and not leader.flags & WAITING for leader in leaders)

    def _is_drained(self, record: RegionRecord) -> bool:
        leader = self._leaders[record.id]
        return bool(leader and leader.flags & DRAINED and leader.generation == record.generation)

    def _usable_stores(self) -> dict[int, balance.StoreLoad]:
        """Return a dict from node ID to current load, for the nodes that can take new replicas.

        Those are the nodes that are up, and are not about to be removed or stopped. As a side
        effect, this counts each node's ongoing region splits and replica moves in `self._changes`.
        """
        sizes, peers = Counter[int](), Counter[int]()
        for record in self._records.values():
            peers.update(peer.node for peer in record.peers)
            is_splitting = record.state in (RegionState.SPLITTING, RegionState.SEALING)
            is_splitting = (
                is_splitting and self._acts_for_partners(record) and self._can_drain(record)
            )
            if record.state is not RegionState.PENDING:
                # A change that cannot finish must not block repairs on its node.
                can_finish = self._leaders[record.id] is not None
                for peer in filterfalse(self._is_gone, record.desired_peers):
                    sizes[peer.node] += self._weight(record) if record.state in SERVING else 0
                    is_new = peer.id not in record.initial_peers and not self._has_flag(peer, VOTES)
                    self._changes[peer.node] += can_finish and (is_splitting or is_new)
        ids = Counter(map(node_of, self._cluster.servers))
        return {
            node: balance.StoreLoad(
                node, self._cluster.location(node), sizes[node], peers[node], free_bytes
            )
            for store, free_bytes in sorted(self._free_bytes.items())
            if ids[node := node_of(store)] == 1 and node not in self._cluster.draining
            if store not in self._cluster.reserved
        }

    def _acts_for_partners(self, record: RegionRecord) -> bool:
        """Return False for one parent of a merge, because a single command advances both."""
        return record.id == min(each.id for each in self._cluster.catalog.partners(record))

    def _weight(self, record: RegionRecord) -> int:
        return self._sizes[record.id] + self._settings.peer_overhead_bytes

    def _load(self, record: RegionRecord) -> int:
        return max((report.load for report in self._region_reports[record.id]), default=0)

    def _is_busy(self, record: RegionRecord) -> bool:
        if self._cluster.feature_level < SIZING_LEVEL:
            return False
        share = self._load(record) / self._load_max
        if self._earlier_busy.isdisjoint((record.id, *record.parents)):
            return share > BUSY_SHARE and self._has_lasted(BUSY_REPORTS, "busy", record.id)
        return not (share < BUSY_SHARE / 2 and self._has_lasted(CALM_REPORTS, "calm", record.id))

    def _has_lasted(self, reports: int, *condition: object) -> bool:
        return self._duration_ms(*condition) >= reports * self._settings.report_ms

    def _shape_of(self, space: bytes) -> SpaceShape:
        serving = [record.id for record in self._serving if record.space == space]
        has_reports = all(self._leaders[region] for region in serving)
        # A restore fills one region after another, so the first would look too large.
        is_known = has_reports and not self._cluster.is_restoring and not self._may_need_repairs
        records = self._records.values()
        return SpaceShape(
            size=sum(self._sizes[region] for region in serving) if is_known else None,
            regions=sum(record.space == space and not record.children for record in records),
            nodes=max(1, len(self._nodes)),
            bounds=size_bounds(self._settings, self._cluster.feature_level),
        )

    # Changes that a region needs

    def _required(self, record: RegionRecord) -> Iterator[Command]:
        is_dropping = self._cluster.catalog.spaces[record.space].is_dropping
        region, generation = record.id, record.generation
        removed = {peer for report in self._region_reports[region] for peer in report.removed}
        departed = [peer for peer in record.peers if peer.id in removed]
        if record.state is RegionState.SEALED:
            self._duration_ms("sealed", region)
            children = filter(None, map(self._records.get, record.children))
            if not self._leaders[region] and all(map(self._is_established, children)):
                self._duration_ms("leaderless", region)
        if departed and not record.is_recovering:  # a recovery may start from a removed peer
            yield from (DropPeer(region, peer.id) for peer in departed)
        elif record.state is RegionState.PENDING:
            if not (record.peers or record.parents):
                yield from [DropRegion(region)] if is_dropping else self._place(record)
        elif record.state is RegionState.ACTIVE:
            seal = AdvanceRegion(region, generation, RegionState.SEALING)
            yield from [seal] if is_dropping else self._repair(record)
        elif record.state is RegionState.SEALED:
            yield from self._retire(record, is_dropping=is_dropping)
        elif state := self._next_state(record, is_dropping=is_dropping):
            closes = state is RegionState.SPLITTING and not record.is_closing
            yield AdvanceRegion(region, generation, state, int(closes))

    def _next_state(self, record: RegionRecord, *, is_dropping: bool) -> RegionState | None:
        if not self._acts_for_partners(record):
            return None
        if record.state is RegionState.SPLITTING:
            return RegionState.ACTIVE if is_dropping else self._after_preparing(record)
        are_sealed = all(
            any(self._has_flag(peer, SEALED) for peer in parent.peers)
            for parent in self._cluster.catalog.partners(record)
        )
        return RegionState.SEALED if are_sealed else None

    def _place(self, record: RegionRecord) -> Iterator[Command]:
        if self._awaits_reports():
            return
        nodes: list[int] = []
        while len(nodes) < self._replicas(record) and (node := self._take_store(record, nodes)):
            nodes.append(node)
        # Without a peer to spare, a store that died after its last report would cost the quorum.
        pending_since_ms = self._now_ms - self._duration_ms("pending", record.id)
        if len(nodes) < self._replicas(record):
            nodes = [node for node in nodes if self._reported_at_ms[node] > pending_since_ms]
        # With fewer peers, the region would acknowledge writes that a minority of stores can lose.
        if 2 * len(nodes) > self._replicas(record):
            leaders = self._leader_counts(self._serving)
            yield PlaceRegion(record.id, tuple(sorted(nodes, key=leaders.__getitem__)))

    def _replicas(self, record: RegionRecord) -> int:
        return min(self._cluster.catalog.spaces[record.space].replicas, len(self._nodes))

    def _stores_with_space(
        self, record: RegionRecord, excluded: set[int]
    ) -> list[balance.StoreLoad]:
        return [
            store
            for node, store in self._stores.items()
            if node not in excluded
            if store.peers < STORE_PEERS_MAX and store.free_bytes > self._sizes[record.id]
        ]

    def _take_store(
        self, record: RegionRecord, others: Collection[int], excluded: Collection[int] = ()
    ) -> int:
        """Choose a node for a new replica of a region, and return the node's ID, or 0 if none fits.

        The replica is counted toward that node's load, so that later choices account for it.
        `others` lists the nodes of the region's other replicas. Neither they nor `excluded` nodes
        are chosen.
        """
        candidates = self._stores_with_space(record, {*others, *excluded})
        store = balance.best_store(candidates, [self._cluster.location(node) for node in others])
        if store is None or (record.peers and self._changes[store.node] >= CHANGES_PER_STORE_MAX):
            return 0
        size = store.size + self._weight(record)
        self._stores[store.node] = store._replace(size=size, peers=store.peers + 1)
        self._changes[store.node] += 1
        return store.node

    def _repair(self, record: RegionRecord) -> Iterator[Command]:
        """Yield at most one command to repair a region.

        The command replaces or removes a replica that has failed or whose node is being removed, or
        adds a missing replica. Otherwise, if the region's preferred leader is down, it makes the
        current leader the preferred one.
        """
        leader, desired = self._leaders[record.id], record.desired_peers
        if leader is None or self._awaits_reports():
            return
        # Lost peers come first, then those that may be learners, which hold up all other changes.
        failed = min(
            filter(self._must_leave, desired),
            key=lambda peer: (not self._is_gone(peer), self._has_flag(peer, VOTES), -peer.id),
            default=None,
        )
        others = [peer.node for peer in desired if peer != failed]
        if command := self._replace_peer(record, failed, others):
            yield command
            return
        node = node_of(leader.peer)
        is_up = any(
            peer.node == record.preferred_leader and peer.store in self._free_bytes
            for peer in desired
        )
        if not is_up and node in others:
            yield SetRegionLeader(record.id, record.generation, node)

    def _replace_peer(
        self, record: RegionRecord, failed: RegionPeer | None, others: list[int]
    ) -> Command | None:
        """Return a command that replaces `failed` or adds a missing replica, if one is possible.

        `others` lists the nodes of the replicas that stay.
        """
        region, generation = record.id, record.generation
        if len(others) >= self._replicas(record):
            return MovePeer(region, generation, failed.node, 0) if failed and others else None
        # A store runs one peer per region, so a node can replace only a peer whose data is gone.
        occupied = {peer.node for peer in record.peers if not self._is_gone(peer)}
        if target := self._take_store(record, others, occupied):
            return MovePeer(region, generation, failed.node if failed else 0, target)
        if failed is None or self._stores_with_space(record, {*others, *occupied}):
            return None  # a store can take the replica once its other changes have finished
        return self._unblock_move(record, failed)

    def _unblock_move(self, record: RegionRecord, failed: RegionPeer) -> Command | None:
        """Return a command that ends a move's wait for `failed`, which no store can replace.

        A move finishes only once all new replicas have caught up, which `failed` may never do.
        """
        if self._has_flag(failed, VOTES):
            return None
        for peer in filterfalse(self._is_gone, record.retainable_peers):
            is_draining_voter = peer.node in self._cluster.draining and self._has_flag(peer, VOTES)
            if peer.node in self._stores or is_draining_voter:
                return CancelMove(record.id, record.generation, peer.node, failed.node)
        # The replacement of a lost replica cannot be cancelled, so it proceeds without `failed`.
        is_replacing = any(peer.is_leaving and peer.node in self._stores for peer in record.peers)
        is_down = failed.store not in self._free_bytes or self._is_gone(failed)
        may_be_learner = failed.id not in record.initial_peers
        if is_replacing and is_down and may_be_learner and len(record.desired_peers) > 1:
            return MovePeer(record.id, record.generation, failed.node, 0)
        return None

    def _after_preparing(self, record: RegionRecord) -> RegionState | None:
        """Return the next state of a region whose replicas are copying their keys to children.

        The result is SPLITTING to close it to new transactions or to reopen it, SEALING to stop
        writes and finish the change, ACTIVE to abandon it, or None to keep waiting.
        """
        parents = self._cluster.catalog.partners(record)
        peers = [peer for parent in parents for peer in parent.peers]
        if any(map(self._must_leave, peers)):
            return RegionState.ACTIVE  # its peers cannot change during the copy
        if record.is_closing:  # a seal cannot be undone, so nothing may be left to wait for
            if all(map(self._is_drained, parents)):
                return RegionState.SEALING
            return None if self._can_drain(record) else RegionState.SPLITTING
        waiting = [peer for peer in peers if not self._has_flag(peer, PREPARED)]
        has_majority = 2 * len({peer.store for peer in waiting}) < len(record.peers)
        if has_majority:  # it does not wait for stores that are down or full
            waiting = [peer for peer in waiting if self._free_bytes.get(peer.store)]
        if cramped := [peer.node for peer in waiting if self._cannot_fit_copy(peer)]:
            self._note_cramped(parents, cramped)
            return RegionState.ACTIVE if self._is_overdue("full", record) else None
        if not has_majority or any(self._has_flag(peer, GAINING) for peer in waiting):
            return None
        is_ready = not waiting or self._is_overdue("prepared", record)
        return RegionState.SPLITTING if is_ready and self._can_drain(record) else None

    def _cannot_fit_copy(self, peer: RegionPeer) -> bool:
        return self._has_flag(peer, CRAMPED) or self._free_bytes.get(peer.store) == 0

    def _is_overdue(self, condition: str, record: RegionRecord) -> bool:
        waited_ms = self._duration_ms(condition, record.id, record.generation)
        return waited_ms >= PREPARE_REPORTS * self._settings.report_ms

    def _retire(self, record: RegionRecord, *, is_dropping: bool) -> Iterator[Command]:
        """Yield the commands that clean up a sealed region.

        The region is deleted once the regions that replace it no longer need its data and, unless
        the space is being dropped, its history has expired. While only its history is needed, it is
        repaired like an active region.
        """
        children = filter(None, map(self._records.get, record.children))
        is_needed = not all(map(self._is_established, children))
        is_expired = is_dropping or self._has_expired(record)
        if is_expired and not is_needed and not self._cluster.catalog.has_older_history(record):
            yield DropRegion(record.id)
        elif gone := list(filter(self._is_gone, record.peers)):
            yield from (DropPeer(record.id, peer.id) for peer in gone)
        elif not is_needed:
            yield from self._repair(record) if self._leaders[record.id] else self._abandon(record)

    def _has_expired(self, record: RegionRecord) -> bool:
        age_ms, history_ms = self._duration_ms("sealed", record.id), self._cluster.history_ms
        if any(self._is_short_of_room(record, peer) for peer in record.peers):
            return age_ms >= min(history_ms, SHORT_HISTORY_MS)
        peers = [peer for each in self._cluster.catalog.partners(record) for peer in each.peers]
        is_watched = any(self._has_flag(peer, WATCHED) for peer in peers)
        if record.id in self._excess_history and not is_watched:
            history_ms = min(history_ms, SHORT_HISTORY_MS)
        return age_ms >= history_ms and not any(self._has_flag(peer, SCANNED) for peer in peers)

    def _find_excess_history(self) -> set[int]:
        """Return the sealed regions that do not fit into `sealed_bytes_max` beside newer ones."""
        bytes_max = self._cluster.sealed_bytes_max
        excess: set[int] = set()
        if bytes_max is None:
            return excess
        kept_bytes = Counter[int]()  # by node
        sealed = [each for each in self._records.values() if each.state is RegionState.SEALED]
        for record in sorted(sealed, key=attrgetter("children"), reverse=True):
            size = DISK_FACTOR * self._sizes[record.id]
            fits = all(kept_bytes[node] + size <= bytes_max for node in _nodes(record))
            if fits and record.id not in excess:
                kept_bytes.update(dict.fromkeys(_nodes(record), size))
                continue
            for partner in self._cluster.catalog.partners(record):
                excess.update((partner.id, *partner.parents))  # older history has to go first
        return excess

    def _abandon(self, record: RegionRecord) -> Iterator[Command]:
        """Drop the peers that a sealed region cannot replace or update, for lack of a quorum."""
        # This may be only an election. Also, the reports that show the children's data may be from
        # stores that died with the leader, so a peer could be the last copy of the keys.
        if self._duration_ms("leaderless", record.id) < DOWN_REPORTS * self._settings.report_ms:
            return
        for peer in record.peers:
            # An unsealed peer may never be sealed, which blocks its children.
            is_stranded = peer.id in self._reports and not self._has_flag(peer, SEALED)
            if is_stranded or self._must_leave(peer):
                yield DropPeer(record.id, peer.id)

    def _is_short_of_room(self, record: RegionRecord, peer: RegionPeer) -> bool:
        store = self._stores.get(peer.node)
        return store is not None and (
            store.free_bytes <= DISK_FACTOR * self._sizes[record.id]
            or store.peers + 2 > SPLIT_PEERS_MAX
        )

    def _is_established(self, record: RegionRecord) -> bool:
        """Return whether a region created by a split no longer needs the original region's data.

        This is the case once the new region has committed a log entry.
        """
        has_committed = any(report.applied_index > 1 for report in self._region_reports[record.id])
        return has_committed or record.state is RegionState.SEALED

    def _check_quotas(self) -> Iterator[Command]:
        sizes: defaultdict[bytes, int] = defaultdict(int)
        for record in self._records.values():
            if record.state not in (RegionState.PENDING, RegionState.SEALED):
                sizes[record.space] += self._sizes[record.id]
        for name, space in self._cluster.catalog.spaces.items():
            is_full = 0 < self._cluster.space_bytes_max < sizes[name]
            if is_full != space.is_full and (is_full or not self._awaits_reports()):
                yield SetSpaceFull(Name(name), int(is_full))

    # Optional changes

    def _split(self, record: RegionRecord) -> Iterator[Command]:
        leader = self._leaders[record.id]
        if leader is None or not leader.split_key or not self._can_drain(record):
            return
        nodes = _nodes(record)
        if any(self._changes[node] >= CHANGES_PER_STORE_MAX for node in nodes):
            return
        if not self._should_split(record, leader) or not self._check_room([record], nodes):
            return
        if any(self._is_short_of_room(record, peer) for peer in record.peers):
            return
        self._changes.update(nodes)
        shape = self._shapes[record.space]
        self._shapes[record.space] = shape._replace(regions=shape.regions + 1)
        yield SplitRegion(
            Name(record.space), Key(leader.split_key), record.generation, is_automatic=1
        )

    def _check_room(self, parents: list[RegionRecord], nodes: set[int]) -> bool:
        """Return whether `nodes` have the disk space to copy regions, and note those that don't."""
        size = sum(self._sizes[parent.id] for parent in parents)
        peers = [peer for parent in parents for peer in parent.peers if peer.node in nodes]
        cramped = {peer.node for peer in peers if self._has_flag(peer, CRAMPED)}
        cramped |= {node for node in nodes if self._stores[node].free_bytes <= DISK_FACTOR * size}
        self._note_cramped(parents, cramped)
        return not cramped

    def _note_cramped(self, parents: list[RegionRecord], nodes: Iterable[int]) -> None:
        for node in nodes:
            self.cramped[node].update(parent.id for parent in parents)

    def _should_split(self, record: RegionRecord, leader: PeerReport) -> bool:
        if self._cluster.feature_level < SIZING_LEVEL:
            return True  # a leader reports a split key only once it has exceeded a fixed limit
        if leader.flags & DIVIDES_LOAD:  # such a key may hardly divide the data
            return self._can_share_load(record)
        return leader.size > self._shapes[record.space].size_limit

    def _can_share_load(self, record: RegionRecord) -> bool:
        """Return whether another node is free to lead half of a hot region."""
        if not self._settings.balance or any(self._changes.values()):
            return False  # a change in progress may be about to give that node work
        if self._leader_counts(self.busy.values()).get(record.preferred_leader) != 1:
            return False  # its leader has other busy regions, so a transfer comes first
        return record.id in self.busy and len(self.busy) < len(self._stores)

    def _pairs_to_merge(self) -> list[tuple[RegionRecord, RegionRecord]]:
        """Return the neighbors that should merge next. No region is in two pairs."""
        serving = sorted(self._serving, key=attrgetter("space", "start"))
        spaces = self._cluster.catalog.spaces
        neighbors = [
            (left, right)
            for left, right in pairwise(serving)
            if left.space == right.space and not spaces[left.space].is_dropping
        ]
        # The oldest go first, or one region would be copied again for each of its neighbors.
        neighbors.sort(key=lambda pair: max(each.id for each in pair))
        wanted = [pair for pair in neighbors if self._should_merge(*pair)]
        for space in filter(self._must_merge_down, spaces):
            own = [pair for pair in neighbors if pair[0].space == space]
            wanted += [pair for pair in own if self._is_surplus(*pair)][:1]
        pairs, free = [], {each.id for each in serving if each.state is RegionState.ACTIVE}
        for left, right in wanted:
            if {left.id, right.id} <= free:
                free -= {left.id, right.id}
                pairs.append((left, right))
        return pairs

    def _should_merge(self, left: RegionRecord, right: RegionRecord) -> bool:
        """Return whether an operator has asked for a merge, or both regions are small and idle."""
        if right.boundary is not Boundary.AUTOMATIC:
            return right.boundary is Boundary.UNWANTED
        is_idle = self._load(left) + self._load(right) <= IDLE_SHARE * self._load_max
        size = self._sizes[left.id] + self._sizes[right.id]
        is_small = size < SMALL_SHARE * self._shapes[left.space].bounds.lowest
        if not (is_idle and is_small):
            return False
        # The timer belongs to the boundary: a split starts it, and other merges do not reset it.
        is_due = self._is_merge_due("idle", right.space, right.start)
        return is_due and self._held.isdisjoint((left.id, right.id))

    def _must_merge_down(self, space: bytes) -> bool:
        return self._shapes[space].has_too_many_regions and self._is_merge_due("too many", space)

    def _is_merge_due(self, *reason: object) -> bool:
        """Record that a reason for merging holds, and return whether it has held long enough."""
        if self._cluster.is_restoring:
            return False
        return 0 < self._settings.merge_idle_ms <= self._duration_ms(*reason)

    def _is_surplus(self, left: RegionRecord, right: RegionRecord) -> bool:
        """Return whether a space with too many regions can do without the boundary between two."""
        ids = {left.id, right.id}
        are_active = left.state is RegionState.ACTIVE and right.state is RegionState.ACTIVE
        if right.boundary is not Boundary.AUTOMATIC or ids & self._held or not are_active:
            return False
        shape = self._shapes[left.space]
        if ids <= self.busy.keys() and len(self.busy) <= REGIONS_PER_NODE_MAX * shape.nodes:
            return False  # a node could be left without load, and the region would split again
        return shape.allows_merge(self._sizes[left.id] + self._sizes[right.id])

    def _merge(self, left: RegionRecord, right: RegionRecord) -> Iterator[Command]:
        """Move one peer of a region to its neighbor's stores, or start the merge.

        The region that is spread better stays where it is, or else the larger one.
        """
        if not all(self._is_settled(each) and self._can_drain(each) for each in (left, right)):
            return
        crowding = self._cluster.crowding
        staying, moving = sorted(
            (left, right), key=lambda each: (crowding(_nodes(each)), -self._sizes[each.id])
        )
        sources = _nodes(moving)
        targets = _nodes(staying)
        if len(sources) != len(targets) or not self._check_room([left, right], targets):
            return
        if not all(map(self._can_merge, targets)):
            return
        if sources != targets:
            # An arbitrary move could put two replicas into one zone until the next move.
            _, source, target = min(
                (crowding((sources - {source}) | {target}), source, target)
                for source, target in product(sources - targets, targets - sources)
            )
            self._changes[target] += 1
            yield MovePeer(moving.id, moving.generation, source, target)
            return
        self._changes.update(targets)
        (left_revision, left_ms), (right_revision, right_ms) = map(self._progress, (left, right))
        lead = Signed(left_revision - right_revision), Signed(left_ms - right_ms)
        yield StartMerge(left.id, left.generation, right.id, right.generation, *lead)

    def _can_merge(self, node: int) -> bool:
        store = self._stores[node]
        if self._changes[node] >= CHANGES_PER_STORE_MAX:
            return False
        # A merge adds a peer until its parents are dropped, but a crowded store needs it most.
        sealed = (each for each in self._records.values() if each.state is RegionState.SEALED)
        count = sum(peer.node == node for each in sealed for peer in each.peers)
        return store.peers < (STORE_PEERS_MAX if count < SEALED_PEERS_MAX else SPLIT_PEERS_MAX)

    def _progress(self, record: RegionRecord) -> tuple[int, int]:
        """Estimate the current revision and clock of a settled region."""
        leader = self._leaders[record.id]
        assert leader is not None
        age_ms = self._now_ms - self._reported_at_ms[node_of(leader.peer)]
        return leader.revision, leader.clock_ms + age_ms

    def _leader_counts(self, records: Iterable[RegionRecord]) -> dict[int, int]:
        counts = Counter(record.preferred_leader for record in records)
        return {node: counts[node] for node in self._stores}

    def _is_held(self, record: RegionRecord) -> bool:
        generation, hold_ms = record.operator_generation, self._settings.operator_hold_ms
        return generation > 0 and self._duration_ms("operator", record.id, generation) < hold_ms

    def _balance(self, settled: list[RegionRecord]) -> Iterator[Command]:
        """Even out the leaders, or else move one peer."""
        regions = [
            balance.Placed(
                each.id,
                self._weight(each),
                tuple(peer.node for peer in each.peers),
                each.preferred_leader,
            )
            for each in settled
            if each.id not in self._held
        ]
        # The busy regions' leaders are spread first. The others then even out the total numbers.
        groups = [
            self._leader_group(self.busy.values(), [r for r in regions if r.id in self.busy]),
            self._leader_group(self._serving, [r for r in regions if r.id not in self.busy]),
        ]
        for group in groups:
            if transfers := balance.leader_moves(*group):
                for region, _, target in transfers:
                    yield SetRegionLeader(region, self._records[region].generation, target)
                return
        if self._may_need_repairs:
            return
        if move := self._peer_move(regions, groups):
            region, source, target = move
            yield MovePeer(region, self._records[region].generation, source, target)

    def _leader_group(
        self, counted: Iterable[RegionRecord], movable: list[balance.Placed]
    ) -> balance.LeaderGroup:
        counts = self._leader_counts(counted)
        writable = {node: count for node, count in counts.items() if self._stores[node].free_bytes}
        return balance.LeaderGroup(writable, movable)

    def _peer_move(
        self, regions: list[balance.Placed], groups: list[balance.LeaderGroup]
    ) -> balance.Move | None:
        # A store with a change in progress, or with many peers, is treated like a full one.
        stores = {
            node: store._replace(free_bytes=0)
            if self._changes[node] or store.peers >= SPLIT_PEERS_MAX
            else store
            for node, store in self._stores.items()
        }
        keeps_leader = {region for group in groups for region in group.sole_leaderships()}
        move = balance.peer_move(stores, regions, keeps_leader)
        if move or not all(map(self._is_settled, self._serving)):
            return move  # once all have settled, a transfer may be enough to give a node work
        busy, others = groups
        # Only a heavy load is worth copying a region for, such as the larger half of a hot one.
        heavy = [r for r in busy.regions if 2 * self._load(self._records[r.id]) > self._load_max]
        move = balance.move_for_leadership(stores, busy._replace(regions=heavy))
        # A node's only busy region would not be transferred afterwards.
        spare = [r for r in regions if r.id not in keeps_leader]
        return move or balance.move_for_leadership(stores, others._replace(regions=spare))
