"""A catalog with a sharded space, and a server that leads one of its regions."""

from itertools import count
from typing import Any

from kvorum.kv.clerk import op
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.two_phase import Decide, Prepare, RegionIds
from kvorum.kv.placement.placement import CONFIRMATION
from kvorum.kv.server.server import Server
from kvorum.kv.state.sharded.region_catalog import initial_state
from kvorum.messages import access
from kvorum.messages.client import ErrorResponse, Login, OpenSession, WriteRequest
from kvorum.messages.client_codec import encode as encode_frame
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import (
    Committed,
    Propose,
    Proposed,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleChanged,
)
from kvorum.messages.notices import decode_notices
from kvorum.messages.peer import COMMAND, Entry, RegionNotices
from kvorum.messages.regions import (
    RegionCatalog,
    RegionPeer,
    RegionRecord,
    RegionState,
    ShardedSpace,
    Sharding,
    peer_id,
)
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.sim.wiring import system_region
from kvorum.storage.split import finish
from tests.kv.conftest import FLUSH_LIMITS, LIMITS, NODE_INFO
from tests.kv.server.tenants import SECRET

KEY, SPACE, PEER = Key(b"k"), Name(b"s"), peer_id(1, 1)
RECORD = RegionRecord(
    7,
    SPACE,
    b"",
    b"x",
    RegionState.ACTIVE,
    1,
    (RegionPeer(PEER, 1),),
    (PEER,),
    1,
    revision_offset=1,
)
ELSEWHERE = RECORD._replace(id=6, start=b"x", end=b"", peers=(RegionPeer(peer_id(2, 2), 2),))
CATALOG = RegionCatalog(
    {SPACE: ShardedSpace(SPACE, 99, 1_000, Sharding(b"/"), 1)}, {6: ELSEWHERE, 7: RECORD}, 7, 2
)

OK, REFUSED, OVERLOADED = ErrorCode.OK, ErrorCode.SHARE_EXCEEDED, ErrorCode.OVERLOADED
SYSTEM, REGION, TURN_MS = 0, RECORD.id, 5
OTHERS = range(8, 108)
ROLES = {
    b"reader": (access.Permission(access.READ, SPACE),),
    b"writer": (access.Permission(access.READ | access.WRITE, SPACE),),
    b"rival": (access.Permission(access.READ | access.WRITE, SPACE),),
    b"neighbor": (
        access.Permission(access.READ, SPACE),
        access.Permission(access.WRITE, SPACE, b"own/", b"own0"),
    ),
    b"nobody": (),
}


def start_leader(catalog, info, limits, flush_limits=FLUSH_LIMITS, store=None) -> Server:
    """Return a server that leads the system region and the region of `RECORD`."""
    system = system_region(SimulatedStore(StateDisk()))
    state = SimulatedStore(StateDisk())
    finish(state, initial_state(catalog, RECORD, ()))
    regions = [system, system._replace(id=REGION, server_id=PEER, state=state)]
    server = Server(info, limits, flush_limits, regions, now_s=0, store=store)
    machine = server.system.machine
    machine.catalog = machine.catalog._replace(regions=catalog)
    for region in server.regions:
        server.on_raft(RoleChanged(region, "leader", 1, 3))
    return server


class Sharded:
    """A node that leads the system region and one other, and commits each entry in one turn.

    Attributes:
        notices: How many notices each turn has sent to the other nodes, which never reply.
        read_index: How far the node must have applied the system region to authorize users.
    """

    def __init__(self, *, has_auth: bool = True) -> None:
        others = {number: ELSEWHERE._replace(id=number) for number in OTHERS}
        catalog = CATALOG._replace(regions={**CATALOG.regions, **others}, last_region=OTHERS[-1])
        info = NODE_INFO._replace(operator_digest=access.digest_of(SECRET))
        limits = LIMITS._replace(key_bytes_max=16_384, pending_bytes_max=2**26)
        self.server = start_leader(catalog, info, limits)
        self.now_ms, self.ids = 0, count(1)
        self.notices: list[int] = []
        self.read_index = 0
        self._sessions: dict[tuple[bytes, int], list[int]] = {}  # the ID and the next sequence
        self.run(3 * TURN_MS)
        if has_auth:
            self._add_users()

    def _add_users(self) -> None:
        self.write(b"operator", op.create_space(access.USERS).command, SYSTEM)
        records = {}
        for name, permissions in ROLES.items():
            records[access.USER_PREFIX + name] = access.encode_user(access.User("", (), (name,)))
            records[access.ROLE_PREFIX + name] = access.encode_role(permissions)
        for key, value in (records | {access.AUTH_ENABLED: b""}).items():
            self.write(b"operator", op.in_space(access.USERS, op.put(key, value)).command, SYSTEM)
        for name in ROLES:
            self.call(name, Login(1, name.decode(), SECRET.hex()))

    def turn(self):
        self.now_ms += TURN_MS
        to_raft, _, replies = self.server.turn(self.now_ms)
        sent = (each for each in to_raft if type(each) is RegionNotices)
        self.notices.append(sum(len(decode_notices(each[-1])) for each in sent))
        for message in to_raft:
            if type(message) is Propose:
                index = self.server.regions[message.region].machine.applied_index + 1
                entry = Entry(3, COMMAND, message.payload)
                self.server.on_raft(Proposed(message.region, message.number, 3, index))
                self.server.on_raft(Committed(message.region, index, (entry,)))
            elif type(message) is ReadIndexRequest:
                self.server.on_raft(ReadIndexResponse(SYSTEM, CONFIRMATION, self.read_index))
        return replies

    def run(self, ms: int) -> None:
        for _ in range(ms // TURN_MS):
            self.turn()

    def call(self, client: bytes, request):
        self.server.on_frame(client, encode_frame(request))
        while not (replies := self.turn()):
            pass
        return replies[0][1]

    def write(self, client: bytes, command, region: int = REGION) -> int:
        """Execute one write and return its error code."""
        if (client, region) not in self._sessions:
            self._sessions[client, region] = [number := next(self.ids), 1]
            self.call(client, OpenSession(1, number, 10**6, region))
        session, number = self._sessions[client, region]
        reply = self.call(client, WriteRequest(session, number, number, (encode(command),), region))
        if isinstance(reply, ErrorResponse):
            return reply.code
        self._sessions[client, region][1] += 1
        return next((result.code for result in reply.batches[-1].results), OK)

    def prepare(self, client: bytes, *requests: op.Request[Any], transaction: int = 0) -> int:
        return self.write(
            client, Prepare(transaction or next(self.ids), SYSTEM, 1, (), part(*requests))
        )

    def decide(self, client: bytes, participants) -> int:
        command = Decide(next(self.ids), RegionIds(tuple(participants)), 0, (), part())
        return self.write(client, command, SYSTEM)

    def put(self, key: str = "k") -> int:
        return self.write(b"writer", op.in_space(SPACE, op.put(key, "")).command)


def part(*requests: op.Request[Any]) -> Transaction:
    return Transaction((), tuple(op.in_space(SPACE, each).command for each in requests), ())
