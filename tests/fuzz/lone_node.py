"""A cluster's only node in one thread: a real server and StateWriter, and a stand-in for Raft."""

from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from kvorum.kv.placement.peers import StoreSetup
from kvorum.messages import local
from kvorum.messages.client import ClientRequest, OpenSession, Operation, WriteRequest
from kvorum.messages.client_codec import decode_reply, encode
from kvorum.messages.history import NotInMemory
from kvorum.messages.peer import COMMAND, NOOP, SYSTEM_REGION, Entry
from kvorum.sim.wiring import StorageNode, between_threads, sent_frames
from kvorum.storage.page_cache import PageCache
from tests.kv.conftest import FLUSH_LIMITS, NODE_INFO
from tests.kv.direct import SLICED_LIMITS

LIMITS = SLICED_LIMITS._replace(key_bytes_max=600, slice_steps=500)
CLIENT, SESSION, TERM = b"clerk", 1, 2


class ForgetfulCache(PageCache):
    """Checks the real pages while it is cold, and also reports misses at random."""

    def __init__(self, random: Random) -> None:
        super().__init__()
        self._random = random

    def wants_check(self) -> bool:
        return True

    def without_waiting[T](self, read: Callable[[], T]) -> T:
        if self._random.random() < 0.3:
            raise NotInMemory(range(0))
        return super().without_waiting(read)


class LoneNode:
    """Leads all regions, and commits each proposal in the turn in which it is made."""

    def __init__(self, directory: Path, random: Random) -> None:
        self.cache = ForgetfulCache(random)
        self._directory = directory
        self._random = random
        self._limits = LIMITS._replace(quota_bytes=random.choice((0, 0, 0, 100_000)))
        self._now_ms = 0
        self._logs = defaultdict[int, dict[int, Entry]](dict)  # by region, and then by index
        self._start()
        self._lead(SYSTEM_REGION)

    def send(self, request: ClientRequest) -> None:
        self.server.on_frame(CLIENT, encode(request))
        self.run(turns=2)

    def write(self, region: int, operations: tuple[Operation, ...]) -> None:
        sessions = self.server.regions[region].machine.sessions
        session = sessions.get(SESSION)
        if session is None:
            self.send(OpenSession(1, SESSION, sessions.open_before_ms, region))
        sequence = session.last_sequence + 1 if session else 1
        self.send(WriteRequest(SESSION, sequence, sequence, operations, region))

    def set_full(self, *, is_full: bool) -> None:
        self.server.on_raft(local.DiskSpace(has_space=not is_full))

    def flush(self) -> None:
        self._storage.request_flush()
        self.run(turns=1)

    def restart(self) -> None:
        """Lose the memory, and check that replaying the logs leads to the same state."""
        before = self._settled_states()
        self.close()
        for region_id, peer, _ in self._storage.peers.listing():
            if region_id not in self._logs:  # an unfinished copy
                self._storage.peers.delete(region_id, peer)
        self._start()
        for region in self.server.regions.values():
            first = region.machine.applied_index + 1
            entries = [entry for index, entry in self._logs[region.id].items() if index >= first]
            self.server.on_raft(local.Committed(region.id, first, tuple(entries)))
        assert self._settled_states() == before
        for region_id in self.server.regions:
            self._lead(region_id)

    def run(self, turns: int, turn_ms: int = 20) -> None:
        for _ in range(turns):
            self._now_ms += turn_ms
            self.server.tick(self._now_s())
            self._turn()
            if self._writer.has_copies and self._random.random() < 0.1:
                self._to_server(self._writer.copy_step())

    def close(self) -> None:
        self._storage.close()

    def _now_s(self) -> float:
        return self._now_ms / 1000

    def _start(self) -> None:
        self._storage = StorageNode(
            self._directory,
            NODE_INFO,
            [NODE_INFO.server_id],
            self._limits,
            flush_limits=FLUSH_LIMITS,
            clock=self._now_s,
            store=StoreSetup(damage_errors=(), page_cache=self.cache),
        )
        self.server = self._storage.server
        self._writer = self._storage.state_writer

    def _settled_states(self) -> dict[int, bytes]:
        regions = [each for each in self.server.regions.values() if each.id in self._logs]
        for region in regions:
            while region.applier.has_work:
                region.applier.turn()
        return {region.id: region.machine.meta() for region in regions}

    def _turn(self) -> None:
        to_raft, to_state_writer, replies = self.server.turn(self._now_ms)
        for _, frame in sent_frames(self.server, replies):
            decode_reply(frame)
        for message in between_threads(to_raft):
            self._as_raft(message)
        for request in between_threads(to_state_writer):
            self._to_server(self._writer.handle(request))

    def _to_server(self, responses: list[Any]) -> None:
        for response in responses:
            assert not isinstance(response, local.StateDamaged), response
            self.server.on_state_writer(response)

    def _as_raft(self, message: object) -> None:
        respond = self.server.on_raft
        match message:
            case local.StopPeer(region, peer):
                self._logs.pop(region, None)
                respond(local.PeerStopped(region, peer))
            case (region, *_) if region not in self.server.regions:
                pass
            case local.StartPeer(region):
                self._lead(region)
            case local.Propose(region, number, payload):
                respond(local.Proposed(region, number, TERM, self._last_index(region) + 1))
                self._commit(region, Entry(TERM, COMMAND, payload))
            case local.ReadIndexRequest(region, context):
                respond(local.ReadIndexResponse(region, context, self._last_index(region)))
            case local.LogStatusRequest(region):
                respond(local.LogStatus(region, 0, 0, 0))

    def _lead(self, region: int) -> None:
        server_id = self.server.regions[region].replica.server_id
        self.server.on_raft(local.RoleChanged(region, "leader", server_id, TERM))
        self._commit(region, Entry(TERM, NOOP, b""))

    def _commit(self, region: int, entry: Entry) -> None:
        index = self._last_index(region) + 1
        self._logs[region][index] = entry
        self.server.on_raft(local.Committed(region, index, (entry,)))

    def _last_index(self, region: int) -> int:
        return max(self._logs[region], default=self.server.regions[region].machine.applied_index)
