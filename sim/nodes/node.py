"""One life of a whole node: KVServer, Raft and their two writers, connected as in actors/.

The brains are those of a real node (kv/server/, kv/state/, raftstore/); this file is the shell
around them, with simulated disks and networks.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, NamedTuple, cast

from ...kv.region.hash_check import StateMismatch
from ...kv.region.host import Limits
from ...kv.region.region import PARKED_MAX, RegionSetup
from ...kv.server.admin import NodeInfo
from ...kv.server.admission import OPERATION_OVERHEAD_BYTES
from ...kv.server.flush import FlushLimits
from ...kv.server.server import Server
from ...messages import local_codec
from ...messages.client import ClientReply, ReadResponse, WriteRequest
from ...messages.client_codec import decode_request, encode
from ...messages.codec import CodecError
from ...messages.envelope import pack_messages, unpack_envelope, unpack_messages
from ...messages.hello import incarnation_of, node_of, server_of
from ...messages.local import RoleChanged, TransferLeadership
from ...messages.peer import (
    SYSTEM_REGION,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)
from ...raft import core
from ...raft.replication import LogRegressionError
from ...raft.state.record import PersistentState, Raft, Role
from ...raftstore.store import Store
from ...storage.boot import load_region
from ...storage.log import LogStore
from ...storage.state import StateStore
from ..invariants.nodes import NodeInvariants, Witnessed
from ..network import Network
from ..timeline import Timeline
from ..transcript import TICK
from .client_network import ClientNetwork
from .process import Handler, Process, SimulatedActor
from .store import SimulatedStore
from .swarm import NodePlan
from .writers import UNITS_PER_S, LogWriterThread, NodeDisk, StateWriterThread

CLUSTER = "simulated"
KEY_BYTES_MAX, VALUE_BYTES_MAX = 100, 100_000
FLUSH_BYTES = HISTORY_BYTES = 1 << 30  # so large that flush_keys and ages decide
UNITS_PER_MS = UNITS_PER_S // 1000
VOTES = (PreVote, PreVoteReply, RequestVote, RequestVoteReply)


class SharedParts(NamedTuple):
    """What all nodes and clerks of a world share."""

    timeline: Timeline
    network: Network
    client_network: ClientNetwork
    invariants: NodeInvariants
    is_up: Callable[[int], bool]

    @property
    def plan(self) -> NodePlan:
        """The present plan: it changes when all faults end."""
        return self.client_network.plan


class SimulatedNode(Process):
    """A crash loses everything here; only the disk remains."""

    def __init__(
        self,
        shared: SharedParts,
        node_id: int,
        disk: NodeDisk,
        tick_units: int,
        on_crash: Callable[["SimulatedNode"], None],
    ) -> None:
        super().__init__(shared.timeline, node_id, lambda: self._end(on_crash))
        self.disk = disk
        self.tick_units = tick_units
        self._shared = shared
        self._store = SimulatedStore(disk.state)
        self._committed_before = disk.log.hard_state.commit_index
        self._clock_began = shared.timeline.random.getrandbits(40)
        self._request_bytes_max = shared.plan.pending_bytes_max
        self._batch_timer_is_set = False
        self.raft_store = self._start_raft()
        self.server = self._start_server()
        self._log_writer = LogWriterThread(self, disk, self._on_log_done)
        self._state_writer = StateWriterThread(self, disk, self._store, self._on_state_done)
        self._log_actor = SimulatedActor(self, self._log_writer.tick, _nothing)
        self._state_actor = SimulatedActor(self, self._state_writer.tick, _nothing)
        self._raft_actor = SimulatedActor(
            self, self.raft_store.tick, self._flush_raft, self.raft_store.idle_ticks
        )
        self._server_actor = SimulatedActor(self, self._tick_server, self._flush_server)
        shared.timeline.after(shared.timeline.random.randrange(tick_units), self._on_tick)
        shared.timeline.note(node_id, "starts", disk.log.hard_state)

    def __str__(self) -> str:
        raft, log = self.raft, self.raft.log
        role = f"paused {raft.role.value}" if self.is_paused else raft.role.value
        marks = f"log {log.truncated_index}..{log.stable_index}..{log.last_index}"
        applied = f"commit {raft.commit_index}, applied {self.server.system.machine.applied_index}"
        return (
            f"S{self.number} {role} in term {raft.current_term}, leader S{raft.leader_id}, "
            f"{marks}, {applied}, durable {self._store.applied_index}, {self.server.backlog}"
        )

    @property
    def raft(self) -> Raft:
        """The system region's Raft core."""
        return self.raft_store.system.raft

    @property
    def server_id(self) -> int:
        """What the nemesis knows it by."""
        return self.number

    @property
    def raft_id(self) -> int:
        """Its id in Raft: another one, if it has lost its disk."""
        return server_of(self.number, self.disk.member_state)

    @property
    def is_leader(self) -> bool:
        """Whether it runs and believes that it leads."""
        return self.is_running and self.raft.role is Role.LEADER

    # What happens to it

    def receive(self, message: PeerMessage) -> None:
        """A peer's message has arrived."""
        self._raft_actor.put(self._on_peer, message)

    def on_join_request(self, server: int) -> None:
        """A server has asked to join."""
        self._raft_actor.put(lambda _: self.raft_store.on_join_request(server), None)

    def on_client(self, client: bytes, frame: bytes) -> None:
        """A clerk's frame has arrived."""
        request = decode_request(frame)
        operations = len(request.operations) if isinstance(request, WriteRequest) else 0
        size = len(frame) + OPERATION_OVERHEAD_BYTES * operations
        self._request_bytes_max = max(self._request_bytes_max, size)
        self._server_actor.put(self._on_client, (client, frame))

    def hand_over(self, target: int) -> None:
        """An operator asks for another leader."""
        self._raft_actor.put(self._on_local, [TransferLeadership(SYSTEM_REGION, target)])

    def abort_snapshots(self) -> None:
        """The states it sends can no longer be read, and what it stages is lost."""
        self._state_writer.abort()

    def lose_connection(self, peer: int) -> None:
        """The connection to a peer broke."""
        self.raft_store.on_unreachable(peer)
        self._raft_actor.wake()

    def _end(self, on_crash: Callable[["SimulatedNode"], None]) -> None:
        self._log_writer.crash()
        self._state_writer.crash()
        on_crash(self)

    def _on_tick(self, _: object) -> None:
        if self.is_alive:
            self.timeline.after(self.tick_units, self._on_tick)
            for actor in self.actors:
                actor.on_tick()

    # Its start

    def _start_raft(self) -> Store:
        """As actors/node.py does: log and state are checked against each other (D10)."""
        log, state = cast("LogStore", self.disk.log), cast("StateStore", self._store)
        saved = PersistentState(*load_region(log, state, SYSTEM_REGION))
        random = Random(self.timeline.random.getrandbits(32))
        config = self.timeline.swarm.config
        return Store(
            [core.start(SYSTEM_REGION, self.raft_id, config, random, saved)],
            TICK // UNITS_PER_MS,
            lambda: 0,
        )

    def _start_server(self) -> Server:
        plan, nodes = self._shared.plan, range(1, self.timeline.swarm.voters + 1)
        name = f"node{self.number}"
        about = NodeInfo(CLUSTER, self.number, name, 1, endpoints(nodes), server_id=self.raft_id)
        limits = Limits(
            KEY_BYTES_MAX,
            VALUE_BYTES_MAX,
            plan.pending_bytes_max,
            plan.client_frames_max,
            plan.reads_max,
            plan.history_ms,
            HISTORY_BYTES,
        )
        idle_ms, scrub_interval_ms = plan.session_idle_ms, plan.scrub_interval_ms
        level = self._shared.invariants.levels[self.number]
        make = partial(
            Witnessed, self._shared.invariants, self.number, level, idle_ms, scrub_interval_ms
        )
        base, committed = self.disk.log.base, self._committed_before
        system = RegionSetup(
            SYSTEM_REGION, self.raft_id, self._store, base, committed, make, plan.check_ms
        )
        flush_at = FlushLimits(FLUSH_BYTES, plan.flush_keys, plan.flush_ticks * TICK / UNITS_PER_S)
        return Server(about, limits, flush_at, [system], self._now_s)

    @property
    def _now_s(self) -> float:
        return self.timeline.now / UNITS_PER_S

    # Between its actors

    def _tell(self, actor: SimulatedActor, handle: Handler, messages: list[Any]) -> None:
        """Send messages to another actor: they arrive in order, and only a crash loses them."""
        if self.crashes_now():
            return
        plan = self._shared.plan
        if plan.local_codec:
            copies = local_codec.decode(local_codec.encode(messages))
            assert copies == messages, f"codec: {messages} became {copies}"
            messages = copies
        actor.tell(handle, messages, self.timeline.random.randrange(plan.hop_units) + 1)

    def _on_log_done(self, responses: list[Any]) -> None:
        self._tell(self._raft_actor, self._on_log_writer, responses)

    def _on_state_done(self, responses: list[Any]) -> None:
        self._tell(self._server_actor, self._on_state_writer, responses)

    # Raft, as actors/raft.py has it

    def _on_peer(self, message: PeerMessage) -> None:
        self.timeline.note(self.number, "<-", message)
        try:
            self.raft_store.on_remote([message])
        except LogRegressionError as found:
            self._shared.invariants.on_older(
                self.number, str(found), is_right=self.disk.is_forgetful
            )
            self._give_up_copy()

    def _on_log_writer(self, messages: list[Any]) -> None:
        self._on_local(messages)

    def _on_local(self, messages: list[Any]) -> None:
        for message in messages:
            self.timeline.note(self.number, "raft <-", message)
        self.raft_store.on_local(messages)

    def _flush_raft(self) -> None:
        to_peers, to_server, to_writer, *_ = self.raft_store.turn()
        self._send(to_peers)
        if to_writer:
            self._tell(self._log_actor, self._log_writer.handle, list(to_writer))
        if to_server:
            self._tell(self._server_actor, self._on_raft, list(to_server))

    def _send(self, messages: list[PeerMessage]) -> None:
        """Send to peers; a crash may come before each message, and a dead peer may be noticed."""
        shared = self._shared
        if shared.plan.envelopes:
            messages = self._through_frames(messages)
        for message in messages:
            if isinstance(message, VOTES) and self.disk.is_forgetful:
                self.give_up_unnoticed_copy()
            if self.crashes_now():
                return
            shared.invariants.on_send(self.disk.log, [message])
            shared.network.send([message])
            if not shared.is_up(node_of(message.target)) and self.timeline.random.random() < 0.3:
                self.raft_store.on_unreachable(message.target)

    def give_up_unnoticed_copy(self) -> None:
        """The simulated operator finds that this node runs on an older copy of its data.

        Kvorum promises nothing if the node votes before it hears from a leader that knows what it
        has forgotten. So the operator steps in first.
        """
        self.timeline.stats["old copies that nobody could notice"] += 1
        self._give_up_copy()

    def _give_up_copy(self) -> None:
        """The node will join as a new one."""
        self.disk.is_older = True
        self.crash()

    def _through_frames(self, messages: list[PeerMessage]) -> list[PeerMessage]:
        """The messages that peers get from our frames; a damaged frame is lost as a whole."""
        heard: list[PeerMessage] = []
        for target in sorted({message.target for message in messages}):
            theirs = [message for message in messages if message.target == target]
            known = incarnation_of(target, self.disk.member_state.initial_members)
            assert known is not None, f"S{target} is from a different bootstrap"
            incarnations = (self.disk.member_state.incarnation, known)
            frames = list(pack_messages(CLUSTER, self.raft_id, target, incarnations, theirs))
            copies = [
                message for frame in frames for message in unpack_messages(unpack_envelope(frame))
            ]
            assert copies == theirs, f"codec: {theirs} became {copies}"
            for frame in frames:
                if self.timeline.random.random() < self._shared.plan.torn:
                    self._check_refused(frame)
                else:
                    heard += unpack_messages(unpack_envelope(frame))
        return heard

    def _check_refused(self, frame: bytes) -> None:
        place = self.timeline.random.randrange(len(frame))
        damaged = frame[:place] + bytes([frame[place] ^ 1]) + frame[place + 1 :]
        try:
            unpack_messages(unpack_envelope(damaged))
        except CodecError:
            self.timeline.stats["damaged frames"] += 1
        else:
            raise AssertionError("codec: a damaged frame was accepted")

    # KVServer, as actors/kvserver.py has it

    def _on_client(self, arrived: tuple[bytes, bytes]) -> None:
        self.server.on_frame(*arrived)

    def _on_raft(self, messages: list[Any]) -> None:
        for message in messages:
            if isinstance(message, RoleChanged) and message.role == Role.LEADER.value:
                self._shared.invariants.on_leader(self.number, message.term)
            self.timeline.note(self.number, "server <-", message)
            try:
                self.server.on_raft(message)
            except StateMismatch as found:
                self._shared.invariants.on_state_differs(self.number, str(found))
                self.disk.is_given_up = True
                self.crash()
                return

    def _on_state_writer(self, messages: list[Any]) -> None:
        for message in messages:
            self.server.on_state_writer(message)

    def _tick_server(self) -> None:
        self.server.tick(self._now_s)

    def _flush_server(self) -> None:
        self._check_bounds()
        now_ms = (self._clock_began + self.timeline.now) // UNITS_PER_MS
        to_raft, to_state_writer, replies = self.server.turn(now_ms)
        if to_raft:
            self._tell(self._raft_actor, self._on_local, list(to_raft))
        if to_state_writer:
            self._tell(self._state_actor, self._state_writer.handle, list(to_state_writer))
        for client, reply in replies:
            if self.crashes_now():
                return
            self._check_reply(reply)
            self.timeline.note(self.number, f"-> {client.decode()}", reply)
            self._shared.client_network.to_clerk(self.number, client, encode(reply))
        if self.server.needs_turn and not self._batch_timer_is_set:
            self._batch_timer_is_set = True
            self.after(UNITS_PER_MS, self._on_batch_timer)

    def _on_batch_timer(self, _: object) -> None:
        """A batch is delayed for more requests, but not until the next tick."""
        self._batch_timer_is_set = False
        self.timeline.stats["batch delays"] += 1
        self._server_actor.put(_only_a_turn, None)

    def _check_reply(self, reply: ClientReply) -> None:
        """After a restart, no answer is older than what the node knew to be committed (R3)."""
        if isinstance(reply, ReadResponse):
            known = self._shared.invariants.revisions.get(self._committed_before)
            is_whole = known is not None and reply.revision >= known
            assert is_whole, f"R3: answers as of revision {reply.revision}, not {known}: {reply}"

    def _check_bounds(self) -> None:
        """All queues are bounded; only a single request may be larger than the bound."""
        request_bytes, reads, parked, _ = self.server.backlog
        assert request_bytes <= self._request_bytes_max, "bounds: requests that wait"
        assert reads <= self._shared.plan.reads_max, "bounds: reads that wait"
        assert parked <= PARKED_MAX, "bounds: clerks that wait for a leader"


def endpoints(nodes: range) -> dict[int, str]:
    """The client endpoint of each node."""
    return {node: f"node{node}:1" for node in nodes}


def _nothing() -> None:
    """Writers answer when something is done, not when a turn ends."""


def _only_a_turn(_: object) -> None:
    """This mail only causes a turn."""
