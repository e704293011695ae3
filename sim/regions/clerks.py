"""Simulated clerks, which make random calls to the sharded space through the real `ClerkCore`."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from ...kv.clerk import op
from ...kv.clerk.core import ClerkCore
from ...kv.clerk.op.pagination import Paginator
from ...kv.clerk.outcomes import NEVER, Ok, Outcome, Token
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.sharded.coordinator import SendToken
from ...kv.clerk.sharded.routes import RoutedCall
from ...kv.clerk.watch import WatchCall
from ...kv.commands import OPCODE, PART_OPCODES, TRANSACTION, is_write
from ...kv.commands.backups import Cut
from ...kv.commands.command import Bound, Command
from ...kv.commands.leases import Grant, Revoke
from ...kv.placement.placement import FRESH_REPORTS
from ...messages.access import Credentials
from ...messages.client import LINEARIZABLE, Operation, WriteRequest
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange
from ..invariants.keys import SPACE, ShardCall, ShardCalls
from ..invariants.shards import USER, CatalogInvariants
from ..nodes.client import ClientProcess
from ..nodes.node import OPERATOR_SECRET, UNITS_PER_MS, Environment
from ..swarm import units_until
from ..transcript import TICK

SEPARATOR = b"/"
LOG, COUNTER = b"log", b"n"
"""The names of the two keys under each shard key."""

USER_SECRET = b"the login key of the simulated user"
OPERATOR_LOGIN = Credentials(secret=OPERATOR_SECRET)
USER_LOGIN = Credentials(USER.decode(), secret=USER_SECRET)

TTL_S_MAX = 0.6
"""The longest TTL: long enough to span a split, and short enough to expire in a run."""

LEASES = 1, 2
"""The lease IDs, which are granted again and again."""


def shard_keys(count: int) -> list[bytes]:
    """Return `count` distinct key prefixes, for the simulation to use as shard keys."""
    return [bytes([ord("a") + number]) + SEPARATOR for number in range(count)]


class _Token(NamedTuple):
    call: ShardCall
    called_at: int
    on_outcome: Callable[[Outcome], None] | None


class _TracingCore(ClerkCore):
    """A `ClerkCore` that tells the checker which client call each write to a region belongs to."""

    calls: ShardCalls

    def send_write(
        self,
        token: Token,
        operation: Operation,
        deadline: float,
        region: int,
        idle_timeout_s: float,
    ) -> None:
        owner: Any = token.task if type(token) is SendToken else token
        while type(owner) is not _Token:
            if type(owner) is RoutedCall and owner.operation[OPCODE] == TRANSACTION:
                traced: Any = owner.token
                traced.call.operation = owner.operation  # which has the pins of its leases
            owner = owner.token if type(owner) is RoutedCall else owner.call
        self.calls.on_routed(owner.call, operation)
        super().send_write(token, operation, deadline, region, idle_timeout_s)


class ShardClerk(ClientProcess):
    """A simulated client of the sharded space. The outcome of each of its calls is checked."""

    core_type = _TracingCore
    stall_chance = 0.0  # of stopping for a while, or crashing, between the phases of a transaction

    def __init__(
        self, env: Environment, invariants: CatalogInvariants, number: int, login: Credentials
    ) -> None:
        self._invariants = invariants
        self._calls = invariants.calls
        self._history = invariants.history
        super().__init__(env, number, login)

    def call(self, command: Command) -> ShardCall:
        """Submit a write, and return the record that will hold its outcome."""
        token = self._begin(command, None)
        assert is_write(token.call.operation)
        token.call.is_write = True
        self._core.write(token, token.call.operation, self._deadline())
        return token.call

    def write(self, request: op.Request[Any]) -> ShardCall:
        """Submit a write to the sharded space."""
        return self.call(op.in_space(SPACE, request).command)

    def get(self, key: bytes, consistency: op.Consistency = "linearizable") -> ShardCall:
        """Read a key, and check its value."""
        called = self._history.time
        request = op.get(key, None, consistency=consistency)
        return self._read(request, lambda value: self._history.check_read({key: value}, called))

    def get_many(self, keys: list[bytes]) -> ShardCall:
        """Read several keys, and check that they had these values at the same moment."""
        called = self._history.time

        def check(result: op.TxnResult) -> None:
            self._history.check_read(dict(zip(keys, result.results, strict=True)), called)

        gets = [op.get(key, None) for key in keys]
        return self._read(op.txn(then=gets, consistency="linearizable"), check)

    def cut(self) -> ShardCall:
        """Note the revisions of all regions as a backup does, and check them."""
        called, cut = self._history.time, op.Request[Any](Cut(Bound(b""), Bound(b"")))

        def check(result: op.TxnResult) -> None:
            (regions,) = result.results
            self._timeline.stats["cuts of several regions"] += len(regions) > 1
            self._history.check_cut(regions, called)

        return self._read(op.txn(then=[cut], consistency="linearizable"), check)

    def count(self, keys: KeyRange) -> ShardCall:
        """Count the keys in a range, and check the result."""
        check = partial(self._history.check_count, keys, called=self._history.time)
        return self._read(op.count(start=keys[0], end=keys[1]), check)

    def scan(self, keys: KeyRange, *, reverse: bool = False) -> ShardCall:
        """Start a paginated scan of a range, and check the result once all pages have arrived.

        Return the record of the request for the first page.
        """
        start, end = keys
        paginator = Paginator(start=start, end=end, reverse=reverse)
        called, name = self._history.time, self.name
        items: list[tuple[bytes, bytes]] = []

        def on_page(page: op.Page[bytes]) -> None:
            items.extend((item.key, item.value) for item in paginator.take(page))
            if (request := paginator.next()) is None:
                self._history.check_scan(keys, items, called, reverse=reverse)
                self._timeline.stats["scans"] += 1
            elif name == self.name:
                self._read(request, on_page)

        first = paginator.next()
        assert first is not None
        return self._read(first, on_page)

    def watch(self, call: WatchCall, on_outcome: Callable[[Outcome], None]) -> ReadCall:
        """Submit a call of a watch, without a timeout."""
        _, request, stream = call
        token = self._begin(op.in_space(SPACE, request).command, on_outcome)
        self._calls.pending.remove(token.call)  # it may wait forever
        read = ReadCall(token, token.call.operation, NEVER, 0, stream)
        self._core.read(request.consistency or LINEARIZABLE, read)
        return read

    def _read(self, request: op.Request[Any], on_result: Callable[[Any], None]) -> ShardCall:
        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, Ok):
                on_result(request.returns(*outcome))

        token = self._begin(op.in_space(SPACE, request).command, on_outcome)
        read = ReadCall(token, token.call.operation, self._deadline())
        self._core.read(request.consistency or LINEARIZABLE, read)
        return token.call

    def _begin(self, command: Command, on_outcome: Callable[[Outcome], None] | None) -> _Token:
        call = self._calls.begin(self.name, command)
        self._timeline.note(0, "calls:", call)
        self._wake()
        return _Token(call, self._timeline.now, on_outcome)

    def _start(self) -> None:
        super()._start()
        assert isinstance(self._core, _TracingCore)
        self._core.calls = self._calls

    def _on_exit(self) -> None:
        self._calls.abandon(self.name)

    def _record_request(self, request: object) -> None:
        if isinstance(request, WriteRequest):
            self._calls.on_write_request(request)
            is_part = any(operation[OPCODE] in PART_OPCODES for operation in request.operations)
            if is_part and self._timeline.random.random() < self.stall_chance:
                self.pause()
                self._timeline.after(self._timeline.random.randint(1, 30) * TICK, self._end_stall)

    def _end_stall(self, _: object) -> None:
        if self._timeline.random.random() < self.stall_chance:
            self.restart(gracefully=False)
        self.resume()

    def _complete(self, token: _Token, outcome: Outcome) -> None:
        call, called_at, on_outcome = token
        self._timeline.note(0, f"{call.clerk} #{call.number} ends:", outcome)
        self._calls.complete(call, outcome)
        if not isinstance(outcome, Ok) and outcome.code is ErrorCode.SPACE_NOT_FOUND:
            was_missing = not self._invariants.has_space or self._invariants.dropped_at >= called_at
            assert was_missing, f"routing: the space exists, but was not found: {call}"
        if self._credentials == USER_LOGIN and not isinstance(call.command, Grant | Revoke):
            self._check_permission(call, called_at)
        if on_outcome is not None:
            on_outcome(outcome)

    def _check_permission(self, call: ShardCall, called_at: int) -> None:
        denied_since = self._invariants.denied_since
        bound = (FRESH_REPORTS * self._env.plan.placement.report_ms + 1) * UNITS_PER_MS
        if denied_since is not None and called_at > denied_since + bound:
            self._timeline.stats["calls long after a revocation"] += 1
            is_honored = isinstance(call.outcome, Ok) or call.executions
            assert not is_honored, f"revocation: honored beyond the bound: {call}"


class Workload:
    """The simulated clients, and the random calls that they make.

    The first client logs in as an ordinary user, and the others as the operator.
    """

    def __init__(
        self, env: Environment, invariants: CatalogInvariants, shards: list[bytes]
    ) -> None:
        self.clerks = [
            ShardClerk(env, invariants, number, USER_LOGIN if number == 1 else OPERATOR_LOGIN)
            for number in range(1, env.plan.clerks + 1)
        ]
        self.shards = shards
        self._env = env
        self._timeline = env.timeline
        self._random = env.timeline.random
        self._values = 0
        self.transaction_chance = self._random.choice((0, 0, 0.2, 0.5))
        self._lease_chance = self._random.choice((0, 0.15, 0.4))
        self._leases = invariants.leases
        self._is_stopped = False

    def start(self) -> None:
        """Start making random calls."""
        for clerk in self.clerks:
            clerk.stall_chance = self._random.choice((0, 0.05, 0.3))
            self._burst(clerk)

    def stop(self) -> None:
        """Stop making random calls, and resume the paused clients."""
        self._is_stopped = True
        for clerk in self.clerks:
            clerk.stall_chance = 0
            clerk.resume()

    def draw_range(self) -> KeyRange:
        """Return a random, non-empty key range as `(start, end)`, where b"" means no limit.

        A bound may fall between keys that share a shard key (the prefix that keeps them in one
        region).
        """
        bounds = [shard + name for shard in self.shards for name in (b"", COUNTER)]
        start, end = sorted(self._random.sample(bounds, 2))
        return self._random.choice((b"", start)), self._random.choice((b"", end))

    def _burst(self, clerk: ShardClerk) -> None:
        if self._is_stopped:
            return
        random, plan = self._random, self._env.plan
        favorite = random.choice(self.shards)
        for _ in range(random.randint(1, plan.burst_max)):
            shard = favorite if random.random() < 0.7 else random.choice(self.shards)
            if random.random() < plan.reads:
                self._read(clerk, shard)
            elif random.random() < self._lease_chance:
                self._use_lease(clerk, shard)
            elif random.random() < self.transaction_chance:
                clerk.write(self._draw_transaction(shard, may_use_system=clerk.number > 1))
            else:
                clerk.write(self._draw_write(shard))
        self._timeline.after(units_until(random, plan.burst_ticks), self._burst, clerk)

    def _read(self, clerk: ShardClerk, shard: bytes) -> None:
        random = self._random
        kind = random.choice(("get", "get", "get", "lease", "scan", "scan", "count", "many", "cut"))
        if kind == "cut":
            clerk.cut()
        elif kind == "many":
            clerk.get_many([each + random.choice((LOG, COUNTER)) for each in self.shards[:4]])
        elif kind == "scan":
            clerk.scan(self.draw_range(), reverse=random.random() < 0.5)
        elif kind == "count":
            clerk.count(self.draw_range())
        else:
            key = shard + random.choice((LOG, COUNTER))
            clerk.get(key, "lease" if kind == "lease" else "linearizable")

    def _use_lease(self, clerk: ShardClerk, shard: bytes) -> None:
        random, owner = self._random, self.clerks[-1]
        lease, other = random.choice(LEASES), random.choice(self.shards)
        if lease not in self._leases.alive or random.random() < 0.2:
            owner.write(op.revoke(lease))
            owner.write(op.grant(random.uniform(0.05, TTL_S_MAX), lease=lease))
        self._values += 1
        put = op.put(shard + LOG, b"l%d " % self._values, lease=lease)
        both = op.txn([op.lease(other + LOG) != lease], [put, op.increment(other + COUNTER)])
        writes: list[op.Request[Any]] = [put, both, op.attach(shard + COUNTER, lease)]
        clerk.write(random.choice(writes))

    def _draw_transaction(self, shard: bytes, *, may_use_system: bool) -> op.Request[Any]:
        """Return a transaction over several shard keys, and sometimes the default space."""
        random, other = self._random, partial(self._random.choice, self.shards)
        self._values += 1
        value, (start, end) = b"t%d " % self._values, self.draw_range()
        put_many = op.put_many({shard + LOG: value, other() + LOG: value})
        if random.random() < 0.1:
            return put_many
        extras: list[op.Request[Any]] = [
            put_many,
            op.append(other() + LOG, value),
            op.put(other() + LOG, value, ttl=random.uniform(0.01, TTL_S_MAX)),
            op.put(other() + LOG, value, must_exist=True),
            op.delete_range(start, end),
            op.txn(
                [op.exists(other() + LOG)], [op.get(other() + COUNTER)], [op.delete(shard + LOG)]
            ),
        ]
        if may_use_system:
            extras += 2 * [op.in_space("", op.increment("transactions"))]
        compares = [op.exists(other() + LOG), op.version(start=start, end=end) > 1]
        transfer = [op.increment(shard + COUNTER, -1), op.increment(other() + COUNTER)]
        return op.txn(
            random.sample(compares, random.choice((0, 0, 1, 2))),
            [*transfer, random.choice(extras)],
            random.sample(extras, random.randint(0, 1)),
        )

    def _draw_write(self, shard: bytes) -> op.Request[Any]:
        random, log, counter = self._random, shard + LOG, shard + COUNTER
        self._values += 1
        value = b"v%d " % self._values
        kinds = {"append": 8, "increment": 4, "put": 1, "ttl": 2, "txn": 3, "range": 1}
        match random.choices(list(kinds), list(kinds.values()))[0]:
            case "append":
                return op.append(log, value)
            case "increment":
                return op.increment(counter)
            case "put":
                return op.put(log, value)
            case "ttl":
                return op.put(log, value, ttl=random.uniform(0.01, TTL_S_MAX))
            case "range":
                return op.delete_range(*self.draw_range())
        writes: list[op.Request[Any]] = [
            op.append(log, value),
            op.increment(counter),
            op.page(shard, counter + b"\0"),
        ]
        return op.txn([op.exists(counter)], writes, [op.put(counter, b"0"), op.delete(log)])
