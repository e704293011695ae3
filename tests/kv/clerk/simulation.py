"""A small simulation for the core: real servers and state machines, with a list in place of Raft.

Messages are lost, delayed and reordered but, as with TCP, never duplicated. Leaders change and
leave their proposals in doubt, and servers refuse requests.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, NamedTuple, cast

from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import Completion, Failed, Ok, Outcome
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Bound, Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Append
from kvorum.kv.commands.scan import Scan, ScanResult
from kvorum.kv.commands.transaction import BranchResult, Transaction
from kvorum.kv.server.server import Server
from kvorum.kv.state.keyspace import Keyspaces
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.sessions import SESSION_IDLE_MS
from kvorum.messages.client import LINEARIZABLE, ClientReply
from kvorum.messages.client_codec import decode_reply, encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Committed,
    DiskSpace,
    ProposalRefused,
    Propose,
    Proposed,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
)
from kvorum.messages.meta import INDEX_DATABASE
from kvorum.messages.payload import Payload, encode_payload
from kvorum.messages.peer import COMMAND, NOOP, SYSTEM_REGION, Entry, Snapshot
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.sim.wiring import node_info, system_region, unwrapped
from kvorum.storage.mvcc.database import DictDatabase
from kvorum.storage.mvcc.keyspace import Keyspace
from tests.kv.conftest import FLUSH_LIMITS, LAYOUT
from tests.kv.conftest import LIMITS as BASE_LIMITS

KEYS = (b"x", b"y")
NODES = (1, 2, 3)
STEP_S = 0.005
PADDINGS = 0, 0, 0, 50, 150, 300  # the last one exceeds the size limit
LIMITS = BASE_LIMITS._replace(
    key_bytes_max=16,
    value_bytes_max=200,
    pending_bytes_max=600,
    client_requests_max=4,
    reads_max=4,
    history_ms=1_000,
    history_bytes=10_000,
)


class OneSpace(dict[int, Keyspace]):
    """The keyspaces of a node that never compacts its history."""

    memtable_bytes = memtable_keys = 0

    def sizes(self) -> tuple[int, int]:
        return 0, 0


class RecordingKeyspace(Keyspace):
    """An in-memory keyspace that records all appended values in order."""

    def __init__(self) -> None:
        super().__init__(DictDatabase(), LAYOUT)
        self.texts: list[bytes] = []

    def append(self, revision: int, key: bytes, suffix: bytes) -> None:
        self.texts.append(suffix)
        super().append(revision, key, suffix)


class Proposal(NamedTuple):
    """An entry that only the leader has."""

    node: int
    number: int
    payload: bytes


def _start_server(node: int, store: RecordingKeyspace) -> Server:
    keyspaces = cast(
        "Keyspaces", OneSpace({0: store, INDEX_DATABASE: Keyspace(DictDatabase(), LAYOUT)})
    )

    def create_machine(_: Keyspaces, applied: Snapshot, meta: bytes) -> StateMachine:
        return StateMachine(keyspaces, applied, meta)

    system = system_region(SimulatedStore(StateDisk()), node, NODES)
    regions = [system._replace(machine_factory=create_machine)]
    endpoints = {each: endpoint_of(each) for each in NODES}
    return Server(node_info(node, endpoints), LIMITS, FLUSH_LIMITS, regions, now_s=0)


class Group:
    """Three servers and the log that they agree on."""

    def __init__(self, random: Random) -> None:
        self.stores = {node: RecordingKeyspace() for node in NODES}
        self.servers = {node: _start_server(node, store) for node, store in self.stores.items()}
        self.leader = 0
        self.term = 0
        self.log: list[Entry] = []
        self._random = random
        self._proposals: list[Proposal] = []
        self._applied = dict.fromkeys(NODES, 0)
        self._reads: list[tuple[int, int, int]] = []  # node, context, index

    def change_leader(self, leader: int) -> None:
        """Elect a leader, or none with 0. Some of the old leader's proposals survive."""
        self.commit(self._random.randint(0, len(self._proposals)))
        self._proposals.clear()
        self.leader = leader
        self.term += 1
        if leader:
            self.log.append(Entry(self.term, NOOP, b""))
        for node, server in self.servers.items():
            role = "leader" if node == leader else "follower"
            known_leader = leader if node == leader or self._random.random() < 0.7 else 0
            server.on_raft(RoleChanged(SYSTEM_REGION, role, known_leader, self.term))

    def commit(self, count: int) -> None:
        for proposal in self._proposals[:count]:
            self.log.append(Entry(self.term, COMMAND, proposal.payload))
        del self._proposals[:count]

    def expire_sessions(self) -> None:
        """Advance the replicated clock past the session timeout."""
        if self.leader and not self._proposals:
            payload = encode_payload(Payload(FEATURE_LEVEL, 2 * SESSION_IDLE_MS, 0, ()))
            self.log.append(Entry(self.term, COMMAND, payload))

    def turn(self, node: int, now_ms: int) -> list[tuple[bytes, ClientReply]]:
        server = self.servers[node]
        to_raft, _, replies = server.turn(now_ms)
        for message in to_raft:
            if isinstance(message, Propose):
                self._on_propose(node, message)
            elif isinstance(message, ReadIndexRequest):
                index = len(self.log) if self.leader else None
                if self._random.random() < 0.1:
                    index = None
                server.on_raft(ReadIndexResponse(SYSTEM_REGION, message.context, index))
        return unwrapped(replies)

    def apply(self, node: int, count: int) -> None:
        first = self._applied[node] + 1
        entries = tuple(self.log[first - 1 : first - 1 + count])
        if entries:
            self._applied[node] += len(entries)
            self.servers[node].on_raft(Committed(SYSTEM_REGION, first, entries))

    def _on_propose(self, node: int, message: Propose) -> None:
        server = self.servers[node]
        if node != self.leader:
            server.on_raft(ProposalRefused(SYSTEM_REGION, message.number, ErrorCode.NOT_LEADER))
        elif self._random.random() < 0.05:
            server.on_raft(ProposalRefused(SYSTEM_REGION, message.number, ErrorCode.OVERLOADED))
        else:
            self._proposals.append(Proposal(node, message.number, message.payload))
            index = len(self.log) + len(self._proposals)
            server.on_raft(Proposed(SYSTEM_REGION, message.number, self.term, index))


class Token(NamedTuple):
    """One call, and what its result has to satisfy."""

    clerk: int
    number: int
    key: bytes
    value: bytes  # empty for a read
    acknowledged_before: bytes  # for a read: the appends acknowledged before it began


class Simulation:
    """Clients, their network, and the outcome of every call.

    Attributes:
        is_lost: Decides whether to drop a message to or from a node, besides the random losses.
    """

    def __init__(self, seed: int, clerks: int = 2) -> None:
        self.random = Random(seed)
        self.now = 1_000.0
        self.group = Group(self.random)
        endpoints = [endpoint_of(node) for node in NODES]
        self.clerks = [ClerkCore(endpoints, self.random, self.now) for _ in range(clerks)]
        self.outcomes: dict[Token, Outcome] = {}
        self.tokens: list[Token] = []
        self.loss = self.random.choice((0.0, 0.02, 0.2))
        self.delay_s = self.random.choice((0.0, 0.01, 0.5))
        self.is_lost: Callable[[int, object], bool] = lambda _node, _message: False
        self._in_flight: list[tuple[float, Callable[[], object]]] = []
        self._acknowledged: dict[bytes, list[bytes]] = defaultdict(list)

    def write(self, clerk: int, timeout_s: float, paddings: Sequence[int] = PADDINGS) -> None:
        """Append a unique value, sometimes inside a transaction."""
        number = len(self.tokens)
        padding = b"." * self.random.choice(paddings)
        value = b"<%d.%d%s>" % (clerk, number, padding)
        token = Token(clerk, number, self.random.choice(KEYS), value, b"")
        self.tokens.append(token)
        append = Append(Key(token.key), Value(value))
        operation = encode_operation(append)
        if self.random.random() < 0.3:
            # The unused branch makes the transaction light, large-result or heavy.
            unused = self.random.choice(((), (Get(append.key),), (append,) * 9))
            operation = encode_operation(Transaction((), (append,), unused))
        self.clerks[clerk].write(token, operation, self.now + timeout_s)

    def read(self, clerk: int, timeout_s: float) -> None:
        key = self.random.choice(KEYS)
        acknowledged_before = b"".join(self._acknowledged[key])
        token = Token(clerk, len(self.tokens), key, b"", acknowledged_before)
        self.tokens.append(token)
        operation = encode_operation(Get(Key(key)))
        if self.random.random() < 0.3:
            operation = encode_operation(Scan(Bound(key), Bound(key + b"\0"), 0, 1, 0))
        call = ReadCall(token, operation, self.now + timeout_s)
        self.clerks[clerk].read(LINEARIZABLE, call)

    def step(self) -> None:
        """Advance the clock, deliver messages, and give every server and client a turn."""
        self.now += STEP_S
        arrived = [item for item in self._in_flight if item[0] <= self.now]
        self._in_flight = [item for item in self._in_flight if item[0] > self.now]
        for _, arrive in sorted(arrived, key=lambda item: item[0]):
            arrive()
        for node in NODES:
            self.group.apply(node, self.random.randint(0, 3))
            for client, reply in self.group.turn(node, int(self.now * 1000)):
                if not self.is_lost(node, reply):
                    self._reply(node, int(client), encode(reply))
        for clerk, core in enumerate(self.clerks):
            requests, completed = core.turn(self.now)
            self.record(completed)
            for endpoint, request in requests:
                node = node_of(endpoint)
                if not self.is_lost(node, request):
                    self._request(clerk, node, encode(request))

    def inject_fault(self) -> None:
        """Occasionally change the leader, fill a disk, break a connection or expire sessions."""
        roll = self.random.random()
        if roll < 0.02:
            self.group.change_leader(self.random.choice((0, *NODES)))
        elif roll < 0.04:
            server = self.group.servers[self.random.choice(NODES)]
            server.on_raft(DiskSpace(self.random.random() < 0.5))
        elif roll < 0.05:
            clerk = self.random.choice(self.clerks)
            clerk.on_unreachable(endpoint_of(self.random.choice(NODES)), self.now)
        elif roll < 0.052:
            self.group.expire_sessions()
        elif roll < 0.6:
            self.group.commit(1)

    def heal(self) -> None:
        self.loss, self.delay_s = 0.0, 0.01
        for server in self.group.servers.values():
            server.on_raft(DiskSpace(has_space=True))
        self.group.change_leader(self.random.choice(NODES))

    def record(self, completed: list[Completion]) -> None:
        for token, outcome in completed:
            assert isinstance(token, Token)
            assert token not in self.outcomes
            self.outcomes[token] = outcome
            if token.value and isinstance(outcome, Ok):
                self._acknowledged[token.key].append(token.value)

    def final_value(self, key: bytes) -> bytes:
        """Return a key's value after the whole log has been applied."""
        for node in NODES:
            self.group.apply(node, len(self.group.log))
            while self.group.servers[node].system.applier.has_work:
                self.group.turn(node, int(self.now * 1000))
        values = {
            server.system.machine.keyspaces[0].get(key) for server in self.group.servers.values()
        }
        assert len(values) == 1, "the servers differ"
        return values.pop() or b""

    def _request(self, clerk: int, node: int, frame: bytes) -> None:
        server = self.group.servers[node]
        self._send(lambda: server.on_frame(b"%d" % clerk, frame))

    def _reply(self, node: int, clerk: int, frame: bytes) -> None:
        core = self.clerks[clerk]
        reply = decode_reply(frame)
        self._send(lambda: core.on_reply(endpoint_of(node), reply, self.now))

    def _send(self, arrive: Callable[[], object]) -> None:
        if self.random.random() >= self.loss:
            delay_s = self.random.uniform(0, self.delay_s) if self.random.random() < 0.3 else 0.0
            self._in_flight.append((self.now + delay_s, arrive))


def endpoint_of(node: int) -> str:
    return f"node{node}:7100"


def node_of(endpoint: str) -> int:
    return next(node for node in NODES if endpoint_of(node) == endpoint)


def check(simulation: Simulation) -> None:
    """Check that acknowledged appends ran once and in order, and that reads were linearizable."""
    finals = {key: simulation.final_value(key) for key in KEYS}
    (texts, *others) = [store.texts for store in simulation.group.stores.values()]
    assert others == [texts] * 2, "the replicas have diverged"
    for token, outcome in simulation.outcomes.items():
        final_value = finals[token.key]
        if not token.value:
            if isinstance(outcome, Ok):
                value = _value_read(outcome.value)
                assert final_value.startswith(value)
                for part in _parts(token.acknowledged_before):
                    assert part in _parts(value), "a read missed an acknowledged write"
            else:
                assert isinstance(outcome, Failed), "a read reported an unknown outcome"
            continue
        count = final_value.count(token.value)
        if isinstance(outcome, Ok):
            assert count == 1, f"{token} was acknowledged and executed {count} times"
            revision = texts.index(token.value) + 2  # an empty store is at revision 1
            result = outcome.value
            assert result in (revision, BranchResult(True, (revision,))), (
                f"{token} created revision {revision} but returned {result}"
            )
        elif isinstance(outcome, Failed):
            assert count == 0, f"{token} was reported as failed but was executed"
        else:
            assert count <= 1, f"{token} was executed {count} times"
    for key in KEYS:
        for clerk in range(len(simulation.clerks)):
            numbers = [
                int(part.split(b".")[1])
                for part in _parts(finals[key])
                if part.startswith(b"%d." % clerk)
            ]
            assert numbers == sorted(numbers), "a client's writes were reordered"


def _value_read(result: Any) -> bytes:  # noqa: ANN401 - a value, or a page with one item or none
    """Extract the value from the result of a get or a scan."""
    if isinstance(result, ScanResult):
        rows = result.rows
        return rows[0][4] if rows else b""
    return result or b""


def _parts(value: bytes) -> list[bytes]:
    return [part.rstrip(b".") for part in value.strip(b"<>").split(b"><") if part]
