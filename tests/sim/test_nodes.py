"""The node simulation detects injected bugs, survives known hard cases, and is reproducible."""

from copy import deepcopy
from functools import partial
from typing import Any

import pytest

from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.subscriptions import Subscriptions
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.members import SetMember
from kvorum.kv.commands.put import Put
from kvorum.kv.region.scheduler import ReadScheduler
from kvorum.kv.state.executor import WriteExecutor
from kvorum.kv.state.hash import HashChain
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.view import SpaceReader
from kvorum.messages.client import WriteResponse
from kvorum.messages.hello import MemberStage
from kvorum.messages.history import LATEST
from kvorum.raft.core import Action, Change, propose_membership
from kvorum.raft.state.record import RaftConfig
from kvorum.raftstore.bootstrap import Bootstrap
from kvorum.raftstore.peer import Peer
from kvorum.sim import runner
from kvorum.sim.nodes import simulation as simulation_module
from kvorum.sim.nodes.operator import member_fields
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.sim.nodes.swarm import draw_nodes
from kvorum.sim.swarm import without_faults
from kvorum.sim.transcript import TICK, Transcript
from tests.sim.seeds import assert_some_seed_detects, override, transcript_digest

pytestmark = pytest.mark.exhaustive

SEEDS_MAX = 100

assert_detected = partial(assert_some_seed_detects, NodeSimulation, SEEDS_MAX)


def healthy_cluster(monkeypatch, config=None, **plan_fields: Any):  # noqa: ANN401
    """Return a simulation of three converged nodes, with no faults and no random calls."""

    def draw(random):
        swarm, plan = draw_nodes(random)
        swarm = without_faults(swarm)._replace(voters=3, config=config or RaftConfig())
        defaults: dict[str, Any] = {"bootstrap_fault_ticks": 0}
        return swarm, plan.without_faults()._replace(**defaults | plan_fields)

    monkeypatch.setattr(simulation_module, "draw_nodes", draw)
    simulation = NodeSimulation(0, Transcript())
    simulation.cluster.heal()
    simulation.healing.wait("start", lambda: len(simulation.cluster.servers) == 3)
    put(simulation)
    simulation.healing.wait("convergence", simulation.healing.has_converged)
    return simulation


def call(simulation, command):
    """Run a command in the system region until it completes."""
    pending = simulation.workload.pick().call(command)
    simulation.healing.wait("outcome", lambda: pending.outcome is not None)


def put(simulation, key=b"key0", value=b"value"):
    call(simulation, Put(Key(key), Value(value)))


def followers(simulation):
    return [node for node in simulation.cluster.servers.values() if not node.is_leader]


# Injected bugs


def test_detects_a_session_that_does_not_deduplicate(monkeypatch):
    def write_again(executor, request, budget):
        session = executor._machine.sessions.use(request.session)
        if session is not None and request.operations:
            session.last_sequence = min(session.last_sequence, request.first_sequence - 1)
        return write(executor, request, budget)

    write = WriteExecutor.write
    monkeypatch.setattr(WriteExecutor, "write", write_again)

    assert_detected("exactly once")


def test_detects_a_retry_that_returns_the_current_revision(monkeypatch):
    def write_as_of_now(executor, request, budget):
        response = yield from write(executor, request, budget)
        if isinstance(response, WriteResponse) and response.batches:
            *earlier, last = response.batches
            return response._replace(
                batches=(*earlier, last._replace(revision=executor._machine.revision))
            )
        return response

    def lose_first_response(core, endpoint, reply, now):
        if isinstance(reply, WriteResponse) and (reply.session, reply.through) not in lost:
            lost.add((reply.session, reply.through))
        else:
            on_reply(core, endpoint, reply, now)

    lost: set[tuple[int, int]] = set()
    write, on_reply = WriteExecutor.write, ClerkCore.on_reply
    monkeypatch.setattr(WriteExecutor, "write", write_as_of_now)
    monkeypatch.setattr(ClerkCore, "on_reply", lose_first_response)
    override(monkeypatch, clerks=4, reads=0.0, readers=0.0, appends=1.0, timeouts_s=(5.0,))

    assert_detected("result:")


def test_detects_reads_that_do_not_wait_for_their_index(monkeypatch):
    """The bug shows mainly on followers, so the simulation needs many read-only clients."""

    def serve_at_once(scheduler, context, _):
        on_read_index(scheduler, context, 0)

    on_read_index = ReadScheduler.on_read_index
    monkeypatch.setattr(ReadScheduler, "on_read_index", serve_at_once)
    override(
        monkeypatch,
        {"voters": 3},
        clerks=4,
        readers=0.5,
        burst_ticks=1,
        burst_max=1,
        timeouts_s=(5.0,),
        calls_max=300,
        hop_units=1,
        pending_bytes_max=10**6,
    )

    assert_detected("stale read|linearizability")


def test_detects_messages_sent_before_their_write_is_durable(monkeypatch):
    def turn_too_early(peer):
        output = turn(peer)
        if peer.raft.writing is not None:
            output.to_peers.extend(peer.raft.writing.messages)
        return output

    turn = Peer.turn
    monkeypatch.setattr(Peer, "turn", turn_too_early)

    assert_detected("durability")


def test_detects_a_wiped_node_that_votes(monkeypatch):
    def skip_handshake(bootstrap):
        if not bootstrap.decision:
            nodes = sorted({bootstrap._node, *bootstrap._others})
            bootstrap.decision = bootstrap.state._replace(
                stage=MemberStage.INITIAL, initial_members=tuple((node, 1) for node in nodes)
            )

    monkeypatch.setattr(Bootstrap, "permit", skip_handshake)
    monkeypatch.setattr(Bootstrap, "revoke", skip_handshake)
    override(monkeypatch, {"voters": 3, "faults": {"lose_disk": 20, "crash": 20}})

    assert_detected("(election|state machine) safety")


def test_detects_a_lost_flush(monkeypatch):
    def flush_without_rows(store):
        durable = store._disk.durable
        flush(store)
        if store._disk.durable is not durable:
            store._disk.durable = store._disk.durable._replace(rows=durable.rows)

    flush = SimulatedStore.flush
    monkeypatch.setattr(SimulatedStore, "flush", flush_without_rows)

    assert_detected("state:")


def test_detects_corruption_that_is_never_scrubbed(monkeypatch):
    monkeypatch.setattr(HashChain, "scrub", lambda *_: iter(()))

    assert_detected("liveness: no detection of the corruption")


def test_detects_a_healthy_node_that_fails_the_hash_check(monkeypatch):
    """Make the hash depend on the index at which the node last loaded its state."""

    def hash_since_start(machine, index):
        value = hash_at(machine, index)
        return None if value is None else value ^ machine.hashes._first_index

    hash_at = StateMachine.hash_at
    monkeypatch.setattr(StateMachine, "hash_at", hash_since_start)

    assert_detected(r"hash check: S\d stopped needlessly")


def test_detects_a_watch_that_ignores_a_lost_update(monkeypatch):
    def trust(subscriptions, message, now):
        for update in message.updates:
            for each in filter(None, map(subscriptions._open.get, update.watches)):
                each.stream.position = update.from_revision, update.from_offset
        return on_events(subscriptions, message, now)

    on_events = Subscriptions.on_events
    monkeypatch.setattr(Subscriptions, "on_events", trust)

    assert_detected("watch")


def test_detects_keys_that_never_expire(monkeypatch):
    monkeypatch.setattr(StateMachine, "_expire_keys", lambda *_: iter(()))

    assert_detected("state:|result:")


def test_detects_a_reader_that_sees_an_uncommitted_revision(monkeypatch):
    def read_latest(reader, view, space):
        initialize(reader, view, space)
        reader._current = LATEST

    initialize = SpaceReader.__init__
    monkeypatch.setattr(SpaceReader, "__init__", read_latest)

    assert_detected("atomicity")


# Directed scenarios


def test_a_follower_that_is_restored_from_an_old_copy_rejoins_as_a_new_member(monkeypatch):
    """Only the leader that has seen the lost entries can detect this, so no seed injects it."""
    simulation = healthy_cluster(monkeypatch)
    cluster, healing = simulation.cluster, simulation.healing
    follower = next(node for node in cluster.servers.values() if not node.is_leader)
    copy = deepcopy(follower.disk)
    put = simulation.workload.pick().call(Put(Key(b"key0"), Value(b"later")))
    healing.wait("the put's replication", lambda: put.outcome and healing.has_converged())

    follower.crash()
    follower.disk.restore(copy)
    healing.wait("detection", lambda: simulation.timeline.stats["stale disks detected"])
    healing.run(change_members=False)

    assert cluster.disks[follower.number].member_state.stage is MemberStage.NEW


def test_writes_resume_when_the_last_flush_before_healing_failed(monkeypatch):
    simulation = healthy_cluster(monkeypatch, flush_keys=1_000, flush_ticks=50)
    leader, stats = simulation.cluster.pick(leader=True), simulation.timeline.stats
    put(simulation)
    leader.disk.fill(including_reserve=True)
    simulation.healing.wait("failed flush", lambda: stats["flushes that found the disk full"])

    simulation.cluster.heal()
    simulation.timeline.run(5 * TICK)

    assert leader.disk.has_space and not leader.server.disk.has_space
    simulation.healing.run()


def test_corruption_is_detected_despite_slow_snapshots(monkeypatch):
    """The third node's hash is needed for a majority, but it first has to install a snapshot."""
    config = RaftConfig(log_trailing_entries=0, log_behind_bytes_max=1, snapshot_window_bytes=1)
    simulation = healthy_cluster(
        monkeypatch, config, flush_keys=1, scrub_interval_ms=10, hash_check_ms=100
    )
    victim, lagging = followers(simulation)
    link = simulation.cluster.network.partition([(node, lagging.number) for node in (1, 2, 3)])
    for _ in range(5):
        put(simulation, value=bytes(1_000))
        simulation.timeline.run(10 * TICK)
    simulation.cluster.network.heal(link)
    timeline = simulation.timeline
    timeline.swarm = timeline.swarm._replace(chunk_bytes=500, stage_units=5 * TICK)
    assert not timeline.stats["snapshots installed"]

    simulation.healing.check_corruption_is_detected(victim)

    assert timeline.stats["snapshots installed"]
    assert timeline.stats["corrupt states detected"] == 1


def test_no_disk_needed_by_an_uncommitted_membership_is_wiped(monkeypatch):
    """Regression: a delayed removal left two voters, and one of them then lost its disk."""
    simulation = healthy_cluster(monkeypatch)
    removed, needed = followers(simulation)
    call(simulation, SetMember(*member_fields(removed.number)))
    assert simulation.cluster.roster.may_lose(needed.number)
    raft = simulation.cluster.pick(leader=True).raft()
    propose_membership(raft, [Change(Action.REMOVE, removed.raft_id)])
    assert removed.raft_id in raft.membership.removed
    assert not simulation.invariants.membership.removed

    simulation.operator.wipe(needed.number)

    assert needed.is_alive
    simulation.healing.run()


def test_crash_between_flush_and_release_loses_nothing():
    disk = StateDisk()
    store = SimulatedStore(disk)
    store.keyspaces[0].put(2, b"key", b"value")
    position = disk.durable.snapshot._replace(last_included_index=7)
    store.freeze(b"meta", position, {0: 0})
    store.flush()

    assert store.applied_index == 0
    assert SimulatedStore(disk).keyspaces[0].get(b"key") == b"value"
    assert SimulatedStore(disk).applied_index == 7


# The simulation itself


def test_command_reports_passing_seeds(capsys):
    code = runner.main(["--nodes", "--seeds", "2", "--jobs", "1"])

    output = capsys.readouterr().out
    assert code == 0
    assert "2 seeds passed" in output
    for counter in "calls: ok", "watch progress", "nodes removed", "nodes wiped":
        assert counter in output


def test_transcript_does_not_depend_on_the_hash_seed():
    assert len({transcript_digest(0, hash_seed, "--nodes") for hash_seed in "017"}) == 1
