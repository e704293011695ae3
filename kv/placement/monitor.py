"""Describes the regions: metrics, the controller's log, and the health of their replicas.

Nothing here affects the controller's decisions.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

from ...messages.client import CounterList
from ...messages.hello import node_of
from ...messages.payload import PeerFlags
from ...messages.region_waits import ReportedWait
from ...messages.regions import (
    DAMAGED,
    DIVIDES_LOAD,
    INDIVISIBLE,
    LEADS,
    SEALED,
    SERVING,
    VOTES,
    Boundary,
    PeerReport,
    RegionRecord,
    RegionState,
)
from ..commands.command import Command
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
from .controller import Controller
from .exposure import Voters
from .health import replica_goal
from .observer import RecentReports
from .sizing import size_bounds
from .view import Cluster

DROPPING = "its space is being dropped"

Change = tuple[int | None, str, str | None]
"""A controller decision as it is logged: (region ID, action, reason)."""


def store_gauges(reports: Sequence[PeerReport]) -> CounterList:
    """Return one store's region gauges, such as its replica and leader counts, from its reports."""
    serving = [each for each in reports if not each.flags & (SEALED | DAMAGED)]
    led = [each for each in serving if each.flags & LEADS]
    return (
        ("region_peers", len(reports)),
        ("region_leaders", len(led)),
        ("region_peers_without_leader", sum(not each.leader for each in serving)),
        ("region_peers_damaged", sum(bool(each.flags & DAMAGED) for each in reports)),
        ("region_bytes", sum(each.size for each in serving)),
        ("region_keys", sum(each.keys for each in serving)),
        ("regions_indivisible", sum(bool(each.flags & INDIVISIBLE) for each in led)),
    )


class ClusterReports:
    """Derives metrics, log messages and the health of replicas from the nodes' status reports.

    Nodes that have not reported recently are treated as down, and their reports are ignored.
    """

    def __init__(self, controller: Controller, cluster: Cluster, now_ms: int) -> None:
        self._cluster = cluster
        self._settings = controller.settings
        self._plan = controller.plan
        self._reports = RecentReports(controller.statuses, controller.settings.report_ms, now_ms)
        self._up = set(self._reports.up)

    @property
    def is_complete(self) -> bool:
        """Whether there is a recent status report from every node in the cluster."""
        return self._up.issuperset(self._cluster.servers)

    @property
    def stores_reporting(self) -> int:
        """The number of members with a recent status report."""
        return len(self._up.intersection(self._cluster.servers))

    def voters(self) -> Iterator[Voters]:
        """Yield the voters of each serving region. A replica that is down is assumed to be one."""
        catalog = self._cluster.catalog
        for record in catalog.regions.values():
            if record.state not in SERVING:
                continue
            health = self._reports.health(record)
            voting = set()
            down = set()
            for peer in record.peers:
                has_reported = peer.id in health.reports
                if not has_reported and record.is_changing and peer.store in self._up:
                    continue  # a move has not created it yet
                if not has_reported or health.is_damaged(peer):
                    down.add(peer.node)
                elif health.votes(peer):
                    voting.add(peer.node)
            replicas = catalog.spaces[record.space].replicas
            yield Voters(frozenset(voting | down), frozenset(down), replicas)

    def gauges(self) -> CounterList:
        """Count the regions that have no leader, or too few replicas."""
        catalog = self._cluster.catalog
        nodes = len(self._cluster.staying_nodes)
        leaderless = short = 0
        for record in catalog.regions.values():
            if record.state in SERVING:
                health = self._reports.health(record)
                goal = replica_goal(catalog.spaces[record.space].replicas, nodes)
                leaderless += health.leader is None
                short += health.running_voters < goal
        return ("regions_without_leader", leaderless), ("regions_short_of_replicas", short)

    def waits(self) -> tuple[ReportedWait, ...]:
        """Name the splits, merges and repairs that are due but have not begun, and the reasons."""
        return tuple(
            ReportedWait(region, change, reason.name.lower())
            for (region, change), reason in self._plan.waits.items()
        )

    def copies_without_room(self) -> tuple[tuple[int, int], ...]:
        """Count, for each node, the regions that it has no disk space to split or merge."""
        return tuple((node, len(regions)) for node, regions in self._plan.without_room.items())

    def repairs_without_room(self) -> int:
        """Count the regions that need another replica, which only a lack of disk space prevents."""
        catalog = self._cluster.catalog
        free_bytes = {node_of(store): each.free_bytes for store, each in self._reports.up.items()}
        nodes = free_bytes.keys() - set(self._cluster.draining)
        count = 0
        for record in catalog.regions.values():
            healthy = {
                peer.node for peer in record.desired_peers if not self._failure(record, peer.node)
            }
            targets = nodes - healthy
            is_short = len(healthy) < catalog.spaces[record.space].replicas
            if record.state is RegionState.ACTIVE and is_short and targets:
                size = self._reports.health(record).most_current.size
                count += all(free_bytes[node] <= size for node in targets)
        return count

    def peer_flags(self) -> PeerFlags:
        """Return the health of each replica, for the quorum check of a membership change."""
        reports = self._reports.by_peer
        return tuple((peer, each.flags & (VOTES | DAMAGED)) for peer, each in reports.items())

    def describe(self, command: Command) -> Change:
        """Return `(region ID, action, reason)`, to log a decision of the placement controller.

        The region ID is None if the command applies to a whole keyspace.
        """
        if isinstance(command, SetSpaceFull):
            verb = "reject" if command.is_full else "accept"
            size = "exceeds" if command.is_full else "is within"
            change = f"{verb} new data in space {command.name.decode(errors='replace')}"
            return None, change, f"it {size} quotas.bytes_per_space"
        if isinstance(command, SplitRegion):
            return self._describe_split(command)
        if isinstance(command, StartMerge):
            is_asked = self._cluster.catalog.regions[command.right].boundary is Boundary.UNWANTED
            reason = "an operator asked for it" if is_asked else "its space needs fewer regions"
            return command.left, f"start a merge with region {command.right}", reason
        assert isinstance(
            command,
            PlaceRegion
            | MovePeer
            | CancelMove
            | SetRegionLeader
            | AdvanceRegion
            | DropPeer
            | DropRegion,
        )
        record = self._cluster.catalog.regions[command.region]
        return record.id, *self._describe_step(command, record)

    def replaced_by(self, command: Command) -> list[RegionRecord]:
        """Return the regions that a command replaces with their children."""
        if not isinstance(command, AdvanceRegion) or command.state != RegionState.SEALED:
            return []
        return self._cluster.catalog.partners(self._cluster.catalog.regions[command.region])

    def _describe_step(self, command: Command, record: RegionRecord) -> tuple[str, str | None]:
        if isinstance(command, PlaceRegion):
            return f"create it on nodes {_join(sorted(command.nodes))}", "its space is new"
        if isinstance(command, MovePeer):
            return self._describe_move(command, record)
        if isinstance(command, CancelMove):
            change = f"keep its replica on node {command.source} instead of node {command.failed}"
            return change, self._failure(record, command.failed)
        if isinstance(command, SetRegionLeader):
            reason = self._failure(record, record.preferred_leader) or "that evens out the leaders"
            return f"make node {command.node} its leader", reason
        if isinstance(command, AdvanceRegion):
            return self._describe_advance(command, record)
        if isinstance(command, DropPeer):
            node = node_of(command.peer)
            is_sealed = record.state is RegionState.SEALED
            reason = (
                "its children have replaced it" if is_sealed else "the replica has left the group"
            )
            return f"delete its replica on node {node}", reason
        is_dropping = self._cluster.catalog.spaces[record.space].is_dropping
        return "delete it", DROPPING if is_dropping else "its history is no longer kept"

    def _describe_split(self, command: SplitRegion) -> Change:
        """Return the region ID, action and reason to log for a split.

        The split key is left out, because logs must not reveal user data.
        """
        region, report = next(
            (record.id, report)
            for record in self._cluster.catalog.regions.values()
            if record.space == command.name and record.state is RegionState.ACTIVE
            for report in self._reports.health(record).reports.values()
            if report.split_key == command.key
        )
        bounds = size_bounds(self._settings)
        if report.size > bounds.highest:
            reason = f"its {report.size:,} bytes exceed regions.region_bytes_max"
        elif report.size > bounds.lowest and not report.flags & DIVIDES_LOAD:
            reason = f"its {report.size:,} bytes exceed one node's share of the space"
        else:
            reason = f"its {report.load:,} operations per second exceed the limit"
        return region, "start a split", reason

    def _describe_move(self, command: MovePeer, record: RegionRecord) -> tuple[str, str]:
        *_, source, target = command
        if not source:
            return f"add a replica on node {target}", "it is short of replicas"
        reason = self._failure(record, source) or f"that {self._goal(command, record)}"
        if not target:
            return f"remove its replica on node {source}", reason
        if source == target:
            return f"replace its replica on node {source}", reason
        return f"move its replica from node {source} to node {target}", reason

    def _goal(self, command: MovePeer, record: RegionRecord) -> str:
        """Return what the move of a healthy replica achieves."""
        if record.id in self._plan.merging:
            return "prepares a merge"
        before = {peer.node for peer in record.peers}
        after = (before - {command.source}) | {command.target}
        if self._cluster.crowding(after) < self._cluster.crowding(before):
            return "spreads its replicas over more zones or hosts"
        return "spreads the data or the leaders more evenly"

    def _describe_advance(
        self, command: AdvanceRegion, record: RegionRecord
    ) -> tuple[str, str | None]:
        is_dropping = self._cluster.catalog.spaces[record.space].is_dropping
        parents = self._cluster.catalog.partners(record)
        them = " and ".join(["it", *(f"region {each.id}" for each in parents if each != record)])
        if command.state == RegionState.ACTIVE:
            failures = (self._failure(each, peer.node) for each in parents for peer in each.peers)
            reason = DROPPING if is_dropping else next(filter(None, failures), None)
            return f"abandon the {'merge' if record.merge_lag else 'split'}", reason
        if command.is_closing:
            return f"close {them} to new transactions", "its keys have been copied"
        if command.state == RegionState.SPLITTING:
            return f"reopen {them}", "a region that it waits for has no quorum"
        if command.state == RegionState.SEALING:
            return f"seal {them}", "no transaction is left" if record.children else DROPPING
        if not record.children:
            return "mark it as sealed", DROPPING
        noun = "regions" if len(record.children) > 1 else "region"
        return f"replace {them} with {noun} {_join(record.children)}", "it has been sealed"

    def _failure(self, record: RegionRecord, node: int) -> str:
        """Return why the region's replica on `node` must be replaced, or "" if it is fine."""
        for peer in record.desired_peers:
            if peer.node != node:
                continue
            if node in self._cluster.draining:
                return f"node {node} is being removed"
            if peer.store not in self._cluster.servers:
                return f"node {node} has lost its data"
            if peer.store not in self._up:
                return f"node {node} is down"
            if self._reports.health(record).is_damaged(peer):
                return f"the replica on node {node} is damaged"
        return ""


class ChangeLog:
    """Writes the placement controller's commands, such as splits and moves, to the event log.

    The controller repeats a command until it is applied, but each is logged only once.

    Attributes:
        splits: The number of region splits completed while the controller ran on this node.
        merges: Likewise for merges.
    """

    def __init__(self, log_event: Callable[..., None]) -> None:
        self.splits = self.merges = 0
        self._log_event = log_event
        self._previous: set[tuple[int | None, str]] = set()

    def on_decision(self, commands: Sequence[Command], reports: ClusterReports) -> None:
        """Log the placement controller's commands, except those repeated from its previous run."""
        previous, self._previous = self._previous, set()
        for command in commands:
            region, change, reason = reports.describe(command)
            self._previous.add((region, change))
            if (region, change) in previous:
                continue
            self._log_event("region_change", region=region, change=change, because=reason)
            parents = reports.replaced_by(command)
            self.splits += any(len(each.children) > 1 for each in parents)
            self.merges += len(parents) > 1


def _join(numbers: Iterable[int]) -> str:
    *others, last = map(str, numbers)
    return f"{', '.join(others)} and {last}" if others else last
