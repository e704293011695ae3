"""An in-memory KVServer core, for which the tests act as the Raft actor."""

from collections.abc import Mapping
from functools import partial
from typing import Any

import pytest

from kvorum.kv.clerk.op import Request
from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.region.shared import SLICE_STEPS, Limits
from kvorum.kv.server.admin import NodeInfo
from kvorum.kv.server.flush import FlushLimits
from kvorum.kv.server.server import Server
from kvorum.kv.state.keyspace import Keyspace
from kvorum.messages.client import (
    ClientRequest,
    CountersRequest,
    OpenSession,
    OpenWatch,
    ReadRequest,
    SessionOpened,
    StatusRequest,
    WriteRequest,
)
from kvorum.messages.client_codec import encode
from kvorum.messages.history import KeyRange, Row
from kvorum.messages.local import (
    Committed,
    LogStatus,
    Propose,
    Proposed,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
)
from kvorum.messages.payload import NO_QUOTAS, Payload, encode_payload
from kvorum.messages.peer import COMMAND, SYSTEM_REGION, Entry
from kvorum.sim.invariants.model import Model
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.sim.wiring import system_region, unwrapped
from kvorum.storage.mvcc.database import DictDatabase
from kvorum.storage.mvcc.keyspaces import Keyspaces
from kvorum.storage.mvcc.tables import Layout
from tests.kv import requests

LEADER, FOLLOWER = (
    RoleChanged(SYSTEM_REGION, "leader", 1, 3),
    RoleChanged(SYSTEM_REGION, "follower", 2, 3),
)
NODE_INFO = NodeInfo("kvorum", 1, "node1", 4711, {1: "one:1", 2: "two:2"}, server_id=1)
FLUSH_LIMITS = FlushLimits(bytes_max=2**26, keys_max=100_000, age_s_max=5)
LIMITS = Limits(
    key_bytes_max=100,
    value_bytes_max=1_000,
    pending_bytes_max=5_000,
    client_requests_max=3,
    reads_max=3,
    history_ms=600_000,
    history_bytes=1_000_000,
    slice_steps=SLICE_STEPS,
    quotas=NO_QUOTAS,
    quota_bytes=0,
    watches_per_user=0,
    reserve_bytes=2**26,
)
LAYOUT = Layout()


def make_keyspaces(values: Mapping[bytes, bytes] | None = None, layout=LAYOUT) -> Keyspaces:
    """Return unflushed keyspaces that hold these values at revision 1."""
    stores = Keyspaces(lambda _: DictDatabase(), layout)
    fill(stores[0], values or {})
    return stores


def fill(store: Keyspace, values: Mapping[bytes, bytes]) -> None:
    """Write values at revision 1, as if they had always existed."""
    for key, value in values.items():
        store.put(1, key, value)


def rows_of(store: Keyspace) -> list[Row]:
    """Return the rows of all current keys, including those of an uncommitted transaction."""
    rows: list[Row] = []
    rest: KeyRange | None = b"", b""
    while rest is not None:
        chunk, rest, _ = store.scan(*rest)
        rows += chunk
    return rows


def values_of(store: Keyspace) -> dict[bytes, bytes]:
    """Return all current keys and values."""
    return {row[0]: row[4] for row in rows_of(store)}


def make_server(
    state, limits=LIMITS, committed=0, info=NODE_INFO, flush_limits=FLUSH_LIMITS, probe=None
) -> Server:
    """Create a server that holds the system region of a three-node cluster."""
    system = system_region(state, info.server_id)._replace(commit_index=committed)
    return Server(info, limits, flush_limits, [system], now_s=0, probe=probe)


class Node:
    """A server with a fake Raft. Proposals wait in `log` until `commit` is called."""

    def __init__(
        self, role=LEADER, limits=LIMITS, committed=0, info=NODE_INFO, probe=None, disk=None
    ) -> None:
        self.disk = disk or StateDisk(LAYOUT)
        self.durable = SimulatedStore(self.disk)
        self.server = make_server(self.durable, limits, committed, info, probe=probe)
        self.region = self.server.system
        self.server.on_raft(role)
        self.log: list[Propose] = []
        self.read_index_requests: list[ReadIndexRequest] = []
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
        """Finish a turn and return its responses."""
        to_raft, _, replies = self.server.turn(self.now_ms)
        for message in to_raft:
            if isinstance(message, Propose):
                self.log.append(message)
            elif isinstance(message, ReadIndexRequest):
                self.read_index_requests.append(message)
        return unwrapped(replies)

    def send(self, client, *requests: ClientRequest):
        """Deliver a client's requests, finish the turn, and return its responses."""
        for request in requests:
            self.server.on_frame(client, encode(request))
        return self.turn()

    def append(self):
        """Tell the server that Raft has appended all proposals."""
        first = self.machine.applied_index + 1
        for index, message in enumerate(self.log, first):
            self.server.on_raft(Proposed(SYSTEM_REGION, message.number, self.term, index))

    def start_commit(self, term=None):
        """Commit all proposals, run one turn, and return the responses."""
        first = self.machine.applied_index + 1
        entries = [Entry(term or self.term, COMMAND, message.payload) for message in self.log]
        self.log.clear()
        self.server.on_raft(Committed(SYSTEM_REGION, first, tuple(entries)))
        return self.turn()

    def commit(self, term=None):
        """Commit and apply all proposals, and return the responses."""
        return self.start_commit(term) + self.finish()

    def finish(self):
        """Run the node until all paused writes and reads have finished; return the responses."""
        replies = []
        while self.region.applier.has_work or self.region.reads.paused:
            replies += self.turn()
        return replies

    def run(self, client, *requests: ClientRequest):
        """Send, append and commit the requests, and return all responses."""
        replies = self.send(client, *requests)
        self.append()
        return replies + self.commit()

    def session(self, client=b"clerk"):
        """Open a session and return its ID."""
        self._sessions += 1
        ((_, opened),) = self.run(client, open_session(1, self._sessions))
        assert isinstance(opened, SessionOpened)
        return opened.session

    def confirm_reads(self, index):
        """Answer all read index requests with `index`, and return the responses."""
        for request in self.read_index_requests:
            self.server.on_raft(ReadIndexResponse(SYSTEM_REGION, request.context, index))
        self.read_index_requests.clear()
        return self.turn()


@pytest.fixture
def model():
    """Return an empty reference model at revision 1."""
    return Model()


@pytest.fixture
def do(model):
    """Return a function that executes a request in the reference model."""
    return partial(requests.do, model)


@pytest.fixture
def node():
    """Return a leader."""
    return Node()


@pytest.fixture
def follower():
    """Return a follower of node 2."""
    return Node(FOLLOWER)


def open_session(request_id, session):
    return OpenSession(request_id, session, before_ms=1_000)


def put(session, number, key=b"k", value=b"v", acknowledged_below=1):
    operation = encode_operation(Put(Key(key), Value(value)))
    return WriteRequest(session, number, acknowledged_below, (operation,))


def get(request_id, *keys: bytes, consistency=0):
    return ReadRequest(
        request_id, consistency, tuple(encode_operation(Get(Key(key))) for key in keys)
    )


def refusals(replies):
    """Return the error code and leader hint of each response."""
    return [(reply.code, reply.leader) for _, reply in replies]


def open_watch(request_id, request, credit=10**6):
    """Build the request that watches what a `read_changes` request reads."""
    return OpenWatch(request_id, credit, (encode_operation(request.command),))


def status_and_counters(node, raft):
    node.server.on_frame(b"a", encode(StatusRequest(1)))
    node.server.on_frame(b"b", encode(CountersRequest(2)))
    node.turn()
    node.server.on_raft(LogStatus(SYSTEM_REGION, 0, 1, 0, raft.counters()))
    (_, status), (_, counters) = node.turn()
    return status, dict(counters.counters)


def apply(node, *requests: Request[Any]):
    """Commit and apply the requests as an entry that belongs to no session. Return responses."""
    operations = tuple(encode_operation(request.command) for request in requests)
    payload = encode_payload(Payload(FEATURE_LEVEL, 0, 0, (), operations=operations))
    entry = Entry(node.term, COMMAND, payload)
    node.server.on_raft(Committed(SYSTEM_REGION, node.machine.applied_index + 1, (entry,)))
    return node.turn()
