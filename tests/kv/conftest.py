"""A KVServer's brain with keys in memory and a Raft that a test plays by hand."""

from collections.abc import Mapping

import pytest

from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.region.host import Limits
from kvorum.kv.region.region import RegionSetup
from kvorum.kv.server.admin import NodeInfo
from kvorum.kv.server.flush import FlushLimits
from kvorum.kv.server.server import Server
from kvorum.messages.client import (
    ClientRequest,
    OpenSession,
    ReadRequest,
    SessionOpened,
    WriteRequest,
)
from kvorum.messages.client_codec import encode
from kvorum.messages.local import (
    Committed,
    Propose,
    Proposed,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
)
from kvorum.messages.peer import COMMAND, SYSTEM_REGION, Entry, Membership, Snapshot
from kvorum.sim.invariants.model import Model
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.storage.mvcc.keyspace import Keyspace
from kvorum.storage.mvcc.keyspaces import Keyspaces, NoRows

LEADER, FOLLOWER = (
    RoleChanged(SYSTEM_REGION, "leader", 1, 3),
    RoleChanged(SYSTEM_REGION, "follower", 2, 3),
)
ABOUT = NodeInfo("kvorum", 1, "node1", 4711, {1: "one:1", 2: "two:2"}, server_id=1)
FLUSH_LIMITS = FlushLimits(bytes_max=2**26, keys_max=100_000, age_s_max=5)
LIMITS = Limits(
    key_bytes_max=100,
    value_bytes_max=1_000,
    pending_bytes_max=5_000,
    client_requests_max=3,
    reads_max=3,
    history_ms=600_000,
    history_bytes=1_000_000,
)


def stores_of(values: Mapping[bytes, bytes] | None = None) -> Keyspaces:
    """The keys of a state that was never flushed, with these values as of its first revision."""
    stores = Keyspaces(lambda _: NoRows(), 0)
    fill(stores[0], values or {})
    return stores


def fill(store: Keyspace, values: Mapping[bytes, bytes]) -> None:
    """Let there be these values, as if they had always been there."""
    for key, value in values.items():
        store.put(1, key, value)


def values_of(store: Keyspace) -> dict[bytes, bytes]:
    """All keys and values now."""
    return {key: record.value for key, record in store.scan(b"", None)}


def make_server(state, limits=LIMITS, committed=0, info=ABOUT, flush_limits=FLUSH_LIMITS) -> Server:
    """Create a server that hosts the system region of a three-node cluster."""
    base = Snapshot(0, 0, Membership((1, 2, 3)))
    system = RegionSetup(SYSTEM_REGION, info.server_id, state, base, committed)
    return Server(info, limits, flush_limits, [system], now_s=0)


class Node:
    """A server's brain, and Raft played by hand: proposals lie in `log` until commit()."""

    def __init__(self, role=LEADER, limits=LIMITS, committed=0, info=ABOUT) -> None:
        self.durable = SimulatedStore(StateDisk())
        self.server = make_server(self.durable, limits, committed, info)
        self.region = self.server.system
        self.server.on_raft(role)
        self.log: list[Propose] = []
        self.asked: list[ReadIndexRequest] = []
        self.now_ms = 0
        self.term = 3
        self._sessions = 0

    @property
    def machine(self):
        return self.region.machine

    @property
    def store(self):
        """The keys of the default space."""
        return self.durable.keyspaces[0]

    def turn(self):
        """One turn of the loop: the replies, in order."""
        to_raft, _, replies = self.server.turn(self.now_ms)
        for message in to_raft:
            if isinstance(message, Propose):
                self.log.append(message)
            elif isinstance(message, ReadIndexRequest):
                self.asked.append(message)
        return replies

    def says(self, client, *requests: ClientRequest):
        """A clerk sends these, and the turn ends."""
        for request in requests:
            self.server.on_frame(client, encode(request))
        return self.turn()

    def place(self):
        """Raft takes every proposal into its log."""
        first = self.machine.applied_index + 1
        for index, message in enumerate(self.log, first):
            self.server.on_raft(Proposed(SYSTEM_REGION, message.number, self.term, index))

    def commit(self, term=None):
        """Raft commits what lies in the log; the replies."""
        first = self.machine.applied_index + 1
        entries = [Entry(term or self.term, COMMAND, message.payload) for message in self.log]
        self.log.clear()
        self.server.on_raft(Committed(SYSTEM_REGION, first, tuple(entries)))
        return self.turn()

    def run(self, client, *requests: ClientRequest):
        """Send, place, commit: the replies."""
        replies = self.says(client, *requests)
        self.place()
        return replies + self.commit()

    def session(self, client=b"clerk"):
        """The number of a new session of that client."""
        self._sessions += 1
        ((_, opened),) = self.run(client, opening(1, self._sessions))
        assert isinstance(opened, SessionOpened)
        return opened.session

    def answer_reads(self, index):
        """Raft finds this index for every question."""
        for question in self.asked:
            self.server.on_raft(ReadIndexResponse(SYSTEM_REGION, question.context, index))
        self.asked.clear()
        return self.turn()


@pytest.fixture
def keys():
    """The simplest store there is, without any key, at revision 1."""
    return Model()


@pytest.fixture
def node():
    """A leader's node."""
    return Node()


@pytest.fixture
def follower():
    """A follower's node; node 2 leads."""
    return Node(FOLLOWER)


def opening(request_id, session):
    """The request for a session, in good time."""
    return OpenSession(request_id, session, before_ms=1_000)


def put(session, number, key=b"k", value=b"v", below=1):
    """One put as a request of its own."""
    operation = encode_operation(Put(Key(key), Value(value)))
    return WriteRequest(session, number, below, (operation,))


def get(request_id, *keys: bytes, level=0):
    """One question."""
    return ReadRequest(request_id, level, tuple(encode_operation(Get(Key(key))) for key in keys))


def refusals(replies):
    """Reason and hint of each."""
    return [(reply.code, reply.leader) for _, reply in replies]
