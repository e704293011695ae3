"""Keeps a client's routing tables up to date, by reading the catalog of regions."""

from collections.abc import Callable
from operator import attrgetter

from ....messages.client import LINEARIZABLE, STALE
from ....messages.errors import ErrorCode
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import RegionState, ShardedSpace, Sharding
from ...commands import encode
from ...commands.command import Name
from ...commands.regions import CatalogPage, ListRegions
from ..outcomes import NEVER, Failed, Ok, Outcome
from ..reads import ReadCall
from .fan_out import rejoin_parts
from .routes import Listing, Route, RoutedCall, Routes
from .sessions import Sessions

LIST_INTERVAL_S = 0.02
"""The pause before a space's regions are listed again."""

LIST_TIMEOUT_S_MIN, LIST_TIMEOUT_S_MAX = 5.0, 60.0
"""Within these limits, a catalog read waits for as long as the calls that need its result."""

LINEARIZABLE_LIST_S = 1.0
"""How long the client waits for a linearizable catalog read before it also tries a stale one."""

_TRANSIENT = {ErrorCode.UNAVAILABLE, ErrorCode.OVERLOADED, ErrorCode.QUEUE_FULL}


class RouteTables:
    """The routes of each space that a client has used, and the calls that wait for newer ones.

    Args:
        sessions: Sends the reads of the catalog, whose outcomes must be passed to `on_page`.
        dispatch: Routes a call that no longer has to wait.
        finish: Ends a call.

    Attributes:
        stalled: The tables that calls are waiting for, by the name of their space.
    """

    def __init__(
        self,
        sessions: Sessions,
        dispatch: Callable[[RoutedCall], None],
        finish: Callable[[RoutedCall, Outcome], None],
    ) -> None:
        self.stalled: dict[bytes, Routes] = {}
        self._spaces: dict[bytes, Routes] = {}
        self._sessions = sessions
        self._dispatch = dispatch
        self._finish = finish

    def of(self, space: bytes) -> Routes:
        if space not in self._spaces:
            self._spaces[space] = Routes()
        return self._spaces[space]

    def sharding_of(self, space: bytes) -> Sharding | None:
        """Return how a space is sharded, or None if it is not known to be sharded."""
        routes = self._spaces.get(space)
        return routes.sharding if routes else None

    def has_used(self, space: bytes) -> bool:
        """Return whether a call has been sent to a space."""
        return space in self._spaces

    def hold(self, call: RoutedCall, route: Route) -> None:
        """Keep a call until its closed route has been replaced."""
        route.held.append(call)
        self.stalled[call.space] = self.of(call.space)

    def confirm_error(self, call: RoutedCall, code: ErrorCode) -> None:
        """Dispatch a call again with fresh routes, or fail it with `code` at its deadline."""
        routes = self.stalled[call.space] = self.of(call.space)
        routes.unconfirmed_errors.append((call, code))

    def fail_all(self, code: ErrorCode) -> None:
        for routes in self.stalled.values():
            self._fail_held(routes, code)

    def check_route(self, region: int, now: float) -> None:
        """Check whether a region still serves its keys, because none of its replicas can be found.

        It may have been split before its replicas went down, or the cluster may have been restored
        from a backup with other regions.
        """
        for space, routes in self._spaces.items():
            if any(route.region == region for route in routes.all):
                routes.unreachable.add(region)
                self._list_if_due(space, routes, now)

    def turn(self, now: float) -> None:
        """Refresh the key-to-region maps that calls are waiting for, and time out overdue calls."""
        for space, routes in list(self.stalled.items()):
            self._fail_held(routes, ErrorCode.UNAVAILABLE, now)
            if not (routes.unconfirmed_errors or any(route.held for route in routes.all)):
                del self.stalled[space]
            else:
                self._list_if_due(space, routes, now)

    def due(self, now: float) -> float:
        """Return the next time at which to refresh a routing table or time out a waiting call.

        The caller must run `turn` by then.
        """
        times = [
            now + LIST_INTERVAL_S if routes.listings else routes.list_at
            for routes in self.stalled.values()
        ]
        return min(times, default=NEVER)

    def _list_if_due(self, space: bytes, routes: Routes, now: float) -> None:
        if now < routes.list_at or any(each.is_stale for each in routes.listings):
            return
        listing = Listing(space, is_stale=bool(routes.listings))
        routes.listings.append(listing)
        routes.list_at = now + LINEARIZABLE_LIST_S
        self._list(listing, now)

    def _list(self, listing: Listing, now: float) -> None:
        command = ListRegions(Name(listing.space), listing.newest_region)
        remaining_s = self._spaces[listing.space].latest_deadline - now
        timeout_s = min(max(remaining_s, LIST_TIMEOUT_S_MIN), LIST_TIMEOUT_S_MAX)
        read = ReadCall(listing, encode(command), now + timeout_s)
        consistency = STALE if listing.is_stale else LINEARIZABLE
        self._sessions.send_read(consistency, read, SYSTEM_REGION)

    def on_page(self, listing: Listing, outcome: Outcome, now: float) -> None:
        """Handle a page of the catalog. After the last one, dispatch the waiting calls again."""
        routes = self._spaces[listing.space]
        if listing not in routes.listings:
            return  # the other one was faster, and may be newer
        if not isinstance(outcome, Ok):
            routes.listings.remove(listing)
            routes.list_at = now + LIST_INTERVAL_S
            if outcome.code not in _TRANSIENT:
                self._fail_held(routes, outcome.code)
            return
        page: CatalogPage = outcome.value
        listing.records |= {record.id: record for record in page.regions}
        if page.has_more:
            self._list(listing, now)
            return
        if listing.is_stale and listing.newest_region < routes.newest_region:
            routes.listings.remove(listing)  # the node's catalog is older than this client's routes
            return
        routes.listings.clear()
        routes.list_at = now + LIST_INTERVAL_S
        self._check_unreachable(routes, listing)
        space = page.spaces[0] if page.spaces else None
        self._update(routes, space, listing)

    def _check_unreachable(self, routes: Routes, listing: Listing) -> None:
        """Stop waiting for the unreachable regions that `listing` shows to be sealed or gone."""
        for route in routes.all:
            if route.region not in routes.unreachable:
                continue
            record = listing.records.get(route.region)
            if record is None and not listing.is_stale:
                self._sessions.abandon(route.region)
            elif record and record.state is RegionState.SEALED:
                route.is_closed = True
                # A committed transaction may still be reading its results from this region.
                self._sessions.on_region_sealed(route.region, keep_reads=route.writes > 0)
        routes.unreachable.clear()

    def _update(self, routes: Routes, space: ShardedSpace | None, listing: Listing) -> None:
        replaced = routes.update(space, listing.records)
        for route in replaced:
            self._sessions.retire(route.region)
        held = [call for route in replaced for call in route.held]
        held += [call for call, _ in routes.unconfirmed_errors]
        routes.unconfirmed_errors = []
        for call in rejoin_parts(sorted(held, key=attrgetter("number"))):
            if call.token is not None:
                self._dispatch(call)

    def _fail_held(self, routes: Routes, code: ErrorCode, now: float = NEVER) -> None:
        """Fail the waiting calls whose deadline is `now` or earlier; by default, all of them."""
        for call, refusal in routes.unconfirmed_errors:
            if call.deadline <= now:
                self._finish(call, Failed(refusal))
        routes.unconfirmed_errors = [
            (call, refusal) for call, refusal in routes.unconfirmed_errors if call.token is not None
        ]
        for route in routes.all:
            for call in route.held:
                if call.deadline <= now:
                    self._finish(call, Failed(code))
            route.held = [call for call in route.held if call.token is not None]
