"""Builds the data for the web page's map of regions (shards).

It combines the cluster's list of regions with the nodes' status reports.
Times are Unix times in milliseconds.
"""

from base64 import b64encode
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from ....client import PeerReport, RegionInfo
from ....client.admin.region_info import (
    describe_region,
    describe_unlisted,
    is_short_of_replicas,
    quorum,
)
from ....messages.regions import RegionRecord, ShardedSpace

Catalog = tuple[Mapping[bytes, ShardedSpace], Sequence[RegionRecord]]

PROBLEM_MS = 2_000
"""A region's problem is shown only after this long, which hides normal elections and splits."""

CATALOG_MS = 10_000
"""An unchanged catalog is read again after this long, in case authentication has been enabled."""

CHANGES_MAX = 12
KEY_BYTES = 96


class RegionMap:
    """The regions of all sharded spaces, as the page shows them.

    Args:
        names: A mapping from node ID to name, which grows as nodes are added.
    """

    def __init__(self, names: Mapping[int, str]) -> None:
        self._names = names
        self._catalog: Catalog | None = None  # None if the page may not read it
        self._version: int | None = None  # None if the catalog must be read
        self._read_at = 0.0
        self._reports: dict[int, Sequence[PeerReport]] = {}  # by node
        self._previous: dict[int, RegionInfo] | None = None
        self._leaders: dict[int, int] = {}  # the last known one, by region
        self._problems_since: dict[tuple[int, str], float] = {}
        self._changes: deque[dict[str, Any]] = deque(maxlen=CHANGES_MAX)
        self._map: dict[str, Any] = {}
        self._settled_on: object = None  # the inputs of `_map`, unless time alone will change it

    def expire_catalog(self) -> None:
        """Invalidate the cached list of regions, so that the next update fetches it again.

        Fetching it also reveals whether the web page still has permission to read it.
        """
        self._version = None

    def needs_catalog(self, version: int, now: float) -> bool:
        """Return whether the cached catalog has expired or is older than what the nodes report.

        `version` is the latest catalog version that any node has reported. The catalog is cached
        because each read shows up in the cluster's metrics.
        """
        if version != self._version or now - self._read_at >= CATALOG_MS:
            return True
        if self._catalog is None:
            return False
        _spaces, listed = self._catalog
        records = {record.id: record for record in listed}
        return any(
            report.generation > records[report.region].generation
            for reports in self._reports.values()
            for report in reports
            if report.region in records
        )

    def on_catalog(self, catalog: Catalog | None, version: int, now: float) -> None:
        """Cache the list of regions (the catalog).

        `catalog` is None if permission to read it was denied. `version` and `now` are stored to
        decide when the list must be read again.
        """
        if (catalog is None) != (self._catalog is None):
            self._previous = None
        self._catalog = catalog
        self._version = version
        self._read_at = now

    def on_reports(self, node: int, reports: Sequence[PeerReport]) -> None:
        """Store the latest status reports of a node's replicas."""
        self._reports[node] = reports

    def update(self, up: Collection[int], stores: int, now: float) -> dict[str, Any]:
        """Return the region map as a JSON object, and add recent changes to its change list.

        Args:
            up: The IDs of the nodes that respond. The reports of other nodes are out of date.
            stores: The number of nodes that may hold replicas.
            now: The current time.
        """
        inputs = self._catalog, dict(self._reports), set(up), stores
        if inputs == self._settled_on:
            return self._map
        reports = {each.peer: each for node in up for each in self._reports.get(node, ())}
        regions = sorted(
            self._describe(reports), key=lambda each: (each.space, each.start, each.id)
        )
        if self._previous is not None:
            for region in regions:
                for text in self._changes_to(region, self._previous.get(region.id)):
                    self._changes.appendleft({"at": now, "region": region.id, "text": text})
        self._previous = {region.id: region for region in regions}
        self._leaders = {each.id: each.leader or self._leaders.get(each.id, 0) for each in regions}
        self._problems_since = {
            (region.id, problem): self._problems_since.get((region.id, problem), now)
            for region in regions
            if (problem := _problem(region, stores))
        }
        problems = {
            region: problem
            for (region, problem), since in self._problems_since.items()
            if now - since >= PROBLEM_MS
        }
        self._settled_on = inputs if len(problems) == len(self._problems_since) else None
        self._map = {
            "restricted": self._catalog is None,
            "items": [self._to_json(each, problems.get(each.id), up) for each in regions],
            "changes": list(self._changes),
        }
        return self._map

    def _describe(self, reports: Mapping[int, PeerReport]) -> list[RegionInfo]:
        if self._catalog is None:
            # Only the catalog lists the replicas on nodes that are down, so use their last reports.
            known = [report for each in self._reports.values() for report in each]
            return describe_unlisted(known, reports)
        spaces, records = self._catalog
        return [describe_region(record, spaces[record.space], reports) for record in records]

    def _changes_to(self, region: RegionInfo, before: RegionInfo | None) -> Iterator[str]:
        if before is None:
            return
        if region.state != before.state and (text := _describe_step(region, before)):
            yield text
        if not region.is_serving:
            return
        nodes, old_nodes = ({peer.node for peer in each.peers} for each in (region, before))
        yield from (f"is adding a replica on {self._name(node)}" for node in nodes - old_nodes)
        yield from (f"removed its replica on {self._name(node)}" for node in old_nodes - nodes)
        if region.leader and self._leaders.get(region.id) not in (0, region.leader):
            yield f"is now led by {self._name(region.leader)}"

    def _name(self, node: int) -> str:
        return self._names.get(node, f"node {node}")

    def _to_json(
        self, region: RegionInfo, problem: str | None, up: Collection[int]
    ) -> dict[str, Any]:
        starting = [peer for peer in region.peers if peer.state == "down" and peer.node in up]
        peers = [
            {
                "node": self._name(peer.node),
                "state": "starting" if peer in starting else peer.state,
                "votes": peer.votes,
            }
            for peer in region.peers
        ]
        # The catalog lists the children of a split as active before their first reports arrive.
        has_data = any(peer.applied_index for peer in region.peers)
        return {
            "id": region.id,
            "space": region.space,
            "start": b64encode(region.start[:KEY_BYTES]).decode(),
            "end": b64encode(region.end[:KEY_BYTES]).decode(),
            "state": region.state,
            "problem": problem,
            "leader": self._name(region.leader) if region.leader else None,
            "term": max((peer.term for peer in region.peers), default=0),
            "peers": peers,
            "quorum": quorum(peer for peer in region.peers if peer not in starting),
            "size": region.size if has_data else None,
            "keys": region.keys if has_data else None,
            "load": region.load,
            "hot": region.is_hot,
            "indivisible": region.is_indivisible,
            "merged": region.is_merged,
            "parents": region.parents,
            "children": region.children,
        }


def _problem(region: RegionInfo, stores: int) -> str | None:
    if not region.is_serving:
        return None
    if not region.leader:
        return "no leader"
    return "short of replicas" if is_short_of_replicas(region, stores) else None


def _describe_step(region: RegionInfo, before: RegionInfo) -> str:
    children = " and ".join(map(str, region.children))
    if region.is_merged:
        step = "" if before.is_merged else f"is merging into {children}"
        return f"merged into {children}" if region.state == "sealed" else step
    if len(region.children) == 1:
        return f"was recovered as region {children}" if region.state == "sealed" else ""
    if region.state == "sealed":
        return f"split into {children}" if children else "was sealed"
    if region.children and not before.children:
        return f"is splitting into {children}"
    change = "merge" if before.is_merged else "split"
    return f"abandoned its {change}" if before.children and not region.children else ""
