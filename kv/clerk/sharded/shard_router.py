"""Routes calls on named keyspaces to the regions (Raft groups) that hold their keys.

A call first goes to the system region, the cluster's main Raft group. If the response is SHARDED,
the client fetches the keyspace's list of regions and resends the call to the right one. It does the
same when a region responds that it is sealed (closed to writes, as for a split). Both responses
prove that the call was not executed, so resending it cannot apply it twice.

A call on a key range may span several regions:

- A count, a sort or a deletion runs in each of them, and the results are combined.
- A scan or a watch reads only one of them. Its result includes the key range that it covers.

A transaction that spans several regions is passed to the `Coordinator`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import partial
from operator import attrgetter, itemgetter
from random import Random
from typing import Any, NamedTuple, Protocol

from ....messages.client import LINEARIZABLE, STALE, Operation
from ....messages.errors import ErrorCode
from ....messages.history import KeyRange
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import (
    RegionState,
    ShardedSpace,
    Sharding,
    contains,
    decode_record,
    decode_space,
    intersection,
)
from ...commands import COMMANDS, OPCODE, OPCODES, SPACE, TRANSACTION, decode, encode, is_write
from ...commands.command import Command, Name
from ...commands.pins import PinLease
from ...commands.regions import ListRegions
from ...commands.scan import REVERSE, SORT_BITS, Scan
from ...commands.spans import PLAIN_KEY_OPCODES, RANGE_OPCODES, sharding_error, spans_of
from ...commands.spec import KEY_FIELDS, Scope, opcodes_where
from ...commands.transaction import COUNT, PINNED_RELATION, UNCHANGED, Transaction
from ...commands.watch import Changes
from ..outcomes import NEVER, Failed, Ok, Outcome, Token, Unknown
from ..reads import ReadCall
from .coordinator import Coordinator, ShardKey, StepToken
from .fan_out import combine_results, for_each_region
from .lease_pins import ATTACHING_OPCODES, pins_for, with_pins
from .routes import Listing, Route, RoutedCall, Routes
from .two_phase_commit import TURN_S, Send, find_sharded, sleep

LIST_INTERVAL_S = 0.02
"""The pause before a space's regions are listed again."""

LIST_TIMEOUT_S_MIN, LIST_TIMEOUT_S_MAX = 5.0, 60.0
"""Within these limits, a catalog read waits for as long as the calls that need its result."""

LINEARIZABLE_LIST_S = 1.0
"""How long the client waits for a linearizable catalog read before it also tries a stale one."""

LOCKED_READS_MAX = 3
"""After finding its keys locked this often, a read goes through the log, where it is queued."""

_REROUTED = {ErrorCode.SHARDED, ErrorCode.REGION_SEALED, ErrorCode.REGION_GONE}
"""The errors of a region whose keys have moved to other regions."""

_MISROUTED = {ErrorCode.WRONG_REGION, ErrorCode.CROSS_SHARD}
"""The errors of a region that holds other keys than the client expected."""

_ROUTING_ERRORS = _REROUTED | _MISROUTED
_TRANSIENT = {ErrorCode.UNAVAILABLE, ErrorCode.OVERLOADED, ErrorCode.QUEUE_FULL}
_SPACE_OPCODES = opcodes_where(lambda spec: spec.scope in KEY_FIELDS)
_SPACE = itemgetter(SPACE)


def named_space(operation: Operation) -> bytes | None:
    """Return the name of the first non-default keyspace that an operation uses, or None.

    The operation must already be validated.
    """
    if operation[OPCODE] in _SPACE_OPCODES:
        space: bytes | None = operation[SPACE]
        return space
    if operation[OPCODE] == TRANSACTION:
        _, compares, then, otherwise = operation
        spaces = [*map(_SPACE, compares), *map(named_space, (*then, *otherwise))]
        return next(filter(None, spaces), None)
    return None


@dataclass(slots=True, eq=False)
class _FanOut:
    """Collects the outcomes of a call that was sent to several regions, one part to each."""

    call: RoutedCall
    parts: int
    outcomes: list[Outcome] = field(default_factory=list)


class _Pinning(NamedTuple):
    """One of the `total` requests that a write needs before it can be sent."""

    call: RoutedCall
    request: PinLease
    total: int
    pins: dict[PinLease, int]  # the results of all of them so far


ROUTED_TOKENS = RoutedCall, _Pinning, _FanOut, Listing, StepToken


class Sessions(Protocol):
    """The interface through which `ShardRouter` sends reads and writes to a chosen region."""

    def send_write(
        self, token: Token, operation: Operation, deadline: float, region: int, idle_s: float, /
    ) -> None:
        """Submit a validated write to a region."""

    def send_read(self, consistency: int, call: ReadCall, region: int, /) -> None:
        """Submit a validated read to a region."""

    def send_step(self, token: Token, step: Send, /) -> None:
        """Submit a request of a transaction across regions."""

    def cancel(self, call: ReadCall, region: int, /) -> None:
        """Cancel a watch."""

    def complete(self, token: Token, outcome: Outcome, /) -> None:
        """Report the outcome of a routed call."""

    def abandon(self, region: int, /) -> None:
        """End the pending calls to a region that does not exist."""

    def on_region_sealed(self, region: int, /, *, keep_reads: bool) -> None:
        """Fail the pending calls that can safely be resent to a sealed region's children."""

    def retire(self, region: int, /) -> None:
        """Discard the client's session with a region, once that session has no pending calls."""


class ShardRouter:
    """Routes a client's calls to the regions that hold their keys.

    Args:
        sessions: Sends calls to regions. It must pass the outcomes whose tokens have a type in
            `ROUTED_TOKENS` to `on_completed`.
        random: The source of transaction IDs.

    Attributes:
        stalled: The routing tables that must be refreshed before waiting calls can proceed, by
            keyspace name.
    """

    def __init__(self, sessions: Sessions, random: Random) -> None:
        self.coordinator = Coordinator(random, sessions.send_step, self._dispatch, self._finish)
        self.stalled: dict[bytes, Routes] = {}
        self._sessions = sessions
        self._spaces: dict[bytes, Routes] = {}
        self._submitted = 0

    def sharding_of(self, space: bytes) -> Sharding | None:
        """Return how a space is sharded, or None if it is not known to be sharded."""
        routes = self._spaces.get(space)
        return routes.sharding if routes else None

    def has_used(self, space: bytes) -> bool:
        """Return whether a call has been sent to a space."""
        return space in self._spaces

    def is_cross_shard(self, reads: Iterable[tuple[bytes, KeyRange]]) -> bool:
        """Return whether these `(space, key range)` reads cover more than one shard.

        Such reads cannot be served at a single revision. A shard is the keys of a sharded space
        that have the same prefix through the first separator; all unsharded spaces together count
        as one shard.

        The result is reliable only after a call to each space has completed, because the client
        learns from the response whether the space is sharded.
        """
        shards: set[tuple[bytes, bytes] | None] = set()
        for space, keys in reads:
            sharding = self.sharding_of(space)
            if sharding is None:
                shards.add(None)
            elif sharding.is_one_shard(keys):
                start, _ = keys
                shards.add((space, sharding.shard_key(start)))
            else:
                return True
        return len(shards) > 1

    def submit(self, call: RoutedCall) -> None:
        """Send a validated call to the region or regions that hold its keys.

        Writes are applied in the order of submission if their keys have the same shard key (the
        prefix that keeps related keys in one region).
        """
        self._submitted += 1
        call.number = self._submitted
        self._dispatch(call)

    def cancel(self, call: RoutedCall) -> None:
        """Cancel a watch."""
        call.token = None
        if call.read is not None:
            self._sessions.cancel(call.read, call.region)

    def on_completed(self, token: Token, outcome: Outcome, now: float) -> None:
        """Handle the outcome of a request that this router sent, identified by `token`."""
        if type(token) is RoutedCall:
            self._on_result(token, outcome)
        elif type(token) is StepToken:
            self.coordinator.on_completed(token, outcome, now)
        elif type(token) is _Pinning:
            self._on_pinned(token, outcome, now)
        elif type(token) is Listing:
            self._on_page(token, outcome, now)
        else:
            token.outcomes.append(outcome)
            if len(token.outcomes) == token.parts:
                self._finish(token.call, _combine(token.call.operation, token.outcomes))

    def check_route(self, region: int, now: float) -> None:
        """Check whether a region still serves its keys, because none of its peers can be found.

        It may have been split before its peers went down, or the cluster may have been restored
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

    def fail_all(self, code: ErrorCode) -> None:
        """Fail all calls that are waiting for a route, with the error `code`."""
        for routes in self.stalled.values():
            self._fail_held(routes, code)
        self.coordinator.fail_all(code)

    def _routes_of(self, space: bytes) -> Routes:
        if space not in self._spaces:
            self._spaces[space] = Routes()
        return self._spaces[space]

    def _shard_keys(self, operation: Operation) -> dict[ShardKey, None]:
        """Return the shard keys that an operation uses in named spaces, as an ordered set."""
        keys: dict[ShardKey, None] = {}
        for span in spans_of(operation):
            if not span.space:
                continue
            sharding = self.sharding_of(span.space)
            shard_key: ShardKey
            if sharding is None:
                shard_key = span.space, None
            elif sharding.is_one_shard(span.keys):
                start, _ = span.keys
                shard_key = span.space, sharding.shard_key(start)
            else:
                shard_key = None  # a range over several shard keys
            keys[shard_key] = None
        return keys

    def _claim(self, call: RoutedCall) -> None:
        """Keep later writes to the same shard keys from overtaking a write."""
        if call.consistency is None:
            self.coordinator.claim(call, self._shard_keys(call.operation))

    def _pin_leases(self, call: RoutedCall) -> bool:
        """Request the pins that a write lacks, and return whether there are any."""
        needed = {each: None for each in pins_for(call.operation) if self.sharding_of(each.name)}
        if needed:
            self._claim(call)
        pins: dict[PinLease, int] = {}
        for request in needed:
            token = _Pinning(call, request, len(needed), pins)
            self._sessions.send_write(
                token, encode(request), call.deadline, SYSTEM_REGION, call.idle_timeout_s
            )
        return bool(needed)

    def _on_pinned(self, token: _Pinning, outcome: Outcome, now: float) -> None:
        call, request, total, pins = token
        if not isinstance(outcome, Ok):
            self._finish(call, Failed(outcome.code))  # the write itself has not been sent
            return
        pins[request] = outcome.value
        if len(pins) == total:
            call.operation = encode(with_pins(decode(call.operation), pins))
            call.deadline = max(call.deadline, now + call.idle_timeout_s)
            self._dispatch(call)

    def _dispatch(self, call: RoutedCall) -> None:
        if call.operation[OPCODE] in ATTACHING_OPCODES and self._pin_leases(call):
            return
        coordinator = self.coordinator
        is_ordered = bool(coordinator.claims) and call.consistency is None
        if is_ordered and coordinator.delays(call, self._shard_keys(call.operation)):
            return
        if call.operation[OPCODE] == TRANSACTION:
            self._dispatch_transaction(call)
            return
        if is_ordered:
            coordinator.release(call)
        routes = self._routes_of(call.space)
        operation = call.operation
        sharding = routes.sharding
        call.scope = call.compacted = None
        call.position = call.stream.position if call.stream else None
        if sharding is None:
            self._send(call, routes.all[0])
        elif operation[OPCODE] in PLAIN_KEY_OPCODES:  # the common case, which needs no checks
            _, key, *_ = operation
            self._send(call, routes.of_key(key))
        elif code := sharding_error(operation, call.space, sharding):
            self._refuse(call, routes, code)
        elif operation[OPCODE] in RANGE_OPCODES and not sharding.is_one_shard(_keys_of(operation)):
            self._dispatch_range(call, routes)
        else:
            key, _ = _keys_of(operation)
            self._send(call, routes.of_key(key))

    def _dispatch_transaction(self, call: RoutedCall) -> None:
        spans = [(span.space, span.keys) for span in spans_of(call.operation)]
        call.compacted = None
        if not self.is_cross_shard((space or b"", keys) for space, keys in spans):
            # All keys are in one region, so one range of each space is enough to find it.
            range_by_space = dict(spans)
            spans = list(range_by_space.items())
        elif self._misuses_revisions(decode(call.operation)):
            self._refuse(call, self._routes_of(call.space), ErrorCode.CROSS_SHARD)
            return
        routes = {
            (space, keys): self._routes_of(space or b"").of_range(keys) for space, keys in spans
        }
        spaces: dict[Route, bytes | None] = {}
        for (space, _), covering in routes.items():
            for route in covering:
                spaces[route] = space
        is_one_region = len({route.region for route in spaces}) == 1
        named = {route: space for route, space in spaces.items() if space}
        # If any route is closed, choose that one. It holds the call until it has been replaced.
        route = max(named, key=attrgetter("is_closed"))
        # A closed route holds back later writes to its own space, but not those to other spaces.
        route_keeps_order = len(named) == 1 or not route.is_closed
        if is_one_region and route_keeps_order:
            self.coordinator.release(call)
        else:
            self._claim(call)
        if is_one_region or route.is_closed:
            call.space = named[route]
            self._send(call, route)
        else:
            transaction: Any = decode(call.operation)
            on_done = partial(self._on_commit, call, named)
            self.coordinator.commit(call, transaction, routes, on_done)

    def _misuses_revisions(self, command: Command) -> bool:
        """Return whether part of a cross-shard transaction works only within one shard."""
        if type(command) is Transaction:
            for compare in command.compares:
                is_unpinned = compare.target == UNCHANGED and compare.relation != PINNED_RELATION
                needs_one_shard = compare.target == COUNT or is_unpinned
                keys = compare.start, compare.end
                if needs_one_shard and self.is_cross_shard([(compare.space or b"", keys)]):
                    return True
            return any(map(self._misuses_revisions, (*command.then, *command.otherwise)))
        spec = COMMANDS[OPCODES[type(command)]]
        if spec.scope is Scope.SHARD or spec.needs_common_revision(command):
            spans = spans_of(encode(command))
            if self.is_cross_shard((span.space or b"", span.keys) for span in spans):
                return True
        space = getattr(command, "space", None)
        revision = getattr(command, "revision", 0)
        return bool(revision and space and self.sharding_of(space))

    def _on_commit(self, call: RoutedCall, spaces: dict[Route, bytes], outcome: Outcome) -> None:
        if isinstance(outcome, Failed) and outcome.code in _ROUTING_ERRORS:
            for route, space in spaces.items():
                if route.region == outcome.region:
                    call.space = space
                    call.route = route
                    call.region = route.region
                    self._on_outcome(call, route, outcome)
                    return
        self._finish(call, outcome)

    def _find_sharded_spaces(self, call: RoutedCall) -> None:
        """Find out which of a refused transaction's spaces are sharded, and reroute it."""
        routes = {space: self._routes_of(space).all[0] for space in _named_spaces(call)}

        def reroute(sharded: list[bytes]) -> None:
            for space in sharded:
                if routes[space].region == SYSTEM_REGION:
                    routes[space].is_closed = True
            self._dispatch(call)

        self._claim(call)
        self.coordinator.run(call, find_sharded(list(routes), call.deadline), reroute)

    def _on_locked_read(self, call: RoutedCall, route: Route) -> None:
        """Retry a read whose keys a transaction has locked, in the end as a transaction itself."""
        call.times_locked += 1
        operation = _with_range(call.operation, call.scope) if call.scope else call.operation
        transaction = Transaction(compares=(), then=(decode(operation),), otherwise=())
        if call.times_locked < LOCKED_READS_MAX:
            pause = sleep(TURN_S * call.times_locked)
            self.coordinator.run(call, pause, lambda _: self._dispatch(call))
            return

        def on_done(outcome: Outcome) -> None:
            if isinstance(outcome, Ok):
                _, (result,) = outcome.value
                self._on_outcome(call, route, Ok(result, outcome.revision))
            elif outcome.code is ErrorCode.CONFLICT:
                self._finish(call, Failed(ErrorCode.LOCKED))
            else:
                self._on_outcome(call, route, outcome)

        routes = {(span.space, span.keys): [route] for span in spans_of(operation)}
        self.coordinator.commit(call, transaction, routes, on_done)

    def _refuse(self, call: RoutedCall, routes: Routes, code: ErrorCode) -> None:
        if call.route is None:  # the routes have not been checked since the call was submitted
            call.route = routes.all[0]
            routes.unconfirmed_errors.append((call, code))
            self.stalled[call.space] = routes
        else:
            self._finish(call, Failed(code))

    def _dispatch_range(self, call: RoutedCall, routes: Routes) -> None:
        command: Any = decode(call.operation)
        keys: KeyRange = command.start, command.end
        covering = routes.of_range(keys)
        if COMMANDS[call.operation[OPCODE]].needs_common_revision(command):
            self._refuse(call, routes, ErrorCode.CROSS_SHARD)
        elif isinstance(command, Changes) and len(covering) > 1:
            # Waiting here would hide the other regions' events, so the watch must divide its range.
            scope = intersection(keys, covering[0].keys)
            self._finish(call, _divide_watch(command, scope))
        elif isinstance(command, Changes | Scan) and not _is_sort(command):
            is_reverse = isinstance(command, Scan) and command.options & REVERSE
            route = covering[-1] if is_reverse else covering[0]
            call.scope = intersection(keys, route.keys) or keys
            self._send(call, route)
        elif len(covering) == 1:
            self._send(call, covering[0])
        else:
            fan_out = _FanOut(call, len(covering))
            command = for_each_region(command)
            whole = call.whole_range or keys
            for route in covering:
                part_keys = intersection(keys, route.keys) or keys
                operation = _with_range(encode(command), part_keys)
                part = replace(call, token=fan_out, operation=operation, whole_range=whole)
                self._send(part, route)

    def _send(self, call: RoutedCall, route: Route) -> None:
        call.route = route
        if route.is_closed:
            route.held.append(call)
            self.stalled[call.space] = self._spaces[call.space]
        elif call.consistency is None:
            route.writes += 1
            call.region = route.region
            self._sessions.send_write(
                call, _write_for(call, route), call.deadline, route.region, call.idle_timeout_s
            )
        else:
            self._read(call, route.region)

    def _read(self, call: RoutedCall, region: int) -> None:
        assert call.consistency is not None
        operation = _with_range(call.operation, call.scope) if call.scope else call.operation
        call.region = region
        call.read = ReadCall(call, operation, call.deadline, call.idle_timeout_s, call.stream)
        self._sessions.send_read(call.consistency, call.read, region)

    def _on_result(self, call: RoutedCall, outcome: Outcome) -> None:
        route = call.route
        assert route is not None
        call.read = None
        if call.consistency is None:
            route.writes -= 1
        if call.region != route.region:
            self._sessions.retire(call.region)
        self._on_outcome(call, route, outcome)

    def _on_outcome(self, call: RoutedCall, route: Route, outcome: Outcome) -> None:
        if not isinstance(outcome, Ok):
            self._on_failure(call, route, outcome)
        elif call.scope:
            scoped_value = (*outcome.value, call.scope)
            self._finish(call, Ok(scoped_value, outcome.revision))
        else:
            self._finish(call, outcome)

    def _on_failure(self, call: RoutedCall, route: Route, outcome: Failed | Unknown) -> None:
        is_read = call.consistency is not None
        has_advanced = call.stream and call.stream.position != call.position
        if has_advanced and call.token is not None and outcome.code in _ROUTING_ERRORS:
            call.was_misrouted = False
            self._dispatch(call)  # another region may have the history from its new position
        elif outcome.code is ErrorCode.COMPACTED and is_read and isinstance(outcome, Failed):
            self._ask_parent(call, outcome)
        elif outcome.code is ErrorCode.SHARDED and len(_named_spaces(call)) > 1:
            self._find_sharded_spaces(call)
        elif outcome.code is ErrorCode.LOCKED and is_read:
            self._on_locked_read(call, route)
        elif outcome.code in _MISROUTED and route.region and not call.was_misrouted:
            self._on_misrouted(call, route, outcome)
        elif outcome.code not in _REROUTED:
            self._finish(call, _with_region(outcome, call.region))
        elif call.compacted is not None:
            self._finish(call, call.compacted)  # the parent that had the history is gone
        else:
            route.is_closed = True
            if isinstance(outcome, Failed) and call.token is not None:
                self._dispatch(call)
            else:
                self._finish(call, outcome)

    def _ask_parent(self, call: RoutedCall, compacted: Failed) -> None:
        """Send a read whose revision is too old for a region to the parent that held its keys."""
        call.compacted = compacted
        parents = self._spaces[call.space].parents_of(call.region)
        ranges = [call.scope] if call.scope else [span.keys for span in spans_of(call.operation)]
        for parent, keys in parents.items():
            if all(contains(keys, each) for each in ranges):
                self._read(call, parent)
                return
        if len(parents) <= 1 or call.scope is None:
            self._finish(call, compacted)
            return
        # The revision is from before a split that a merge has undone. Read one side at a time.
        command: Any = decode(call.operation)
        left, right = (intersection(call.scope, keys) for keys in parents.values())
        if isinstance(command, Changes):
            self._finish(call, _divide_watch(command, left))
        else:
            call.scope = right if command.options & REVERSE else left
            self._ask_parent(call, compacted)

    def _on_misrouted(self, call: RoutedCall, route: Route, outcome: Failed | Unknown) -> None:
        """Retry once with fresh routes. After a restore, the region's ID may be another's."""
        call.was_misrouted = True
        route.is_suspect = True
        if isinstance(outcome, Failed):
            routes = self._spaces[call.space]
            routes.unconfirmed_errors.append((call, outcome.code))
            self.stalled[call.space] = routes
        else:
            self._finish(call, outcome)

    def _finish(self, call: RoutedCall, outcome: Outcome) -> None:
        if call.token is not None:
            self._sessions.complete(call.token, outcome)
            call.token = None
            if self.coordinator.claims:
                self.coordinator.release(call)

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

    def _on_page(self, listing: Listing, outcome: Outcome, now: float) -> None:
        routes = self._spaces[listing.space]
        if listing not in routes.listings:
            return  # the other one was faster, and may be newer
        if not isinstance(outcome, Ok):
            routes.listings.remove(listing)
            routes.list_at = now + LIST_INTERVAL_S
            if outcome.code not in _TRANSIENT:
                self._fail_held(routes, outcome.code)
            return
        spaces, rows, has_more = outcome.value
        listing.records |= {record.id: record for record in map(decode_record, rows)}
        if has_more:
            self._list(listing, now)
            return
        if listing.is_stale and listing.newest_region < routes.newest_region:
            routes.listings.remove(listing)  # the node's catalog is older than this client's routes
            return
        routes.listings.clear()
        routes.list_at = now + LIST_INTERVAL_S
        self._check_unreachable(routes, listing)
        space = decode_space(spaces[0]) if spaces else None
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
        for call in _rejoin_parts(sorted(held, key=attrgetter("number"))):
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


def _rejoin_parts(calls: list[RoutedCall]) -> list[RoutedCall]:
    """Join the adjacent parts of each call, so that a merged region executes them as one."""
    joined: list[RoutedCall] = []
    for call in calls:
        if joined and call.token is joined[-1].token and isinstance(call.token, _FanOut):
            start, middle = _keys_of(joined[-1].operation)
            next_start, end = _keys_of(call.operation)
            if middle and middle == next_start:
                joined[-1].operation = _with_range(call.operation, (start, end))
                call.token.parts -= 1
                continue
        joined.append(call)
    return joined


def _divide_watch(command: Changes, scope: KeyRange | None) -> Ok:
    """Return a result without events, which tells a watch to follow `scope` separately."""
    no_changes = command.after, (), (), 0
    return Ok((*no_changes, scope), revision=0)


def _named_spaces(call: RoutedCall) -> list[bytes]:
    return sorted({span.space for span in spans_of(call.operation) if span.space})


def _keys_of(operation: Operation) -> KeyRange:
    return next(spans_of(operation)).keys


def _with_range(operation: Operation, keys: KeyRange) -> Operation:
    opcode, _start, _end, *others = operation
    return opcode, *keys, *others


def _write_for(call: RoutedCall, route: Route) -> Operation:
    """Return the write operation to send to the region that `route` points to.

    A range deletion that spans regions is split into one part per region. Each region is still sent
    the whole range, so that all of them refuse it if the user may not delete some of the keys. A
    region whose keys overlap another part (after a merge, or in a recreated space) is sent only
    its own part, so that no key is deleted twice.
    """
    whole = call.whole_range
    if whole and intersection(whole, route.keys) == _keys_of(call.operation):
        return _with_range(call.operation, whole)
    return call.operation


def _is_sort(command: Any) -> bool:  # noqa: ANN401 - any command for a range
    return isinstance(command, Scan) and bool(command.options & SORT_BITS)


def _with_region(outcome: Failed | Unknown, region: int) -> Outcome:
    """Name the region in a timeout, because the rest of the cluster may be healthy."""
    return outcome._replace(region=region) if outcome.code is ErrorCode.UNAVAILABLE else outcome


def _combine(operation: Operation, outcomes: list[Outcome]) -> Outcome:
    """Combine the outcomes of a count, a sort or a deletion in several regions."""
    command = decode(operation)
    results = [outcome for outcome in outcomes if isinstance(outcome, Ok)]
    failures = [outcome for outcome in outcomes if not isinstance(outcome, Ok)]
    if failures:
        has_effect = results or any(isinstance(outcome, Unknown) for outcome in failures)
        is_partial = is_write(operation) and has_effect
        return Unknown(failures[0].code) if is_partial else failures[0]
    revision = max(result.revision for result in results)
    return Ok(combine_results(command, [result.value for result in results]), revision)
