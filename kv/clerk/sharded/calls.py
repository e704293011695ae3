"""Routes calls on named keyspaces to the regions (Raft groups) that hold their keys.

A call first goes to the system region. If the response is SHARDED, the client fetches the
keyspace's list of regions and resends the call to the right one. It does the same when a region
responds that it is sealed (closed to writes, as for a split). Both responses prove that the call
was not executed, so resending it cannot apply it twice.

A call on a key range may span several regions:

- A count, a sort or a deletion runs in each of them, and the results are combined (fan_out.py).
- A scan or a watch reads only one of them, and its result is `Scoped` to that region's keys. The
  `Paginator` then asks for the rest of the range, and a watch opens another stream for it.

A transaction that spans several regions is passed to the `Coordinator`.
"""

from collections.abc import Iterable
from functools import partial
from operator import attrgetter
from random import Random

from ....messages.errors import ErrorCode
from ....messages.history import KeyRange
from ....messages.peer import SYSTEM_REGION
from ....messages.regions import contains, intersection
from ...commands import COMMANDS, OPCODE, SUBJECT, TRANSACTION_OPCODES, decode, encode
from ...commands.pins import PinLease
from ...commands.scan import Scan
from ...commands.spans import PLAIN_KEY_OPCODES, RANGE_OPCODES, sharding_error, spans_of
from ...commands.transaction import BranchResult, Transaction
from ...commands.watch import Changes, ChangesResult
from ..outcomes import Failed, Ok, Outcome, Scoped, Token, Unknown
from ..reads import ReadCall
from .coordinator import Coordinator, SendToken
from .fan_out import FanOut, divide, write_for
from .lease_pins import ATTACHING_OPCODES, Pinning, pins_for, with_pins
from .route_tables import RouteTables
from .routes import Listing, Route, RoutedCall, Routes
from .sessions import Sessions
from .shard_keys import (
    is_cross_shard,
    keys_of,
    misuses_revisions,
    named_spaces,
    shard_keys,
    with_range,
)
from .two_phase_commit import TURN_S, find_sharded, sleep

LOCKED_READS_MAX = 3
"""After finding its keys locked this often, a read goes through the log, where it is queued."""

_REROUTED = {ErrorCode.SHARDED, ErrorCode.REGION_SEALED, ErrorCode.REGION_GONE}
"""The errors of a region whose keys have moved to other regions."""

_MISROUTED = {ErrorCode.WRONG_REGION, ErrorCode.CROSS_SHARD}
"""The errors of a region that holds other keys than the client expected."""

_ROUTING_ERRORS = _REROUTED | _MISROUTED
ROUTED_TOKENS = RoutedCall, Pinning, FanOut, Listing, SendToken


class ShardedCalls:
    """Routes a client's calls to the regions that hold their keys.

    Args:
        sessions: Sends calls to regions. It must pass the outcomes whose tokens have a type in
            `ROUTED_TOKENS` to `on_completed`.
        random: The source of transaction IDs.

    Attributes:
        tables: Knows which region holds which keys.
        coordinator: Runs the transactions across regions.
    """

    def __init__(self, sessions: Sessions, random: Random) -> None:
        self.coordinator = Coordinator(
            random, sessions.send_to_region, self._dispatch, self._finish
        )
        self.tables = RouteTables(sessions, self._dispatch, self._finish)
        self.sharding_of = self.tables.sharding_of
        self._sessions = sessions
        self._submitted = 0

    def is_cross_shard(self, reads: Iterable[tuple[bytes, KeyRange]]) -> bool:
        """Return whether these `(space, key range)` reads cover more than one shard.

        Such reads cannot be served at a single revision. A shard is the keys of a sharded space
        that have the same prefix through the first separator; all unsharded spaces together count
        as one shard.

        The result is reliable only after a call to each space has completed, because the client
        learns from the response whether the space is sharded.
        """
        return is_cross_shard(reads, self.sharding_of)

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
        """Handle the outcome of a request that this object sent, identified by `token`."""
        if type(token) is RoutedCall:
            self._on_result(token, outcome)
        elif type(token) is SendToken:
            self.coordinator.on_completed(token, outcome, now)
        elif type(token) is Pinning:
            self._on_pinned(token, outcome, now)
        elif type(token) is Listing:
            self.tables.on_page(token, outcome, now)
        elif type(token) is FanOut and (combined := token.on_outcome(outcome)):
            self._finish(token.call, combined)

    def fail_all(self, code: ErrorCode) -> None:
        """Fail all calls that are waiting for a route, with the error `code`."""
        self.tables.fail_all(code)
        self.coordinator.fail_all(code)

    # Choosing a region

    def _dispatch(self, call: RoutedCall) -> None:
        """Route a call by the current tables. This is repeated whenever its route was wrong."""
        if call.operation[OPCODE] in ATTACHING_OPCODES and self._pin_leases(call):
            return
        coordinator = self.coordinator
        is_ordered = bool(coordinator.claims) and call.consistency is None
        if is_ordered and coordinator.delays(call, shard_keys(call.operation, self.sharding_of)):
            return
        if call.operation[OPCODE] in TRANSACTION_OPCODES:
            self._dispatch_transaction(call)
            return
        if is_ordered:
            coordinator.release(call)
        routes = self.tables.of(call.space)
        operation = call.operation
        sharding = routes.sharding
        call.scope = call.compacted = None
        call.position = call.stream.position if call.stream else None
        if sharding is None:
            self._send(call, routes.all[0])
        elif operation[OPCODE] in PLAIN_KEY_OPCODES:  # the common case, which needs no checks
            self._send(call, routes.of_key(operation[SUBJECT]))
        elif code := sharding_error(operation, call.space, sharding):
            self._refuse(call, routes, code)
        elif operation[OPCODE] in RANGE_OPCODES and not sharding.is_one_shard(keys_of(operation)):
            self._dispatch_range(call, routes)
        else:
            key, _ = keys_of(operation)
            self._send(call, routes.of_key(key))

    def _refuse(self, call: RoutedCall, routes: Routes, code: ErrorCode) -> None:
        if call.route is None:  # the routes have not been checked since the call was submitted
            call.route = routes.all[0]
            self.tables.confirm_error(call, code)
        else:
            self._finish(call, Failed(code))

    def _dispatch_range(self, call: RoutedCall, routes: Routes) -> None:
        """Route a call whose range has several shard keys, and so may span regions."""
        command = decode(call.operation)
        keys = keys_of(call.operation)
        covering = routes.of_range(keys)
        if COMMANDS[call.operation[OPCODE]].needs_common_revision(command):
            self._refuse(call, routes, ErrorCode.CROSS_SHARD)
        elif isinstance(command, Changes) and len(covering) > 1:
            # Waiting here would hide the other regions' events, so the watch must divide its range.
            scope = intersection(keys, covering[0].keys)
            self._finish(call, _divide_watch(command, scope))
        elif isinstance(command, Changes):
            self._send_scoped(call, keys, covering[0])
        elif isinstance(command, Scan) and not command.is_sort:
            self._send_scoped(call, keys, covering[-1] if command.is_reverse else covering[0])
        elif len(covering) == 1:
            self._send(call, covering[0])
        else:
            for part, route in divide(call, covering):
                self._send(part, route)

    def _send_scoped(self, call: RoutedCall, keys: KeyRange, route: Route) -> None:
        """Read only the part of a range that one region holds."""
        call.scope = intersection(keys, route.keys) or keys
        self._send(call, route)

    def _send(self, call: RoutedCall, route: Route) -> None:
        call.route = route
        if route.is_closed:
            self.tables.hold(call, route)
        elif call.consistency is None:
            route.writes += 1
            call.region = route.region
            self._sessions.send_write(
                call, write_for(call, route), call.deadline, route.region, call.idle_timeout_s
            )
        else:
            self._read(call, route.region)

    def _read(self, call: RoutedCall, region: int) -> None:
        assert call.consistency is not None
        operation = with_range(call.operation, call.scope) if call.scope else call.operation
        call.region = region
        call.read = ReadCall(call, operation, call.deadline, call.idle_timeout_s, call.stream)
        self._sessions.send_read(call.consistency, call.read, region)

    # Handling a region's response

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
            self._finish(call, Ok(Scoped(outcome.value, call.scope), outcome.revision))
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
        elif outcome.code is ErrorCode.SHARDED and len(named_spaces(call.operation)) > 1:
            self._find_sharded_spaces(call)
        elif outcome.code is ErrorCode.LOCKED and is_read:
            self._on_locked_read(call, route)
        elif outcome.code in _MISROUTED and route.region and not call.was_misrouted:
            self._on_misrouted(call, route, outcome)
        elif outcome.code not in _REROUTED:
            self._finish(call, _with_region(outcome, call.region))
        elif call.compacted is not None:
            self._finish(call, call.compacted)  # the parent that had the history is gone
        else:  # the keys have moved to other regions
            route.is_closed = True
            if isinstance(outcome, Failed) and call.token is not None:
                self._dispatch(call)
            else:
                self._finish(call, outcome)

    def _on_locked_read(self, call: RoutedCall, route: Route) -> None:
        """Retry a read whose keys a transaction has locked, in the end as a transaction itself."""
        call.times_locked += 1
        operation = with_range(call.operation, call.scope) if call.scope else call.operation
        transaction = Transaction(compares=(), then=(decode(operation),), otherwise=())
        if call.times_locked < LOCKED_READS_MAX:
            pause = sleep(TURN_S * call.times_locked)
            self.coordinator.run(call, pause, lambda _: self._dispatch(call))
            return

        def on_done(outcome: Outcome) -> None:
            if isinstance(outcome, Ok):
                branch: BranchResult = outcome.value
                (result,) = branch.results
                self._on_outcome(call, route, Ok(result, outcome.revision))
            elif outcome.code is ErrorCode.CONFLICT:
                self._finish(call, Failed(ErrorCode.LOCKED))
            else:
                self._on_outcome(call, route, outcome)

        routes = {(span.space, span.keys): [route] for span in spans_of(operation)}
        self.coordinator.commit(call, transaction, routes, on_done)

    def _ask_parent(self, call: RoutedCall, compacted: Failed) -> None:
        """Send a read whose revision is too old for a region to the parent that held its keys."""
        call.compacted = compacted
        parents = self.tables.of(call.space).parents_of(call.region)
        ranges = [call.scope] if call.scope else [span.keys for span in spans_of(call.operation)]
        for parent, keys in parents.items():
            if all(contains(keys, each) for each in ranges):
                self._read(call, parent)
                return
        if len(parents) <= 1 or call.scope is None:
            self._finish(call, compacted)
            return
        # The revision is from before a split that a merge has undone. Read one side at a time.
        command = decode(call.operation)
        left, right = (intersection(call.scope, keys) for keys in parents.values())
        if isinstance(command, Changes):
            self._finish(call, _divide_watch(command, left))
        else:
            assert isinstance(command, Scan)
            call.scope = right if command.is_reverse else left
            self._ask_parent(call, compacted)

    def _on_misrouted(self, call: RoutedCall, route: Route, outcome: Failed | Unknown) -> None:
        """Retry once with fresh routes. After a restore, the region's ID may be another's."""
        call.was_misrouted = True
        route.is_suspect = True
        if isinstance(outcome, Failed):
            self.tables.confirm_error(call, outcome.code)
        else:
            self._finish(call, outcome)

    def _finish(self, call: RoutedCall, outcome: Outcome) -> None:
        if call.token is not None:
            self._sessions.complete(call.token, outcome)
            call.token = None
            if self.coordinator.claims:
                self.coordinator.release(call)

    # Transactions

    def _dispatch_transaction(self, call: RoutedCall) -> None:
        spans = [(span.space, span.keys) for span in spans_of(call.operation)]
        call.compacted = None
        if not self.is_cross_shard((space or b"", keys) for space, keys in spans):
            # All keys are in one region, so one range of each space is enough to find it.
            range_by_space = dict(spans)
            spans = list(range_by_space.items())
        elif misuses_revisions(decode(call.operation), self.sharding_of):
            self._refuse(call, self.tables.of(call.space), ErrorCode.CROSS_SHARD)
            return
        routes = {
            (space, keys): self.tables.of(space or b"").of_range(keys) for space, keys in spans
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
            transaction = decode(call.operation)
            assert isinstance(transaction, Transaction)
            on_done = partial(self._on_commit, call, named)
            self.coordinator.commit(call, transaction, routes, on_done)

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
        routes = {space: self.tables.of(space).all[0] for space in named_spaces(call.operation)}

        def reroute(sharded: list[bytes]) -> None:
            for space in sharded:
                if routes[space].region == SYSTEM_REGION:
                    routes[space].is_closed = True
            self._dispatch(call)

        self._claim(call)
        self.coordinator.run(call, find_sharded(list(routes), call.deadline), reroute)

    # Writes that must wait before they are sent

    def _claim(self, call: RoutedCall) -> None:
        """Keep later writes to the same shard keys from overtaking a write."""
        if call.consistency is None:
            self.coordinator.claim(call, shard_keys(call.operation, self.sharding_of))

    def _pin_leases(self, call: RoutedCall) -> bool:
        """Request the pins that a write lacks, and return whether there are any."""
        needed = {each: None for each in pins_for(call.operation) if self.sharding_of(each.name)}
        if needed:
            self._claim(call)
        pins: dict[PinLease, int] = {}
        for request in needed:
            token = Pinning(call, request, len(needed), pins)
            self._sessions.send_write(
                token, encode(request), call.deadline, SYSTEM_REGION, call.idle_timeout_s
            )
        return bool(needed)

    def _on_pinned(self, token: Pinning, outcome: Outcome, now: float) -> None:
        call = token.call
        if not isinstance(outcome, Ok):
            self._finish(call, Failed(outcome.code))  # the write itself has not been sent
            return
        token.pins[token.request] = outcome.value
        if len(token.pins) == token.total:
            call.operation = encode(with_pins(decode(call.operation), token.pins))
            call.deadline = max(call.deadline, now + call.idle_timeout_s)
            self._dispatch(call)


def _divide_watch(command: Changes, scope: KeyRange | None) -> Ok:
    """Return a result without events, which tells a watch to follow `scope` separately."""
    assert scope is not None
    return Ok(Scoped(ChangesResult(command.after), scope), revision=0)


def _with_region(outcome: Failed | Unknown, region: int) -> Outcome:
    """Name the region in a timeout, because the rest of the cluster may be healthy."""
    return outcome._replace(region=region) if outcome.code is ErrorCode.UNAVAILABLE else outcome
