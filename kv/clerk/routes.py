"""A client's map from the keys of one named space to the regions that hold them."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from ...messages.peer import SYSTEM_REGION
from ...messages.regions import RegionRecord, RegionState, ShardedSpace, Sharding, contains

if TYPE_CHECKING:
    from .shards import RoutedCall

ALL_KEYS = b"", b""


@dataclass(slots=True, eq=False)
class Route:
    """Maps one key range to the region that serves it.

    A route is *closed* once its region is known to have stopped serving the range, such as
    after a split. New calls are then queued in `held` until the writes in flight have been answered
    and the client knows which regions now serve the range.
    """

    region: int
    keys: KeyRange
    is_closed: bool = False
    is_suspect: bool = False  # its region has refused a call as not its own
    writes: int = 0  # in flight
    held: list["RoutedCall"] = field(default_factory=list)


class Routes:
    """A client's routing table for one keyspace: which region serves which keys.

    Until the space is known to be sharded, a single route sends all keys to the system region,
    which stores all unsharded spaces.

    Attributes:
        sharding: The space's sharding settings, or None if it is not known to be sharded.
        all: The routes, in key order. They cover every key exactly once.
        unconfirmed_errors: Calls that are invalid under the cached `sharding` or routes, each with
            its error. They fail only after the regions have been fetched again, in case the space
            was recreated or restored.
        unreachable: The regions whose peers could not be found since the last fetch.
        list_at: The earliest time at which to fetch the list of the space's regions again.
        is_listing: Whether that list is being fetched.
        has_failed: Whether the last attempt to fetch it failed.
    """

    def __init__(self) -> None:
        self.sharding: Sharding | None = None
        self.all = [Route(SYSTEM_REGION, ALL_KEYS)]
        self.unconfirmed_errors: list[tuple[RoutedCall, ErrorCode]] = []
        self.unreachable: set[int] = set()
        self.list_at = 0.0
        self.is_listing = self.has_failed = False
        self._is_replacing = False
        self._starts = [b""]
        self._records: Mapping[int, RegionRecord] = {}

    @property
    def newest_region(self) -> int:
        """The highest region ID in this routing table."""
        return max(route.region for route in self.all)

    def of_key(self, key: bytes) -> Route:
        """Return the route that covers a key."""
        return self.all[bisect_right(self._starts, key) - 1]

    def of_range(self, keys: KeyRange) -> list[Route]:
        """Return the routing table entries that overlap a key range, in key order.

        The result is never empty, because the table covers all keys.
        """
        first = bisect_right(self._starts, keys[0]) - 1
        later = (each for each in self.all[first + 1 :] if not keys[1] or each.keys[0] < keys[1])
        return [self.all[first], *later]

    def parent_of(self, region: int) -> int:
        """Return the ID of the region from which `region` was split, or 0 if none is known."""
        record = self._records.get(region)
        return record.parent if record and record.parent in self._records else 0

    def update(
        self, space: ShardedSpace | None, records: Mapping[int, RegionRecord]
    ) -> list[Route]:
        """Update the routing table from a fresh list of regions, and return the replaced routes.

        An outdated route is kept until its region has stopped serving the key range and all writes
        sent to that region have returned. Those writes may have to be resent to the new region
        ahead of any later writes.
        """
        if space is None or space.is_dropping:
            return self._replace_all(None, [Route(SYSTEM_REGION, ALL_KEYS)])
        self._records = records
        sealed = {route.region for route in self.all if route.is_closed}
        sealed |= {records[each.region].parent for each in self.all if each.region in records}
        roots = [each for each in records.values() if each.parent not in records]
        leaves = {leaf.id: leaf for root in roots for leaf in _leaves(root, records, sealed)}
        current = sorted(
            (Route(each.id, (each.start, each.end)) for each in leaves.values() if each.peers),
            key=lambda route: route.keys,
        )
        if not _covers_all_keys(current):
            return []  # the space has no peers yet, or it changed between two pages
        fits = space.sharding == self.sharding and all(map(self._is_inside_a_route, current))
        if self._is_replacing or not fits:
            return self._replace_all(space.sharding, current)
        replaced, routes = [], []
        for route in self.all:
            successors = [each for each in current if contains(route.keys, each.keys)]
            # A restored cluster reuses region IDs, so a successor's ID need not be higher.
            record = records.get(route.region)
            is_gone = record is None or (record.start, record.end) != route.keys
            route.is_closed |= is_gone and route.is_suspect
            is_ready = route.is_closed and not route.writes
            if is_ready and (is_gone or all(each.region > route.region for each in successors)):
                replaced.append(route)
                routes += successors
            else:
                routes.append(route)
        self._set(routes)
        return replaced

    def _is_inside_a_route(self, new: Route) -> bool:
        return contains(self.of_key(new.keys[0]).keys, new.keys)

    def _replace_all(self, sharding: Sharding | None, routes: list[Route]) -> list[Route]:
        """Replace all routes after the space was created or dropped, and return the old ones.

        If any write is still in flight, nothing is replaced yet: the current routes are only closed
        to new calls, and an empty list is returned.
        """
        for route in self.all:
            route.is_closed = True
        # Replace the routes even if the next region listing matches them, or they stay closed.
        self._is_replacing = any(route.writes for route in self.all)
        if self._is_replacing:
            return []
        replaced, self.sharding = self.all, sharding
        self._set(routes)
        return replaced

    def _set(self, routes: list[Route]) -> None:
        self.all, self._starts = routes, [route.keys[0] for route in routes]


def _leaves(
    record: RegionRecord, records: Mapping[int, RegionRecord], sealed: set[int]
) -> Iterator[RegionRecord]:
    """Yield the regions that now serve `record`'s keys: itself, or those it was split into.

    `sealed` has the IDs of regions that the client knows have stopped accepting writes for a split,
    even if `records` does not show that yet.
    """
    is_sealing = record.state is RegionState.SEALING
    if record.state is RegionState.SEALED or (is_sealing and record.id in sealed):
        for child in filter(None, map(records.get, record.children)):
            yield from _leaves(child, records, sealed)
    else:
        yield record


def _covers_all_keys(routes: list[Route]) -> bool:
    starts, ends = [each.keys[0] for each in routes], [each.keys[1] for each in routes]
    return bool(routes) and [*starts, b""] == [b"", *ends]
