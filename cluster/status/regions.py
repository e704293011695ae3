"""Reads the status of the regions of sharded spaces, and waits for repairs and moves."""

import time
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple, Self

from ...client import Clerk, NotApplied, PermissionDenied, Target
from ...client._sync.link import perform
from ...client.admin.monitor import ClusterStatus, describe_silence
from ...client.admin.nodes import ask_all, read_statuses
from ...client.admin.progress import ProgressWait
from ...client.admin.recovery import recovery_obstacle
from ...client.admin.region_admin import REGION_TIMEOUT_S, read_catalog
from ...client.admin.region_info import (
    PeerInfo,
    RegionInfo,
    copy_milestones,
    describe_regions,
    is_current,
    is_running,
    is_short_of_replicas,
    quorum,
)
from ...client.target import TIMEOUT_S
from ...config import ConfigError
from ...messages.client import PeerList, PeersRequest
from ...messages.errors import ErrorCode
from ...messages.peer import SYSTEM_REGION
from ...messages.region_waits import ReportedWait
from ...messages.regions import PeerReport, RegionRecord, ShardedSpace, decode_row
from .members import GRACE_S, STALL_TIMEOUT_S, LocalMonitor, OnProgress

READ_INTERVAL_S = 0.2

ELECTION_WAIT_S = 2.0
"""How long a region that has a quorum may be without a leader before that is reported."""

NAMED_MAX = 5
"""The maximum number of region IDs to list in one message."""

LOST_QUORUM_ADVICE = (
    "start the nodes that `kvorum region list` shows as down, and check their volumes. Only if"
    " they are permanently lost, run `kvorum region recover`, which can lose the latest writes"
)

NO_ACCESS = "this login may not list the regions: pass --user or --login"


class RegionMap(NamedTuple):
    """A snapshot of the regions of all sharded spaces. It is empty if no space is sharded.

    Attributes:
        members: The cluster's nodes and their statuses.
        regions: All regions, ordered by space and key. This includes those that do not serve yet
            ("pending") and those that a split has replaced ("sealed").
        reporting: The IDs of the nodes that responded with a list of their replicas. A replica that
            is "down" on such a node does not exist, for example because the node was wiped.
        is_stale: Whether the list of regions may be outdated, because it was read without a quorum.
        error: Why the regions are unknown, or "".
        silent: The IDs of the nodes that accept connections, but have not listed their replicas in
            time. A replica that is "down" on such a node may well be running.
    """

    members: ClusterStatus
    regions: tuple[RegionInfo, ...] = ()
    reporting: frozenset[int] = frozenset()
    is_stale: bool = False
    error: str = ""
    silent: frozenset[int] = frozenset()

    @property
    def serving(self) -> list[RegionInfo]:
        """The regions that are responsible for a key range; see `is_current`."""
        return list(filter(is_current, self.regions))

    @property
    def leaderless(self) -> list[RegionInfo]:
        """The regions for which no Raft leader has responded."""
        return [each for each in self.serving if not each.leader]

    @property
    def under_replicated(self) -> list[RegionInfo]:
        """The regions that have a leader, but fewer running voters than they should."""
        stores = len(self.members.stores)
        return [each for each in self.serving if each.leader and is_short_of_replicas(each, stores)]

    def name(self, node: int) -> str:
        """Return a node's name, or its ID if no name is known."""
        sources = self.members.statuses, self.members.addresses, self.members.listed
        names = (source[node].name for source in sources if node in source)
        return next(filter(None, names), str(node))

    def node_id(self, name: str) -> int:
        """Return the ID of the member with this name or ID, or raise `ConfigError`."""
        members = list(filter(self.members.is_member, self.members.listed))
        for key in (self.name, str):
            if matches := [node for node in members if key(node) == name]:
                return matches[0]
        raise ConfigError(
            f"unknown node {name}: the members are {', '.join(map(self.name, members))}"
        )

    def find(self, region: int) -> RegionInfo | None:
        """Return the region with this ID, if there is one."""
        return next((each for each in self.regions if each.id == region), None)

    def serving_region(self, region: int, system_hint: str) -> RegionInfo:
        """Return the region with this ID, or raise `ConfigError` unless it serves a sharded space.

        `system_hint` tells the operator what to do instead for the system region.
        """
        if region == SYSTEM_REGION:
            raise ConfigError(f"region 0 is the system region: {system_hint}")
        info = self.find(region)
        if info is None:
            raise ConfigError(f"there is no region {region}: see `kvorum region list`")
        if not info.is_serving:
            raise ConfigError(
                f"region {region} is not serving (it is {info.state}): see `kvorum region list`"
            )
        return info

    def held_by(self, node: int) -> list[RegionInfo]:
        """Return the regions, in any state, that have a replica on a node."""
        return [each for each in self.regions if any(peer.node == node for peer in each.peers)]

    def waits(self, region: RegionInfo) -> list[ReportedWait]:
        """Return the changes of a region that are due but have not begun, if the leader says so."""
        waits = self.members.health(self.members.leader).placement.waits
        return [wait for wait in waits if wait.region == region.id]

    def is_lost(self, peer: PeerInfo) -> bool:
        """Return whether a region replica's data is known to be damaged or missing."""
        return peer.state == "damaged" or (peer.state == "down" and peer.node in self.reporting)

    def silent_peers(self, region: RegionInfo) -> list[int]:
        """Return the IDs of the silent nodes that have a replica of a region."""
        return [peer.node for peer in region.peers if peer.node in self.silent]

    def describe_silent(self, regions: Iterable[RegionInfo]) -> str:
        """Say which nodes of these regions are silent and what to do, or return "" if none is."""
        nodes = {node for each in regions for node in self.silent_peers(each)}
        return describe_silence([self.name(node) for node in sorted(nodes)])

    def has_lost_quorum(self, region: RegionInfo) -> bool:
        """Return whether a serving region has no leader, and too few voters to elect one.

        Replicas that may only be slow count as voters. Those are the ones on silent nodes, and the
        ones that a node has yet to create from its replica of the region's parent.
        """
        if not region.is_serving or region.leader:
            return False
        parents = filter(None, map(self.find, region.parents))
        creating = {peer.node for each in parents for peer in each.peers if is_running(peer)}
        slow = self.silent | creating
        voters = [
            peer
            for peer in region.peers
            if peer.votes or (peer.state == "down" and peer.node in slow)
        ]
        return len(voters) < quorum(region.peers)

    def recovery_obstacle(self, region: RegionInfo, node: int, *, is_empty: bool) -> str:
        """Return why a region must not be recovered on `node`, or "" if it may be."""
        return recovery_obstacle(
            self.regions,
            region,
            node,
            running=self.reporting,
            removed=self.members.draining,
            name=self.name,
            is_empty=is_empty,
        )


def name_regions(regions: Collection[RegionInfo]) -> str:
    """Return a phrase such as "region 4" or "regions 4, 5"."""
    ids = sorted(region.id for region in regions)
    others = f" and {len(ids) - NAMED_MAX} more" if len(ids) > NAMED_MAX else ""
    return f"region{'s' * (len(ids) > 1)} {', '.join(map(str, ids[:NAMED_MAX]))}{others}"


def describe_copies(regions: Iterable[RegionInfo]) -> str:
    """Return a suffix such as " (region 4: 37% copied)", or "" if no region is being copied."""
    copies = [
        f"region {each.id}: {each.progress}%" for each in regions if each.progress is not None
    ]
    return f" ({', '.join(copies[:NAMED_MAX])} copied)" if copies else ""


def show_key(key: bytes) -> str:
    """Return a region boundary as text that is safe to print."""
    text = key.decode(errors="backslashreplace")
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def show_range(space: str, start: bytes, end: bytes) -> str:
    """Describe the keys of a region in words."""
    bounds = f" from '{show_key(start)}'" if start else ""
    bounds += f" {'up to' if start else 'before'} '{show_key(end)}'" if end else ""
    return f"{'the' if bounds else 'all'} keys of space {show_key(space.encode())}{bounds}"


class RegionReader:
    """A context manager that fetches the status of a cluster's regions (shards).

    It connects to the cluster only if a sharded keyspace exists.

    Args:
        target: A function that returns the login and encryption settings. The endpoints in those
            settings are ignored, because the members' addresses are used.
        timeout_s: How long to wait for each response.
    """

    def __init__(self, target: Callable[[], Target], timeout_s: float = TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._new_target = target
        self._target: Target | None = None
        self._clerk: Clerk | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._clerk:
            self._clerk.close()

    def read(self, members: ClusterStatus) -> RegionMap:
        """Fetch the cluster's list of regions, and each running node's report on its replicas."""
        if not members.has_regions:
            return RegionMap(members, silent=frozenset(members.silent))
        try:
            clerk = self._connect(members)
            spaces, records, is_stale = _read_catalog(clerk, has_leader=bool(members.leader))
        except (NotApplied, ConfigError) as error:
            needs_login = isinstance(error, PermissionDenied) and error.code not in (
                ErrorCode.INVALID_CREDENTIALS,
                ErrorCode.INVALID_KEY,
            )
            return RegionMap(members, error=NO_ACCESS if needs_login else str(error))
        if not records and _has_regions_now(clerk, members):
            return RegionMap(members, error=NO_ACCESS)
        reports, silent = self._read_peers(clerk, members)
        by_peer = {report.peer: report for each in reports.values() for report in each}
        regions = describe_regions(spaces, records, by_peer)
        return RegionMap(members, tuple(regions), frozenset(reports), is_stale, silent=silent)

    def read_steady(self, members: ClusterStatus) -> RegionMap:
        """Read the regions, retrying briefly while any of them is electing a leader.

        Every split and leadership transfer causes a short election, which is not an outage.
        """
        deadline = time.monotonic() + ELECTION_WAIT_S
        while True:
            regions = self.read(members)
            is_electing = any(
                2 * sum(peer.node in regions.reporting for peer in each.peers) > len(each.peers)
                or not each.peers
                for each in regions.leaderless
            )
            if not is_electing or time.monotonic() >= deadline:
                return regions
            time.sleep(READ_INTERVAL_S)

    def _read_peers(
        self, clerk: Clerk, members: ClusterStatus
    ) -> tuple[dict[int, list[PeerReport]], frozenset[int]]:
        """Return the reports on each node's replicas, and the IDs of the silent nodes."""
        nodes = {members.endpoint(node): node for node in members.statuses}
        responses = perform(clerk, ask_all(nodes, PeersRequest, self._timeout_s))
        reports = {}
        silent = members.silent
        for endpoint, node in nodes.items():
            response = responses[endpoint]
            if isinstance(response, PeerList):
                reports[node] = list(map(decode_row, response.rows))
            elif node not in members.waiting:  # such a node refuses the request
                silent.add(node)
        return reports, frozenset(silent)

    def _connect(self, members: ClusterStatus) -> Clerk:
        # Without a leader, read the catalog from the node with the highest applied index.
        statuses = members.statuses
        node = members.leader or max(statuses, key=lambda each: statuses[each].applied_index)
        endpoints = [members.endpoint(node)]
        if self._clerk is None or self._target is None or self._target.endpoints != endpoints:
            self.__exit__()
            target = self._target or self._new_target()
            self._target = target.starting_at(endpoints, members.origin)
            self._clerk = Clerk(self._target, timeout=self._timeout_s)
        return self._clerk


def _has_regions_now(clerk: Clerk, members: ClusterStatus) -> bool:
    """Ask the connected node whether the cluster still has any sharded regions.

    Call this when listing the regions returned none. True means that the user lacks permission to
    see them, and False that there really are none.
    """
    statuses = perform(clerk, read_statuses(clerk.target.endpoints)).values()
    return all(status.regions if status else members.has_regions for status in statuses)


def _read_catalog(
    clerk: Clerk, *, has_leader: bool
) -> tuple[Mapping[bytes, ShardedSpace], list[RegionRecord], bool]:
    if has_leader:
        with suppress(NotApplied):
            return *perform(clerk, read_catalog("", "linearizable")), False
    return *perform(clerk, read_catalog("", "stale")), True


def poll_regions(monitor: LocalMonitor, reader: RegionReader) -> Iterator[RegionMap]:
    """Yield the current regions a few times per second, forever."""
    while True:
        members = monitor.read()
        yield reader.read(members) if members.listed else RegionMap(members, error=members.silence)
        for _ in monitor.poll_for(READ_INTERVAL_S):
            pass  # keeps the statuses current


def wait_for_regions(
    maps: Iterator[RegionMap],
    name: str,
    find_pending: Callable[[RegionMap], list[RegionInfo]],
    on_progress: OnProgress,
) -> str:
    """Wait until a node's regions have been moved or repaired, and report the progress.

    `maps` yields fresh snapshots of all regions, and `find_pending` picks the unfinished regions
    from a snapshot. `name` is the node's name.

    Returns:
        "" on success. Otherwise, why the remaining regions make no progress, and what to do.
    """
    total = 0
    wait = ProgressWait()
    copying_at = had_quorum_at = time.monotonic()
    for regions in maps:
        pending = find_pending(regions)
        if not (pending or regions.error):
            break
        total = max(total, len(pending))
        done = total - len(pending)
        on_progress(f"{name}: {done:,} of {total:,} regions{describe_copies(pending)}", done, total)
        wait.record([len(pending), *map(_membership, pending), *copy_milestones(pending)])
        now = time.monotonic()
        stuck = list(filter(regions.has_lost_quorum, pending))
        if not stuck or len(stuck) != sum(each.is_serving for each in pending):
            had_quorum_at = now
        is_stuck = now - had_quorum_at >= GRACE_S
        # One percent of a large region may take long, and so may the copies that are ahead in line.
        if any(each.progress is not None for each in regions.regions):
            copying_at = now
        stall_s = REGION_TIMEOUT_S if now - copying_at < STALL_TIMEOUT_S else STALL_TIMEOUT_S
        if wait.is_over(GRACE_S if is_stuck else stall_s):
            return regions.error or _explain_stall(regions, pending, stuck)
    return ""


def _membership(region: RegionInfo) -> Hashable:
    """Return the states of a region's replicas, and how far the non-voters have caught up."""
    # A voter's index does not count as progress, because any write advances it.
    peers = tuple((peer.node, peer.state) if peer.votes else peer for peer in region.peers)
    return region.id, peers


def _explain_stall(regions: RegionMap, pending: list[RegionInfo], stuck: list[RegionInfo]) -> str:
    if stuck:
        return f"{name_regions(stuck)} lost the quorum: {LOST_QUORUM_ADVICE}"
    cause = regions.describe_silent(pending) or (
        "A new replica needs a running node with free disk space: see `kvorum region list --all`"
    )
    return f"{name_regions(pending)} made no progress for {STALL_TIMEOUT_S:g} s. {cause}"
