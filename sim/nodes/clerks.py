"""Simulated clerks: the real brain of a clerk (kv/client/router.py), which gets random calls.

A clerk that restarts forgets everything, as a user's process does; its calls may still take effect.
"""

from collections import deque
from collections.abc import Callable
from functools import cache
from math import ceil
from random import Random
from typing import Any, get_type_hints

from ...kv.client.op import Request, in_space, previous
from ...kv.client.outcomes import NEVER, REJECTED, Completion, Ok, Outcome
from ...kv.client.reads import ReadCall
from ...kv.client.router import Router
from ...kv.commands import COMMANDS, Kind
from ...kv.commands import encode as encode_operation
from ...kv.commands.alarms import ListAlarms, SetAlarm
from ...kv.commands.command import (
    Bound,
    Command,
    Key,
    Name,
    Noop,
    Signed,
    SpaceName,
    Value,
)
from ...kv.commands.delete import Delete
from ...kv.commands.increment import Increment
from ...kv.commands.leases import LeaseIds, ListLeases, TimeToLive
from ...kv.commands.members import MoveLeader, RemoveMember, SetLearner, SetMember
from ...kv.commands.put import Append, Put
from ...kv.commands.transaction import MOD_REVISION, UNCHANGED, VALUE, VERSION, Compare, Transaction
from ...kv.commands.ttl import Clock, Ttl
from ...kv.commands.watch import Changes
from ...kv.state.sessions import SESSION_IDLE_MS
from ...messages.client import (
    LEASE,
    LINEARIZABLE,
    STALE,
    WAIT,
    ClientReply,
    OpenSession,
    Operation,
    ReadRequest,
    ReadResponse,
    WriteRequest,
    WriteResponse,
)
from ...messages.client_codec import decode_reply, encode
from ..invariants.calls import ClientCall, ClientCalls
from ..swarm import units_until
from .node import SharedParts, endpoints

UNITS_PER_S = 100_000

OF_OPERATORS = (SetMember, SetLearner, RemoveMember, MoveLeader, SetAlarm)
WRITE_TYPES = [
    spec.command
    for spec in COMMANDS.values()
    if spec.kind is Kind.WRITE and spec.command not in (Noop, *OF_OPERATORS)
]
OF_NO_REVISION = (TimeToLive, ListLeases, ListAlarms, Ttl, Clock)
READ_TYPES = [
    spec.command
    for spec in COMMANDS.values()
    if spec.kind is not Kind.WRITE and spec.command not in OF_NO_REVISION
]
"""Clerks use every command. Leases, alarms and the clock are read only in transactions, because a
revision does not determine their state."""

IN_TRANSACTIONS = [
    spec.command
    for spec in COMMANDS.values()
    if spec.command not in (Noop, Transaction, Changes, *OF_OPERATORS)
]

OF_ONE_KEY = [spec.command for spec in COMMANDS.values() if spec.single_key]
"""A transaction of these alone is light, and shares its request with others."""

SPACES = (b"one", b"two")
"""The names of those that come and go."""

IN_SPACES = 0.15
"""The chance that an operation is about the keys of one of them."""


@cache
def _fields(command_type: type[Command]) -> tuple[Any, ...]:
    return tuple(get_type_hints(command_type).values())


class SimulatedClerk:
    """One clerk; each restart begins a new life, with a new name."""

    def __init__(
        self, shared: SharedParts, calls: ClientCalls, keys: list[bytes], number: int
    ) -> None:
        self.number = number
        self._keys = keys
        self.is_paused = False
        self.is_reader = shared.timeline.random.random() < shared.plan.readers
        self._shared = shared
        self._calls = calls
        self._timeline = shared.timeline
        self._nodes = endpoints(range(1, shared.timeline.swarm.voters + 1))
        self._numbers = {endpoint: node for node, endpoint in self._nodes.items()}
        self._life = 0
        self._turn_due = False
        self._timer_number = 0
        self._written = 0
        # By request: the revision that its answer must have reached, and what it asks.
        self._asked: dict[int, tuple[int, tuple[Operation, ...]]] = {}
        # When it last asked for sessions; a broken connection clears it.
        self._opened_at = deque[int](maxlen=2)
        self._begin()

    def __str__(self) -> str:
        waiting = "waits" if self._router.has_work else "rests"
        return f"{self.name} {waiting}, paused" if self.is_paused else f"{self.name} {waiting}"

    @property
    def session(self) -> int:
        """The session of its writes; 0: none yet."""
        return self._router.session().id

    @property
    def has_work(self) -> bool:
        """Whether any of its calls waits for an answer."""
        return self._router.has_work

    def restart(self, *, in_order: bool) -> None:
        """End its process, in order or by a kill, and start another one."""
        if in_order:
            self._settle(self._router.close())
        self._calls.abandon(self.name)
        self._begin()

    def pause(self) -> None:
        """Stand still; the clock does not."""
        self.is_paused = True

    def resume(self) -> None:
        """Go on."""
        self.is_paused = False
        self._wake()

    def ask(self, command_type: type[Command], key: bytes, level: int = LINEARIZABLE) -> ClientCall:
        """Make a new call."""
        is_transaction = command_type is Transaction
        command = self._transaction(key) if is_transaction else self._drawn(command_type, key)
        if self._timeline.random.random() < IN_SPACES:
            command = self._in_space(command)
        return self.call(command, level)

    def call(self, command: Command, level: int = LINEARIZABLE) -> ClientCall:
        """Call this one."""
        call = self._calls.begin(self.name, command, stale=level in (STALE, WAIT))
        self._timeline.note(0, "asks:", call)
        deadline = self._now() + self._timeline.random.choice(self._shared.plan.deadlines_s)
        if call.is_read:
            self._router.read(level, ReadCall(call, call.operation, deadline))
        else:
            self._router.write(call, call.operation, deadline)
        self._wake()
        return call

    def read(self, request: Request[Any], tell: Callable[[Outcome], None]) -> None:
        """Ask a question of a watch, which has no deadline."""
        level = WAIT if request.consistency == WAIT else LINEARIZABLE
        self._router.read(level, ReadCall(tell, encode_operation(request.command), NEVER))
        self._wake()

    def _drawn(self, command_type: type[Command], key: bytes) -> Command:
        """With that key, and with values that are written once in a world."""
        return command_type(*[self._field(kind, key) for kind in _fields(command_type)])

    def _field(self, kind: Any, key: bytes) -> Any:  # noqa: ANN401 - of any kind
        random = self._timeline.random
        if kind is Key:
            return key
        if kind is Value:
            self._written += 1
            padding = b"." * random.randint(0, self._shared.plan.padding)
            return b"%s:%d%s " % (self.name.encode(), self._written, padding)
        if kind is Bound:
            return random.choice((b"", key, key + b"\0"))
        if kind is Signed:
            return random.randint(-9, 9)
        if kind is Name:
            return random.choice(SPACES)
        if kind is int:
            recent = self._calls.model.revision - random.randint(0, 5)
            return random.choice((0, 0, random.randint(0, 9), max(0, recent)))
        if kind == SpaceName:
            return None
        assert kind == LeaseIds
        return (random.randint(1, 9),)

    def _in_space(self, command: Command) -> Command:
        return in_space(self._timeline.random.choice(SPACES), Request(command)).command

    def _transaction(self, key: bytes) -> Transaction:
        """Some compares and operations of any kind, or a write that returns the item before it."""
        random = self._timeline.random
        if random.random() < 0.25:
            write = self._drawn(random.choice((Put, Append, Increment, Delete)), key)
            command = previous(Request(write)).command
            assert isinstance(command, Transaction)
            return command
        recent = max(0, self._calls.model.revision - random.randint(0, 5))
        compares = (
            Compare(UNCHANGED, 0, random.choice((b"", key)), b"", recent),
            Compare(VERSION, random.randrange(4), key, key + b"\0", random.randint(0, 3)),
            Compare(MOD_REVISION, random.randrange(4), b"", b"", recent),
            Compare(VALUE, random.randrange(4), key, key + b"\0", b"C"),
            Compare(VERSION, 0, key, key + b"\0", 1, random.choice(SPACES)),
        )
        kinds = random.choice((IN_TRANSACTIONS, OF_ONE_KEY))
        parts = [tuple(self._part(kinds) for _ in range(random.randint(0, 3))) for _ in range(2)]
        chosen = tuple(random.sample(compares, random.randint(0, 2)))
        return Transaction(chosen, *parts)

    def _part(self, kinds: list[type[Command]]) -> Command:
        """An operation of a transaction."""
        random = self._timeline.random
        key = random.choice(self._keys)
        is_nested = kinds is IN_TRANSACTIONS and random.random() < 0.1
        command = self._transaction(key) if is_nested else self._drawn(random.choice(kinds), key)
        return self._in_space(command) if random.random() < IN_SPACES else command

    def on_frame(self, name: str, node: int, frame: bytes) -> None:
        """A node's frame has arrived; only the clerk's present life takes it."""
        if name == self.name:
            reply = decode_reply(frame)
            self._timeline.note(0, f"{name} <- S{node}", reply)
            self._check_age(reply)
            self._router.on_reply(self._nodes[node], reply, self._now())
            self._wake()

    def on_absent(self, name: str, node: int) -> None:
        """There is no connection to that node now."""
        if name == self.name:
            self._opened_at.clear()
            self._router.on_unreachable(self._nodes[node], self._now())
            self._wake()

    def _begin(self) -> None:
        self._life += 1
        self.name = f"C{self.number}.{self._life}"
        random = Random(self._timeline.random.getrandbits(32))
        self._router = Router(self._nodes.values(), random, self._now(), watch_lost_s=1.0)
        self._opened_at.clear()

    def _now(self) -> float:
        return self._timeline.now / UNITS_PER_S

    def _wake(self) -> None:
        if not self._turn_due:
            self._turn_due = True
            self._timeline.after(self._timeline.swarm.turn_units, self._turn)

    def _on_timer(self, number: object) -> None:
        if number == self._timer_number:
            self._turn(None)

    def _turn(self, _: object) -> None:
        """Send what the brain returns, and set a timer for its next turn."""
        self._turn_due = False
        if self.is_paused:
            return
        requests, settled = self._router.turn(self._now())
        for endpoint, request in requests:
            node = self._numbers[endpoint]
            self._timeline.note(0, f"{self.name} -> S{node}", request)
            if isinstance(request, WriteRequest):
                self._calls.on_writes(request)
            elif isinstance(request, ReadRequest):
                is_stale = request.consistency in (STALE, WAIT)
                floor = 0 if is_stale else self._calls.told_revision
                self._asked[request.request_id] = floor, request.operations
            elif isinstance(request, OpenSession):
                self._check_session_rate()
            self._shared.client_network.to_node(self.name, node, encode(request))
        self._settle(settled)
        self._timer_number += 1
        due = self._router.due(self._now())
        if due != NEVER:
            units = max(1, ceil((due - self._now()) * UNITS_PER_S))
            self._timeline.after(units, self._on_timer, self._timer_number)

    def _check_age(self, reply: ClientReply) -> None:
        """R4: a read sees every write that any clerk knew to be done when the read began."""
        calls = self._calls
        if isinstance(reply, WriteResponse):
            calls.on_wrote(reply)
            calls.told_revision = max(calls.told_revision, reply.revision)
        elif isinstance(reply, ReadResponse):
            floor, operations = self._asked[reply.request_id]
            old = f"read: answered from revision {reply.revision}, though {floor} was acknowledged"
            assert reply.revision >= floor, old
            for operation, value in zip(operations[reply.offset :], reply.values, strict=False):
                calls.check_read(operation, reply.revision, value)

    def _check_session_rate(self) -> None:
        """Of any three requests for a session, the first and the last are a round trip apart.

        Two may follow each other at once: a late one, and the one after an earlier refusal.
        """
        now, round_trip = self._timeline.now, 2 * self._timeline.swarm.delay_units
        self._timeline.stats["sessions asked for"] += 1
        asked = self._opened_at
        is_patient = len(asked) < 2 or now - asked[0] >= round_trip
        assert is_patient, (
            f"sessions: {self.name} asks for a third one before the first can be open"
        )
        asked.append(now)

    def _settle(self, settled: list[Completion]) -> None:
        for call, outcome in settled:
            if not isinstance(call, ClientCall):
                call(outcome)
                continue
            self._calls.settle(call, outcome)
            self._timeline.note(0, f"{call} ends:", outcome)


class SimulatedClerks:
    """All clerks of a world, and the calls that they make."""

    def __init__(self, shared: SharedParts, calls: ClientCalls, keys: list[bytes]) -> None:
        self.all = [
            SimulatedClerk(shared, calls, keys, number + 1) for number in range(shared.plan.clerks)
        ]
        self._shared = shared
        self._keys = keys
        self._timeline = shared.timeline
        self._random = shared.timeline.random
        self._left = shared.plan.calls_max
        self._stopped = False
        self.of_watchers = SimulatedClerk(shared, calls, keys, len(self.all) + 1)
        for clerk in (*self.all, self.of_watchers):
            shared.client_network.clerks[clerk.number] = clerk

    def start(self) -> None:
        """Begin to make calls."""
        for clerk in self.all:
            self._timeline.after(self._until_next(), self._make_calls, clerk)

    def stop(self) -> None:
        """Make no further random calls."""
        self._stopped = True

    def pick(self) -> SimulatedClerk:
        """A random clerk."""
        return self._random.choice(self.all)

    def begin_anew(self) -> None:
        """Restart all clerks if their sessions may have expired.

        Real sessions last for an hour, so a clerk knows which ones have expired; these are shorter.
        """
        if self._shared.plan.session_idle_ms < SESSION_IDLE_MS:
            for clerk in self.all:
                clerk.restart(in_order=True)

    def ask_everything(self) -> list[ClientCall]:
        """Have each clerk call every operation with every key."""
        kinds = (*WRITE_TYPES, Append, *READ_TYPES)
        return [clerk.ask(kind, key) for clerk in self.all for key in self._keys for kind in kinds]

    def _make_calls(self, clerk: object) -> None:
        assert isinstance(clerk, SimulatedClerk)
        if self._stopped or not self._left:
            return
        count = min(self._left, self._random.randint(1, self._shared.plan.burst_max))
        self._left -= count
        for _ in range(count):
            kind = self._random.choice(READ_TYPES) if clerk.is_reader else self._kind()
            level = self._level(kind) if kind in READ_TYPES else LINEARIZABLE
            clerk.ask(kind, self._random.choice(self._keys), level)
        self._timeline.after(self._until_next(), self._make_calls, clerk)

    def _kind(self) -> type[Command]:
        plan, random = self._shared.plan, self._random
        if random.random() < plan.reads:
            return random.choice(READ_TYPES)
        return Append if random.random() < plan.appends else random.choice(WRITE_TYPES)

    def _level(self, kind: type[Command]) -> int:
        last = WAIT if kind is Changes else LINEARIZABLE
        return self._random.choice((LINEARIZABLE, LINEARIZABLE, LEASE, STALE, last))

    def _until_next(self) -> int:
        return units_until(self._random, self._shared.plan.burst_ticks)


def is_done(call: ClientCall) -> bool:
    """Whether what was asked was done, or the state did not allow it."""
    outcome = call.outcome
    assert outcome is not None
    return isinstance(outcome, Ok) or outcome.code in REJECTED
