"""Simulates a node's process: KVServer, Raft, and the log and state writers.

These are the production classes, connected as in actors/. This module replaces only the threads,
sockets and disks.
"""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple, cast

from ...kv.placement.peers import StoreSetup
from ...kv.region.hash_check import StateMismatch
from ...kv.region.replica import PARKED_MAX, MachineFactory, RegionSetup
from ...kv.region.shared import LargeReply, Limits
from ...kv.server.admin import NodeInfo
from ...kv.server.admission import OPERATION_OVERHEAD_BYTES
from ...kv.server.flush import FlushLimits
from ...kv.server.server import Server
from ...kv.state.machine import StateMachine
from ...messages import local_codec
from ...messages.access import digest_of
from ...messages.client import WriteRequest
from ...messages.client_codec import decode_request, encode
from ...messages.codec import CodecError
from ...messages.envelope import pack_messages, unpack_envelope, unpack_messages
from ...messages.hello import incarnation_of, node_of, server_of
from ...messages.local import RoleChanged, StartPeer, TransferLeadership
from ...messages.payload import NO_QUOTAS
from ...messages.peer import SYSTEM_REGION, PeerMessage
from ...raft import core
from ...raft.replication import LogRegressionError
from ...raft.state.record import PersistentState, Raft, Role
from ...raftstore.store import Store
from ...storage.boot import load_region
from ...storage.log import LogStore
from ...storage.state import StateStore
from ..invariants.group import MachineOptions, SystemInvariants
from ..timeline import Timeline
from ..transcript import TICK
from .backlog import backlog
from .disk import LogDisk, NodeDisk
from .network import ClientNetwork, PeerNetwork
from .page_cache import SimulatedPageCache
from .process import Handler, Process, SimulatedActor
from .swarm import NodePlan
from .writers import UNITS_PER_S, LogWriterThread, SimulatedPeers, SimulatedState, StateWriterThread

CLUSTER = "simulated"
OPERATOR_SECRET = b"operator"
FREE_BYTES = 1 << 30  # what a disk that is not full reports
KEY_BYTES_MAX, VALUE_BYTES_MAX, USER_BYTES_MAX = 100, 100_000, 4
FLUSH_BYTES = HISTORY_BYTES = 1 << 30  # never reached; key counts and ages trigger instead
UNITS_PER_MS = UNITS_PER_S // 1000


class Environment(NamedTuple):
    """The objects that all nodes and clients of a simulation share."""

    timeline: Timeline
    network: PeerNetwork
    client_network: ClientNetwork
    invariants: SystemInvariants
    raft_id_of: Callable[[int], int]  # a node's server ID in the system region; 0 if it is down

    @property
    def plan(self) -> NodePlan:
        """The current fault and workload settings, which change when fault injection ends."""
        return self.client_network.plan


class _Actors(NamedTuple):
    log_writer: SimulatedActor
    state_writer: SimulatedActor
    raft: SimulatedActor
    server: SimulatedActor


class SimulatedNode(Process):
    """A simulated node's process, from start to crash. Only its disk survives a crash."""

    def __init__(
        self,
        env: Environment,
        number: int,
        disk: NodeDisk,
        tick_units: int,
        feature_level: int,
        on_crash: Callable[[SimulatedNode], None],
    ) -> None:
        super().__init__(env.timeline, number, lambda: self._end(on_crash))
        self.disk = disk
        self.tick_units = tick_units
        self._env = env
        self._checks = _ServerChecks(env, disk)
        self._clock_offset = env.timeline.random.getrandbits(40)
        self._server_due_ms = self._ticks = 0
        self._options = MachineOptions(
            number, feature_level, env.plan.session_idle_ms, env.plan.scrub_interval_ms
        )
        peers = SimulatedPeers(disk)
        rafts = [self._start_raft(peer, state) for peer, state in peers.open.items()]
        self.raft_store = Store(rafts, TICK // UNITS_PER_MS, lambda: 0)
        self.server = self._start_server(peers, rafts)
        self._log_writer = LogWriterThread(self, disk, self._on_log_done)
        self._state_writer = StateWriterThread(self, disk, peers, self._on_state_done)
        self._actor = _Actors(
            SimulatedActor(self, self._log_writer.tick),
            SimulatedActor(self, self._state_writer.tick),
            SimulatedActor(
                self, self.raft_store.tick, self._flush_raft, self.raft_store.idle_ticks
            ),
            SimulatedActor(self, self._tick_server, self._flush_server),
        )
        env.timeline.after(env.timeline.random.randrange(tick_units), self._on_tick)
        env.timeline.note(number, "starts", [log.hard_state for log in disk.logs.values()])

    def __str__(self) -> str:
        paused = " paused" if self.is_paused else ""
        status = f"S{self.number}{paused}: {backlog(self.server)}"
        regions = [region for region in self.server.regions if region in self.raft_store.peers]
        return "\n".join([status, *map(self._describe_region, regions)])

    def raft(self, region: int = SYSTEM_REGION) -> Raft:
        """Return a region's Raft core."""
        return self.raft_store.peers[region].raft

    def machine(self, region: int = SYSTEM_REGION) -> StateMachine:
        """Return a region's state machine."""
        return self.server.regions[region].machine

    @property
    def has_space(self) -> bool:
        """Whether the disk has space, and no follower's report of a full disk still counts."""
        is_full = any(region.storage.is_disk_full for region in self.server.regions.values())
        return self.server.disk.has_space and not is_full

    @property
    def server_id(self) -> int:
        """The node's number, by which the fault injector identifies it."""
        return self.number

    @property
    def raft_id(self) -> int:
        """The node's server ID in Raft, which changes when it loses its disk."""
        return server_of(self.number, self.disk.member_state)

    @property
    def is_leader(self) -> bool:
        """Whether the node is running and believes that it leads any region."""
        return self.is_running and bool(self._led_regions())

    # External events

    def receive(self, message: PeerMessage) -> None:
        """Deliver a message from a peer."""
        self._actor.raft.put(self._on_peer, message)

    def on_join_request(self, server: int) -> None:
        """Deliver another server's request to join."""
        self._actor.raft.put(self.raft_store.on_join_request, server)

    def on_client(self, client: bytes, frame: bytes) -> None:
        """Deliver a frame from a client."""
        self._checks.on_request(frame)
        self._actor.server.put(self._on_client, (client, frame))

    def transfer_leadership(self, target: int) -> None:
        """Request a leadership transfer to `target` for each Raft group that this node leads.

        If the node leads no group, the request is made for all groups, to test how a non-leader
        handles it.
        """
        regions = self._led_regions() or self.server.regions
        self._actor.raft.put(self._on_local, [TransferLeadership(each, target) for each in regions])

    def report_damage(self, region: int, peer: int) -> None:
        """Make this node treat one of its replicas as corrupt, as if a disk read had failed."""

        def quarantine(_: object) -> None:
            if (
                region in self.server.regions
                and self.server.regions[region].replica.server_id == peer
            ):
                self.server.placement.peers.quarantine(region, "a read has failed")

        self._actor.server.put(quarantine, None)

    def delay_raft_output(self, units: int) -> None:
        """Hold back all messages from the Raft actor to the KVServer for a while."""
        self.timeline.note(self.number, "KVServer falls behind Raft")
        self._actor.server.send(self._on_raft, [], units)

    def abort_snapshots(self) -> None:
        """Discard all snapshots that are being sent or received."""
        self._state_writer.abort()

    def lose_connection(self, peer: int) -> None:
        """Report a broken connection to a peer."""
        self.raft_store.on_unreachable(peer)
        self._actor.raft.wake()

    def set_clock(self, tick_units: int) -> None:
        """Change the length of a tick, from the next one on."""
        self.tick_units = tick_units

    def _reset_disk(self) -> None:
        self.disk.mark_for_reset()
        self.crash()

    def _end(self, on_crash: Callable[[SimulatedNode], None]) -> None:
        self._log_writer.crash()
        self._state_writer.crash()
        on_crash(self)

    def _on_tick(self, _: object) -> None:
        if self.is_alive:
            self.timeline.after(self.tick_units, self._on_tick)
            self._ticks += 1
            is_due = self._ticks % self._env.plan.background_ticks == 0
            actors = self._actor if is_due else [self._actor.raft]
            for actor in actors:
                actor.on_tick()

    def _led_regions(self) -> list[int]:
        return [key for key, peer in self.raft_store.peers.items() if peer.raft.role is Role.LEADER]

    def _describe_region(self, region: int) -> str:
        raft, log = self.raft(region), self.raft(region).log
        return (
            f"  region {region}: {raft.role.value} in term {raft.current_term}, "
            f"leader S{node_of(raft.leader_id)}, "
            f"log {log.truncated_index}..{log.stable_index}..{log.last_index}, "
            f"commit {raft.commit_index}, applied {self.machine(region).applied_index}, "
            f"durable {self.server.regions[region].state.applied_index}"
        )

    # Startup, as in actors/node/wiring.py

    def _start_raft(self, peer: int, state: SimulatedState) -> Raft:
        log = cast("LogStore", self.disk.logs[peer])
        saved = PersistentState(*load_region(log, cast("StateStore", state), peer))
        random, config = Random(self.timeline.random.getrandbits(32)), self.timeline.swarm.config
        return core.start(self.disk.regions[peer], peer or self.raft_id, config, random, saved)

    def _start_server(self, peers: SimulatedPeers, rafts: list[Raft]) -> Server:
        plan, addresses = self._env.plan, endpoints(self.timeline.swarm.voters)
        name = f"node{self.number}"
        info = NodeInfo(CLUSTER, self.number, name, 1, addresses, server_id=self.raft_id)
        info = info._replace(
            operator_digest=digest_of(OPERATOR_SECRET), zone=plan.zones.get(self.number, "")
        )
        limits = Limits(
            key_bytes_max=KEY_BYTES_MAX,
            value_bytes_max=VALUE_BYTES_MAX,
            pending_bytes_max=plan.pending_bytes_max,
            client_requests_max=plan.client_requests_max,
            reads_max=plan.reads_max,
            history_ms=plan.history_ms,
            history_bytes=HISTORY_BYTES,
            quota_bytes=0,
            watches_per_user=0,
            reserve_bytes=2**26,
            slice_steps=plan.slice_steps,
            quotas=plan.quotas if self.number % 2 else NO_QUOTAS,
        )
        regions = [
            RegionSetup(
                raft.group,
                raft.server_id,
                state,
                self.disk.logs[peer].base,
                self.disk.logs[peer].hard_state.commit_index,
                self._machine_factory(raft.group),
                plan.hash_check_ms,
            )
            for raft, (peer, state) in zip(rafts, peers.open.items(), strict=True)
        ]
        store = StoreSetup(
            open_state=peers.open.__getitem__,
            free_bytes=lambda: FREE_BYTES,
            log_event=self._log_event,
            settings=plan.placement,
            damaged=peers.damaged,
            damage_errors=(),  # a state mismatch is a violation
            machine_factory=self._machine_factory,
            hash_check_ms=plan.hash_check_ms,
            page_cache=SimulatedPageCache(self.timeline) if plan.has_cold_data else None,
        )
        flush = FlushLimits(
            bytes_max=FLUSH_BYTES,
            keys_max=plan.flush_keys,
            age_s_max=plan.flush_ticks * TICK / UNITS_PER_S,
        )
        return Server(info, limits, flush, regions, self._now_s, store=store)

    def _machine_factory(self, region: int) -> MachineFactory:
        return self._env.invariants.machine_factory(region, self._options)

    def _log_event(self, name: str, _level: str = "", **fields: object) -> None:
        self.timeline.note(self.number, name, fields)

    @property
    def _now_s(self) -> float:
        return self.timeline.now / UNITS_PER_S

    # Local messages

    def _send_local(self, actor: SimulatedActor, handle: Handler, messages: list[Any]) -> None:
        """Send messages to another actor. They arrive in order, unless the node crashes."""
        if self.crashes_now():
            return
        plan = self._env.plan
        if plan.local_codec:
            copies = local_codec.decode(local_codec.encode(messages))
            assert copies == messages, f"codec: {messages} became {copies}"
            messages = copies
        actor.send(handle, messages, self.timeline.random.randrange(plan.hop_units) + 1)

    def _on_log_done(self, responses: list[Any]) -> None:
        self._send_local(self._actor.raft, self._on_log_writer, responses)

    def _on_state_done(self, responses: list[Any]) -> None:
        self._send_local(self._actor.server, self._on_state_writer, responses)

    # The Raft actor, as in actors/raft.py

    def _on_peer(self, message: PeerMessage) -> None:
        self.timeline.note(self.number, "<-", message)
        try:
            self.raft_store.on_remote([message])
        except LogRegressionError as error:
            invariants = self._env.invariants.group(message.group)
            invariants.on_log_regression(self.number, str(error), is_stale=self.disk.is_stale)
            self._reset_disk()

    def _on_log_writer(self, messages: list[Any]) -> None:
        """Handle the log writer's results on the Raft thread.

        This is a separate handler so that the simulation can reorder these results relative to
        messages from the key-value server.
        """
        self._on_local(messages)

    def _on_local(self, messages: list[Any]) -> None:
        for message in messages:
            self.timeline.note(self.number, "raft <-", message)
            if type(message) is StartPeer:
                self._env.invariants.on_peer_start(message)
        self.raft_store.on_local(messages)

    def _flush_raft(self) -> None:
        to_peers, to_server, to_writer, *_ = self.raft_store.turn()
        self._send_to_peers(to_peers)
        if to_writer:
            self._send_local(self._actor.log_writer, self._log_writer.handle, list(to_writer))
        if to_server:
            self._send_local(self._actor.server, self._on_raft, list(to_server))

    def _send_to_peers(self, messages: list[PeerMessage]) -> None:
        env = self._env
        if env.plan.envelopes:
            messages = self._through_envelopes(messages)
        for message in messages:
            if self.crashes_now():
                return
            is_system, node = message.group == SYSTEM_REGION, node_of(message.target)
            log = self.disk.logs.get(SYSTEM_REGION if is_system else message.source)
            env.invariants.group(message.group).on_send(log or LogDisk(), message)
            # The messages of other regions travel in envelopes that are addressed to a store.
            if is_system or self.raft_store.servers().get(node) == env.raft_id_of(node):
                env.network.send([message])
            if not env.raft_id_of(node) and self.timeline.random.random() < 0.3:
                self.raft_store.on_unreachable(message.target)

    def _through_envelopes(self, messages: list[PeerMessage]) -> list[PeerMessage]:
        """Pass messages through the wire encoding, and return those that are delivered.

        Some frames are corrupted at random, and their messages are lost.
        """
        delivered: list[PeerMessage] = []
        for target in sorted({message.target for message in messages}):
            batch = [message for message in messages if message.target == target]
            incarnation = incarnation_of(target, self.disk.member_state.initial_members)
            assert incarnation is not None, f"S{target} is from a different bootstrap"
            incarnations = (self.disk.member_state.incarnation, incarnation)
            frames = list(pack_messages(CLUSTER, self.raft_id, target, incarnations, batch))
            unpacked = [unpack_messages(unpack_envelope(frame)) for frame in frames]
            copies = [message for contents in unpacked for message in contents]
            assert copies == batch, f"codec: {batch} became {copies}"
            for frame, contents in zip(frames, unpacked, strict=True):
                if self.timeline.random.random() < self._env.plan.corrupt_envelope:
                    self._check_corruption_is_detected(frame)
                else:
                    delivered += contents
        return delivered

    def _check_corruption_is_detected(self, frame: bytes) -> None:
        offset = self.timeline.random.randrange(len(frame))
        corrupted = frame[:offset] + bytes([frame[offset] ^ 1]) + frame[offset + 1 :]
        try:
            unpack_messages(unpack_envelope(corrupted))
        except CodecError:
            self.timeline.stats["corrupted envelopes"] += 1
        else:
            raise AssertionError("codec: a corrupted network frame was decoded without an error")

    # The KVServer actor, as in actors/kvserver/actor.py

    def _on_client(self, delivery: tuple[bytes, bytes]) -> None:
        self.server.on_frame(*delivery)

    def _on_raft(self, messages: list[Any]) -> None:
        for message in messages:
            if isinstance(message, RoleChanged) and message.role == Role.LEADER.value:
                self._env.invariants.group(message.region).on_leader(self.number, message.term)
            self.timeline.note(self.number, "server <-", message)
            try:
                self.server.on_raft(message)
            except StateMismatch as error:
                self._env.invariants.group(message.group).on_state_mismatch(self.number, str(error))
                self.disk.mark_corrupt()
                self.crash()
                return

    def _on_state_writer(self, messages: list[Any]) -> None:
        for message in messages:
            self.server.on_state_writer(message)

    def _tick_server(self) -> None:
        self._checks.check_bounds(self.server)
        self.server.tick(self._now_s)

    def _flush_server(self) -> None:
        now_ms = (self._clock_offset + self.timeline.now) // UNITS_PER_MS
        to_raft, to_state_writer, replies = self.server.turn(now_ms)
        for region in self.server.regions.values():
            if region.replica.is_alone:
                group = self._env.invariants.group(region.id)
                index = region.machine.applied_index
                if region.applier.is_mid_entry:
                    index += 1
                group.on_reading_alone(self.number, index)
        if to_raft:
            self._send_local(self._actor.raft, self._on_local, list(to_raft))
        if to_state_writer:
            handle = self._state_writer.handle
            self._send_local(self._actor.state_writer, handle, list(to_state_writer))
        for client, queued in replies:
            reply = queued.reply if isinstance(queued, LargeReply) else queued
            if isinstance(queued, LargeReply):
                self.server.budgets.responses.release(client, queued.reserved_bytes)
            if self.crashes_now():
                return
            self._env.invariants.check_reply(self._checks.commit_at_start, reply)
            self.timeline.note(self.number, f"-> {client.decode()}", reply)
            self._env.client_network.to_clerk(self.number, client, encode(reply))
        due_ms = (
            now_ms + 1 if self.server.needs_turn else max(now_ms + 1, self.server.timers.due_ms)
        )
        if not now_ms < self._server_due_ms <= due_ms:
            self._server_due_ms = due_ms
            self.after((due_ms - now_ms) * UNITS_PER_MS, self._on_server_timer, due_ms)

    def _on_server_timer(self, due_ms: int) -> None:
        if due_ms == self._server_due_ms:
            self.timeline.stats["batch delays"] += self.server.system.proposals.is_delayed
            self._actor.server.put(lambda _: None, None)


class _ServerChecks:
    """Checks the invariants of a node's key-value server between one start and the next crash."""

    def __init__(self, env: Environment, disk: NodeDisk) -> None:
        self.commit_at_start = disk.logs[SYSTEM_REGION].hard_state.commit_index
        self._env = env
        self._largest_write_bytes = 0

    def on_request(self, frame: bytes) -> None:
        """Track the size of the largest client write, which `check_bounds` needs."""
        request = decode_request(frame)
        # Each region may accept one write beyond the server's memory limit, so `check_bounds`
        # needs the size of the largest write.
        operations = len(request.operations) if isinstance(request, WriteRequest) else 0
        size = len(frame) + USER_BYTES_MAX + OPERATION_OVERHEAD_BYTES * operations
        self._largest_write_bytes = max(self._largest_write_bytes, size)

    def check_bounds(self, server: Server) -> None:
        """Check that the server's pending writes and queued requests are within their limits."""
        largest = self._largest_write_bytes
        limit = max(self._env.plan.pending_bytes_max, largest) + (len(server.regions) - 1) * largest
        assert backlog(server).write_bytes <= limit, "bounds: pending writes"
        for region in server.regions.values():
            # Lease renewals may use as many places again.
            assert region.reads.waiting <= 2 * self._env.plan.reads_max, "bounds: waiting reads"
            assert len(region.replica.parked) <= PARKED_MAX, "bounds: requests waiting for a leader"


def endpoints(nodes: int) -> dict[int, str]:
    """Return the client endpoints of nodes 1 to `nodes`."""
    return {node: f"node{node}:1" for node in range(1, nodes + 1)}
