"""Simulated clerks, which make random calls through the production `ClerkCore`.

A restarted clerk has lost all its state, but its earlier calls may still take effect.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, get_type_hints

from ...kv.clerk.op import Request, in_space, previous
from ...kv.clerk.outcomes import NEVER, Ok, Outcome
from ...kv.clerk.reads import ReadCall
from ...kv.clerk.watch import WatchCall
from ...kv.commands import COMMANDS
from ...kv.commands import encode as encode_operation
from ...kv.commands.alarms import ListAlarms, SetAlarm
from ...kv.commands.audit import RecordDenial, RecordExport, RecordRecovery, RecordRegionRestore
from ...kv.commands.backups import (
    BeginRestore,
    Cut,
    GetBackupList,
    GetBackupRecord,
    RecordBackup,
    RecordRestore,
    ReissueLeases,
    RememberBackup,
    RestoreBackupList,
    RestoreLease,
    SkipIds,
)
from ...kv.commands.command import Bound, Command, Key, Name, Signed, SpaceName, Value
from ...kv.commands.delete import Delete
from ...kv.commands.get import Get
from ...kv.commands.imports import (
    BeginImport,
    FinishImport,
    HashImport,
    ImportEvent,
    ImportKey,
    ImportLease,
)
from ...kv.commands.increment import Increment
from ...kv.commands.leases import Grant, LeaseIds, ListLeases, Renew, TimeToLive
from ...kv.commands.members import (
    MoveLeader,
    RemoveMember,
    SetLearner,
    SetMember,
    SetOutage,
    SetZone,
)
from ...kv.commands.noop import Noop
from ...kv.commands.pins import PinLease
from ...kv.commands.put import Append, Put
from ...kv.commands.regions import ListRegions
from ...kv.commands.scan import Scan
from ...kv.commands.sequences import StampedEntries
from ...kv.commands.spec import Kind, Scope
from ...kv.commands.transaction import (
    COUNT,
    MOD_REVISION,
    UNCHANGED,
    VALUE,
    VERSION,
    Compare,
    PutMany,
    Transaction,
)
from ...kv.commands.ttl import Clock, Ttl, WallClock
from ...kv.commands.two_phase import Prepare
from ...kv.commands.watch import Changes
from ...kv.state.sessions import SESSION_IDLE_MS
from ...messages.client import (
    LEASE,
    LINEARIZABLE,
    RENEW,
    STALE,
    ClientReply,
    CloseWatch,
    OpenSession,
    Operation,
    ReadRequest,
    ReadResponse,
    WatchEvents,
    WriteRequest,
    WriteResponse,
)
from ..invariants.calls import ClientCall, ClientCalls
from ..swarm import units_until
from .client import ClientProcess
from .node import Environment
from .rejections import REJECTED

OPERATOR_COMMANDS = (
    BeginRestore,
    SetMember,
    SetLearner,
    RemoveMember,
    SetOutage,
    SetZone,
    MoveLeader,
    SetAlarm,
    RecordBackup,
    RecordRestore,
    GetBackupRecord,
    GetBackupList,
    RememberBackup,
    RestoreBackupList,
    *(RecordDenial, RecordExport, RecordRecovery, RecordRegionRestore),
    BeginImport,
    ImportLease,
    ImportKey,
    ImportEvent,
    HashImport,
    FinishImport,
    RestoreLease,
    SkipIds,
    ReissueLeases,
)

_SHARDED_MODULES = {each.__module__ for each in (ListRegions, PinLease, Prepare)}

UNSHARDED_COMMANDS = [
    spec
    for _, spec in sorted(COMMANDS.items())
    if spec.command.__module__ not in _SHARDED_MODULES and spec.command is not Cut
]
"""The commands that work without a sharded space. sim/regions/ covers the other commands."""

UNVERSIONED_READS = (TimeToLive, ListLeases, ListAlarms, Ttl, Clock, WallClock)
"""Read commands whose results can change without a new revision, such as a remaining TTL.

The simulation sends these commands only inside transactions. Outside a transaction, a read is
checked against the reference model at its revision, which does not determine these results.
"""

WRITE_COMMANDS = [
    spec.command
    for spec in UNSHARDED_COMMANDS
    if spec.kind is Kind.WRITE and spec.command not in (Noop, *OPERATOR_COMMANDS)
]
READ_COMMANDS = [
    spec.command
    for spec in UNSHARDED_COMMANDS
    if spec.kind is not Kind.WRITE and spec.command not in (*UNVERSIONED_READS, *OPERATOR_COMMANDS)
]
TRANSACTION_COMMANDS = [
    spec.command
    for spec in UNSHARDED_COMMANDS
    if spec.command not in (Noop, Transaction, Changes, *OPERATOR_COMMANDS)
]
SINGLE_KEY_COMMANDS = [spec.command for spec in UNSHARDED_COMMANDS if spec.scope is Scope.KEY]
"""The commands that access one key. Clients batch a transaction that uses only these commands."""

SPACES = (b"one", b"two")
"""The spaces that clerks create and drop."""

SPACE_CHANCE = 0.15
"""The chance that a command addresses one of SPACES instead of the default space."""

NESTING_CHANCE = 0.2
"""The chance that an operation in a transaction is itself a transaction."""

KEEP_ALIVE_CHANCE, KEEP_ALIVE_TICKS = 0.4, 10
"""The chance that a run has a lease-renewing client, and the mean ticks between renewals."""

TTL_MS_MAX = 1_000
"""The maximum random TTL: long enough to span a leader change, short enough to expire in a run."""


@cache
def _fields(command_type: type[Command]) -> tuple[tuple[str, Any], ...]:
    return tuple(get_type_hints(command_type).items())


class CommandGenerator:
    """Generates random commands. No two commands write the same value."""

    def __init__(self, env: Environment, calls: ClientCalls, keys: list[bytes]) -> None:
        self._env = env
        self._random = env.timeline.random
        self._model = calls.model
        self._keys = keys
        self._values = 0

    def draw(self, command_type: type[Command], key: bytes) -> Command:
        """Return a command of the given type for `key`. Its other fields are random."""
        command: Command
        if command_type is Transaction:
            command = self._transaction(key)
        elif command_type is PutMany:
            keys = [key, *self._random.choices(self._keys, k=self._random.randint(0, 3))]
            values = tuple(self._field("value", Value, each) for each in keys)
            command = PutMany(tuple(map(Key, keys)), values)
        else:
            command = self._simple(command_type, key)
        if self._random.random() < SPACE_CHANCE:
            with suppress(ValueError):  # RaiseRevision cannot be limited to a space
                return in_space(self._random.choice(SPACES), Request(command)).command
        return command

    def read_transaction(self, key: bytes) -> Transaction:
        """Return a transaction that reads `key` after a scan, during which it may be paused."""
        compare = Compare(VERSION, self._random.randrange(4), key, key + b"\0", 1)
        reads = Scan(Bound(b""), Bound(b""), 0, 10, 0), Get(Key(key))
        return Transaction((compare,), reads, reads[::-1])

    def _simple(self, command_type: type[Command], key: bytes) -> Command:
        return command_type(*[self._field(name, kind, key) for name, kind in _fields(command_type)])

    def _field(self, name: str, kind: Any, key: bytes) -> Any:  # noqa: ANN401 - any field type
        random = self._random
        if kind is Key:
            return key
        if kind is Value:
            self._values += 1
            return b"v%d%s " % (self._values, b"." * random.randint(0, self._env.plan.padding))
        if kind is Bound:
            return random.choice((b"", key, key + b"\0"))
        if kind is Signed:
            return random.randint(-9, 9)
        if kind is Name:
            return random.choice(SPACES)
        if name == "lease" and self._model.contents.leases and random.random() < 0.7:
            return random.choice(list(self._model.contents.leases))
        if name == "ttl_ms":
            return random.choice((0, 0, random.randint(1, 9), random.randint(10, TTL_MS_MAX)))
        if kind is int:
            large = 1 if name == "offset" else self._recent_revision()
            return random.choice((0, 0, random.randint(0, 9), large))
        if kind == SpaceName:
            return None
        assert kind in (LeaseIds, StampedEntries)
        number = random.randint(1, 9)
        return (
            number if kind == LeaseIds else (b"", b"", self._field("", Value, key), number % 2),
        )

    def _recent_revision(self) -> int:
        return max(0, self._model.revision - self._random.randint(0, 5))

    def _transaction(self, key: bytes) -> Transaction:
        """Generate a random transaction.

        Most have random compares and branches. The rest are single writes that also return the
        key's previous value, or all keys before and after the write.
        """
        random = self._random
        if random.random() < 0.4:
            write = self._simple(random.choice((Put, Append, Increment, Delete)), key)
            if random.random() < 0.4:  # with tiny limits, the results need follow-up reads
                everything = Scan(Bound(b""), Bound(b""), 0, 10, 0)
                return Transaction((), (everything, write, everything), ())
            command = previous(Request(write)).command
            assert isinstance(command, Transaction)
            return command
        recent = self._recent_revision()
        compares = (
            Compare(UNCHANGED, 0, random.choice((b"", key)), b"", recent),
            Compare(VERSION, random.randrange(4), key, key + b"\0", random.randint(0, 3)),
            Compare(MOD_REVISION, random.randrange(4), b"", b"", recent),
            Compare(COUNT, random.randrange(4), key, b"", random.randint(0, 3)),
            Compare(VALUE, random.randrange(4), key, key + b"\0", b"v"),
            Compare(VERSION, 0, key, key + b"\0", 1, random.choice(SPACES)),
        )
        types = random.choice((TRANSACTION_COMMANDS, SINGLE_KEY_COMMANDS))
        branches = [self._branch(types) for _ in range(2)]
        if random.random() < 0.25:  # nodes have a fast path for this shape
            return Transaction((random.choice(compares),), (self._simple(Put, key),), branches[1])
        return Transaction(tuple(random.sample(compares, random.randint(0, 2))), *branches)

    def _branch(self, types: list[type[Command]]) -> tuple[Command, ...]:
        random, operations = self._random, []
        for _ in range(random.randint(0, 3)):
            is_nested = types is TRANSACTION_COMMANDS and random.random() < NESTING_CHANCE
            self._env.timeline.stats["nested transactions"] += is_nested
            command_type = Transaction if is_nested else random.choice(types)
            operations.append(self.draw(command_type, random.choice(self._keys)))
        return tuple(operations)


class SimulatedClerk(ClientProcess):
    """A client that sends random commands on unsharded keys, and checks every response."""

    def __init__(
        self, env: Environment, calls: ClientCalls, commands: CommandGenerator, number: int
    ) -> None:
        self.is_reader = env.timeline.random.random() < env.plan.readers
        self._commands = commands
        self._calls = calls
        # Request ID -> (the lowest revision that the response may have, the operations).
        self._reads: dict[int, tuple[int, tuple[Operation, ...]]] = {}
        self._open_session_times = deque[int](maxlen=2)  # since the last broken connection
        super().__init__(env, number)

    @property
    def session(self) -> int:
        """The client's session ID, or 0 if it has none."""
        return self._core.session().id

    def call_random(
        self, command_type: type[Command], key: bytes, consistency: int = LINEARIZABLE
    ) -> ClientCall:
        """Submit a random command of this type. A scan may become a read-only transaction."""
        if command_type is Scan and self._timeline.random.random() < 0.5:
            return self.call(self._commands.read_transaction(key), consistency, as_read=True)
        return self.call(self._commands.draw(command_type, key), consistency)

    def call(
        self, command: Command, consistency: int = LINEARIZABLE, *, as_read: bool = False
    ) -> ClientCall:
        """Submit a command, and return the record that will hold its outcome."""
        call = self._calls.begin(self.name, command, stale=consistency == STALE, as_read=as_read)
        self._timeline.note(0, "calls:", call)
        deadline = self._deadline()
        if call.is_read:
            self._core.read(consistency, ReadCall(call, call.operation, deadline))
        else:
            self._core.write(call, call.operation, deadline)
        self._wake()
        return call

    def renew(self, lease: int) -> None:
        """Send a keep-alive request for a lease. The request bypasses the Raft log."""
        deadline = self._deadline()
        operation = encode_operation(Renew((lease,)))
        call = ReadCall(self._calls.begin_renewal(lease), operation, deadline)
        self._core.read(RENEW, call)
        self._wake()

    def watch(self, call: WatchCall, on_outcome: Callable[[Outcome], None]) -> ReadCall:
        """Submit a call of a watch, without a timeout."""
        read = ReadCall(on_outcome, encode_operation(call.request.command), NEVER, 0, call.stream)
        self._core.read(call.request.consistency or LINEARIZABLE, read)
        self._wake()
        return read

    def _on_connection_lost(self) -> None:
        self._open_session_times.clear()

    def _on_exit(self) -> None:
        self._calls.abandon(self.name)
        self._open_session_times.clear()

    def _record_request(self, request: object) -> None:
        if isinstance(request, WriteRequest):
            self._calls.on_write_request(request)
        elif isinstance(request, ReadRequest):
            is_stale = request.consistency == STALE
            floor = 0 if is_stale else self._calls.acknowledged_revision
            operations = () if request.consistency == RENEW else request.operations
            self._reads[request.request_id] = floor, operations
        elif isinstance(request, OpenSession):
            self._check_session_rate()
        elif isinstance(request, CloseWatch):
            self._timeline.stats["reads cancelled"] += 1

    def _check_reply(self, reply: ClientReply) -> None:
        """Check a server's response against the reference model.

        A read must also see every write that was acknowledged before the read was sent.
        """
        if isinstance(reply, WriteResponse):
            self._calls.on_write_response(reply)
        elif isinstance(reply, ReadResponse):
            floor, operations = self._reads[reply.request_id]
            message = f"stale read: served at revision {reply.revision}; {floor} was acknowledged"
            assert reply.revision >= floor, message
            for operation, value in zip(operations[reply.offset :], reply.values, strict=False):
                self._calls.check_read(operation, range(floor, reply.revision + 1), value)
        elif isinstance(reply, WatchEvents):
            self._timeline.stats["watch updates"] += 1
            splits = sum(update.offset > 0 for update in reply.updates)
            self._timeline.stats["revisions split between responses"] += splits

    def _check_session_rate(self) -> None:
        """Check that the client does not retry OpenSession in a tight loop."""
        now, round_trip = self._timeline.now, 2 * self._timeline.swarm.delay_units
        self._timeline.stats["sessions requested"] += 1
        times = self._open_session_times
        # Allow two requests per round trip, but not three: a retry after a timeout can coincide
        # with a retry after a rejection.
        is_spaced = len(times) < 2 or now - times[0] >= round_trip
        assert is_spaced, f"sessions: {self.name} requested three within one round trip"
        times.append(now)

    def _complete(self, token: Any, outcome: Outcome) -> None:  # noqa: ANN401 - call or callback
        if isinstance(token, ClientCall):
            self._calls.complete(token, outcome)
            self._timeline.note(0, f"{token} ends:", outcome)
        else:
            token(outcome)


class Workload:
    """The simulated clients, and the random calls that they make.

    Attributes:
        calls: Records the calls, and checks them against a reference model.
        watch_clerk: A separate client for the watchers. The fault injector does not target it.
    """

    def __init__(self, env: Environment, calls: ClientCalls, keys: list[bytes]) -> None:
        self.calls = calls
        commands = CommandGenerator(env, calls, keys)
        *self.clerks, self.watch_clerk = (
            SimulatedClerk(env, calls, commands, number) for number in range(1, env.plan.clerks + 2)
        )
        self._env = env
        self._keys = keys
        self._timeline = env.timeline
        self._random = env.timeline.random
        self._calls_left = env.plan.calls_max
        self._has_session_quota = env.plan.quotas.sessions_per_user > 0  # outlasts the faults
        self._is_stopped = False

    def start(self) -> None:
        """Start making random calls."""
        for clerk in self.clerks:
            self._timeline.after(self._until_next_burst(), self._burst, clerk)
        if self._random.random() < KEEP_ALIVE_CHANCE:
            self._keep_alive(self.pick())

    def stop(self) -> None:
        """Stop making random calls."""
        self._calls_left, self._is_stopped = 0, True

    def resume(self) -> None:
        """Resume all paused clients."""
        for clerk in self.clerks:
            clerk.resume()

    def pick(self) -> SimulatedClerk:
        """Return a random client."""
        return self._random.choice(self.clerks)

    def renew_sessions(self) -> None:
        """Restart the clients, so that they open new sessions in case the old ones have expired.

        This is needed only if the simulation has shortened the session timeout, or has a quota that
        evicts sessions. Clients assume the production timeout, so they would not notice either.
        """
        if self._env.plan.session_idle_ms < SESSION_IDLE_MS or self._has_session_quota:
            for clerk in self.clerks:
                clerk.restart(gracefully=True)

    def concurrent_groups(self) -> list[list[SimulatedClerk]]:
        """Return the groups of clients that can write together without losing their sessions.

        A tiny write queue holds about one request, so two clients can keep a third out for a few
        seconds. A shortened session timeout would expire meanwhile, so then each client is alone.
        """
        if self._env.plan.session_idle_ms < SESSION_IDLE_MS:
            return [[clerk] for clerk in self.clerks]
        return [self.clerks]

    def call_everything(self, clerks: list[SimulatedClerk]) -> list[ClientCall]:
        """Have each client submit one call of every read and write command type, for every key.

        Returns one record per call, which will hold its outcome once the call completes.
        """
        return [
            clerk.call_random(command_type, key)
            for clerk in clerks
            for key in self._keys
            for command_type in (*WRITE_COMMANDS, Append, *READ_COMMANDS)
        ]

    def _burst(self, clerk: SimulatedClerk) -> None:
        if not self._calls_left:
            return
        count = min(self._calls_left, self._random.randint(1, self._env.plan.burst_max))
        self._calls_left -= count
        for _ in range(count):
            command_type = self._draw_command_type(clerk)
            key = self._random.choice(self._keys)
            clerk.call_random(command_type, key, self._draw_consistency(command_type))
        self._timeline.after(self._until_next_burst(), self._burst, clerk)

    def _keep_alive(self, clerk: SimulatedClerk) -> None:
        """Periodically renew a random lease, or grant a new one if none exists.

        New leases get a short TTL, so that renewals race with expiry.
        """
        if self._is_stopped:
            return
        if leases := self.calls.model.contents.leases:
            clerk.renew(self._random.choice(list(leases)))
        elif not any(type(call.command) is Grant for call in self.calls.pending):
            clerk.call(Grant(0, self._random.randint(100, 400)))
        self._timeline.after(units_until(self._random, KEEP_ALIVE_TICKS), self._keep_alive, clerk)

    def _draw_command_type(self, clerk: SimulatedClerk) -> type[Command]:
        plan, random = self._env.plan, self._random
        if clerk.is_reader or random.random() < plan.reads:
            return random.choice(READ_COMMANDS)
        return Append if random.random() < plan.appends else random.choice(WRITE_COMMANDS)

    def _draw_consistency(self, command_type: type[Command]) -> int:
        if command_type not in READ_COMMANDS:
            return LINEARIZABLE
        return self._random.choice((LINEARIZABLE, LINEARIZABLE, LEASE, STALE, LINEARIZABLE))

    def _until_next_burst(self) -> int:
        return units_until(self._random, self._env.plan.burst_ticks)


def was_executed(call: ClientCall) -> bool:
    """Return whether a completed call reached the state machine, even if it was rejected there."""
    outcome = call.outcome
    assert outcome is not None
    return isinstance(outcome, Ok) or outcome.code in REJECTED
