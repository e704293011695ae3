"""A client's map from the keys of one named space to the regions that hold them."""

from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, field

from ....messages.client import Operation
from ....messages.errors import ErrorCode
from ....messages.history import KeyRange
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import RegionRecord, RegionState, ShardedSpace, Sharding, intersection
from ..outcomes import Failed, Token
from ..reads import ReadCall
from ..stream import Stream

ALL_KEYS = b"", b""


@dataclass(slots=True, eq=False)
class Route:
    """Maps one key range to the region that serves it.

    A route is *closed* once its region is known to have stopped serving the range, such as
    after a split or a merge. New calls are then queued in `held` until the writes in flight have
    been answered and the client knows which regions now serve the range.
    """

    region: int
    keys: KeyRange
    is_closed: bool = False
    is_suspect: bool = False  # its region has refused a call as not its own
    writes: int = 0  # in flight
    held: list[RoutedCall] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class RoutedCall:
    """A client's read or write in a named keyspace, and the region that it was routed to.

    This object also serves as the request's token: the value that is returned with an outcome to
    identify its request. The `token` attribute holds the caller's own token.
    """

    token: Token | None  # None once it has been cancelled
    operation: Operation
    consistency: int | None  # None for a write
    deadline: float
    idle_timeout_s: float
    space: bytes
    stream: Stream | None = None  # for a watch
    number: int = 0  # the order of submission
    route: Route | None = None
    region: int = 0  # the route's region, or an ancestor that is asked for its history
    read: ReadCall | None = None  # the read in flight
    scope: KeyRange | None = None  # for a scan or watch: the part of its range that was sent
    compacted: Failed | None = None  # the result if no ancestor has the history either
    whole_range: KeyRange | None = None  # for one region's part of a call: the range of that call
    was_misrouted: bool = False
    times_locked: int = 0
    position: tuple[int, int] | None = None  # of its stream, when it was last dispatched


@dataclass(slots=True, eq=False)
class Listing:
    """An ongoing paginated request for the list of a keyspace's regions, and the results so far."""

    space: bytes
    is_stale: bool  # regions keep serving while the system region has no quorum
    records: dict[int, RegionRecord] = field(default_factory=dict)

    @property
    def newest_region(self) -> int:
        """The highest region ID so far, after which the next page starts."""
        return max(self.records, default=0)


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
        unreachable: The regions whose replicas could not be found since the last fetch.
        list_at: The earliest time at which to fetch the list of the space's regions again.
        listings: The attempts to fetch that list that are in progress. The first result is used.
    """

    def __init__(self) -> None:
        self.sharding: Sharding | None = None
        self.all = [Route(SYSTEM_REGION, ALL_KEYS)]
        self.unconfirmed_errors: list[tuple[RoutedCall, ErrorCode]] = []
        self.unreachable: set[int] = set()
        self.list_at = 0.0
        self.listings: list[Listing] = []
        self._is_replacing = False
        self._starts = [b""]
        self._records: Mapping[int, RegionRecord] = {}

    @property
    def newest_region(self) -> int:
        """The highest region ID in this routing table."""
        return max(route.region for route in self.all)

    @property
    def latest_deadline(self) -> float:
        """The latest deadline of the calls that are waiting for new routes, or 0."""
        calls = [call for route in self.all for call in route.held]
        calls += [call for call, _ in self.unconfirmed_errors]
        return max((call.deadline for call in calls), default=0)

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

    def parents_of(self, region: int) -> dict[int, KeyRange]:
        """Return the range of each listed region that `region` has replaced, in key order."""
        record = self._records.get(region)
        parents = filter(None, map(self._records.get, record.parents if record else ()))
        return {each.id: (each.start, each.end) for each in parents}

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
        sealed |= {parent for each in self.all for parent in self.parents_of(each.region)}
        current = sorted(
            (
                Route(each.id, (each.start, each.end))
                for each in _leaves(records, sealed)
                if each.peers
            ),
            key=lambda route: route.keys,
        )
        if not _covers_all_keys(current):
            return []  # the space has no replicas yet, or it changed between two pages
        if self._is_replacing or space.sharding != self.sharding:
            return self._replace_all(space.sharding, current)
        replaced, routes = [], []
        shared = set(self._starts).intersection(route.keys[0] for route in current)
        for old, new in zip(_cut(self.all, shared), _cut(current, shared), strict=True):
            is_outdated = all(self._is_gone(each) or _precedes(each, new) for each in old)
            for route in old:
                route.is_closed |= self._is_gone(route) and route.is_suspect
                route.is_closed |= is_outdated and len(old) > 1  # merged routes must all drain
            if is_outdated and all(route.is_closed and not route.writes for route in old):
                replaced += old
                routes += new
            else:
                routes += old
        self._set(routes)
        return replaced

    def _is_gone(self, route: Route) -> bool:
        record = self._records.get(route.region)  # a restored cluster reuses region IDs
        return record is None or (record.start, record.end) != route.keys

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


def _leaves(records: Mapping[int, RegionRecord], sealed: set[int]) -> list[RegionRecord]:
    """Return the regions that now serve the keys.

    `sealed` has the IDs of regions that the client knows have stopped accepting writes, even if
    `records` does not show that yet.
    """
    serving = {
        each.id
        for each in records.values()
        if each.state is not RegionState.SEALED
        if not (each.state is RegionState.SEALING and each.id in sealed)
    }
    started = [each for each in records.values() if serving.isdisjoint(each.parents)]
    replaced = {parent for each in started for parent in each.parents}
    return [e for e in started if e.id not in replaced and e.state is not RegionState.SEALED]


def _cut(routes: list[Route], starts: set[bytes]) -> list[list[Route]]:
    """Divide routes into runs, each of which begins at one of `starts`."""
    runs: list[list[Route]] = []
    for route in routes:
        if route.keys[0] in starts:
            runs.append([])
        runs[-1].append(route)
    return runs


def _precedes(route: Route, others: list[Route]) -> bool:
    return all(each.region > route.region for each in others if intersection(each.keys, route.keys))


def _covers_all_keys(routes: list[Route]) -> bool:
    starts, ends = [each.keys[0] for each in routes], [each.keys[1] for each in routes]
    return bool(routes) and [*starts, b""] == [b"", *ends]
