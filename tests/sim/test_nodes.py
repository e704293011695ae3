"""The simulated world of whole nodes: it sees broken brains and disks, and a seed replays."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from kvorum.kv.client.outcomes import Failed, Ok
from kvorum.kv.client.watch import WatchLoop
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.region.reads import ReadQueue
from kvorum.kv.state.hash import HashChain
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.client import Result, WriteRequest, WriteResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.hello import MemberStage
from kvorum.raftstore.bootstrap import Bootstrap
from kvorum.raftstore.peer import Peer
from kvorum.sim import runner
from kvorum.sim.invariants.calls import ClientCalls
from kvorum.sim.nodes import simulation as world
from kvorum.sim.nodes import swarm
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.sim.transcript import TICK, Transcript
from tests import ROOT

SEEDS_MAX = 100
PUT = Put(Key(b"key"), Value(b"one"))


def test_a_world_sees_a_session_that_forgets(monkeypatch):
    """Whatever is sent again would be executed again."""

    def write_again(machine, request, budget):
        session = machine.sessions.use(request.session)
        if session is None or not request.operations:  # it only acknowledges
            return write(machine, request, budget)
        session.last_sequence = min(session.last_sequence, request.first_sequence - 1)
        return write(machine, request, budget)

    write = StateMachine._write
    monkeypatch.setattr(StateMachine, "_write", write_again)

    # It also refuses a clerk that goes on after a restart, which only a later law may notice.
    assert "exactly once" in first_failure(law="exactly once")


def test_a_world_sees_a_result_of_another_time(monkeypatch):
    """A write that is sent again must return what its one execution led to."""

    def write_as_of_now(machine, request, budget):
        answer = write(machine, request, budget)
        if isinstance(answer, WriteResponse) and answer.batches:
            *earlier, last = answer.batches
            last = last._replace(revision=machine.revision)
            return answer._replace(batches=(*earlier, last))
        return answer

    write = StateMachine._write
    monkeypatch.setattr(StateMachine, "_write", write_as_of_now)
    monkeypatch.setattr(world, "draw_nodes", many_repeated_writes)

    assert "result:" in first_failure()


def test_a_world_heals_if_a_node_forgets_a_term_that_it_alone_had():
    """A node campaigned alone, and then got an older copy of its data: no leader can notice it."""
    worlds = (NodeSimulation(seed, Transcript()) for seed in range(SEEDS_MAX))
    calm = next(each for each in worlds if each.swarm.voters == 3)
    calm.cluster.heal()
    calm.timeline.run(300 * TICK)
    disk = calm.cluster.disks[3]
    disk.forgotten = disk.log.hard_state._replace(current_term=1000)

    calm.healing.run()

    assert calm.cluster.disks[3].member_state.stage is MemberStage.NEW


def test_a_world_sees_reads_that_do_not_wait(monkeypatch):
    """R4: a read answered before the state has come to its index may be an old one.

    Clerks that only read stay with followers; where there are few of them this is hardly ever seen.
    """
    monkeypatch.setattr(world, "draw_nodes", many_readers)
    answer = ReadQueue.serve
    monkeypatch.setattr(ReadQueue, "serve", lambda reads, _, find: answer(reads, 2**63, find))

    failure = first_failure()
    assert any(law in failure for law in ("was acknowledged", "linearizab", "R3: answers as of"))


def test_a_world_sees_what_is_told_too_early(monkeypatch):
    """D1, D2: messages that wait for the disk must not leave before it has written."""

    def turn_too_early(peer):
        done = turn(peer)
        if peer.raft.writing is not None:
            done.to_peers.extend(peer.raft.writing.messages)
        return done

    turn = Peer.turn
    monkeypatch.setattr(Peer, "turn", turn_too_early)

    failure = first_failure()
    assert "D1" in failure or "D2" in failure


def test_a_world_sees_an_empty_node_that_votes(monkeypatch):
    """K1: as it was before nodes asked each other whether their cluster exists."""

    def begin_at_once(bootstrap):
        if not bootstrap.decision:
            founders = sorted({bootstrap._node, *bootstrap._others})
            bootstrap._decide(MemberStage.INITIAL, tuple((node, 1) for node in founders))

    monkeypatch.setattr(Bootstrap, "_end_rounds", begin_at_once)
    monkeypatch.setattr(world, "draw_nodes", many_lost_disks)

    assert "safety" in first_failure(law="safety")


def test_a_world_sees_a_lost_flush(monkeypatch):
    """A state that says it is durable, and is not, is another state after a restart."""

    def forget(store):
        durable, frozen = store._disk.durable, store._frozen
        flush(store)
        if frozen is not None and store._disk.durable is not durable:
            store._disk.durable = store._disk.durable._replace(rows=durable.rows)

    flush = SimulatedStore.flush
    monkeypatch.setattr(SimulatedStore, "flush", forget)

    assert "state:" in first_failure()


def test_a_world_sees_a_wrong_state_that_nobody_finds(monkeypatch):
    """S6: a hash of changes alone does not notice what a disk makes of a value."""
    monkeypatch.setattr(HashChain, "scrub", lambda *_: None)

    assert "whose state is wrong" in first_failure()


def test_a_world_sees_a_right_node_that_gives_up(monkeypatch):
    """S6: here a node that has restarted has another hash than the others."""
    hash_at = StateMachine.hash_at

    def hash_since_start(machine, index):
        found = hash_at(machine, index)
        return None if found is None else found + machine.hashes._first

    monkeypatch.setattr(StateMachine, "hash_at", hash_since_start)

    assert first_failure("though its state is right")


def test_a_world_sees_a_watch_that_repeats_events(monkeypatch):
    """W1: the answer for a progress mark may hold the same events as that of the waiting read."""
    take = WatchLoop.take
    monkeypatch.setattr(WatchLoop, "take", lambda self, news: take(self, news) or news.events)

    assert "failed: watch" in first_failure()


def test_the_world_holds_as_it_is(capsys):
    """The command, and its words when all is well."""
    code = runner.main(["--nodes", "--seeds", "2", "--jobs", "1"])

    words = capsys.readouterr().out
    assert code == 0
    assert "2 seeds passed" in words
    for fact in "calls: ok", "watch marks", "nodes removed", "nodes wiped":
        assert fact in words


def test_a_seed_is_one_world_of_nodes():
    """The same transcript, whatever Python's hash seed is."""
    assert len({replayed(seed=5, hash_seed=each) for each in "017"}) == 1


class OneClerk:
    """The calls of one clerk, whose session is 7, and what the log makes of them."""

    def __init__(self) -> None:
        self.calls = ClientCalls(Counter(), repeats=False)
        self._sent = 0

    def send(self, command):
        """It asks for this, under the next number of its session."""
        call = self.calls.begin("C1.1", command)
        self._sent += 1
        self.calls.on_writes(WriteRequest(7, self._sent, 1, (call.operation,)))
        return call

    def execute(self, sequence, call):
        """The log has it under that number, and it makes the next revision."""
        told = Result(self.calls.model.revision + 1, ErrorCode.OK, None)
        self.calls.on_executed(7, sequence, call.operation, told)


@pytest.fixture
def clerk():
    """One that has asked for nothing."""
    return OneClerk()


def test_a_failed_write_must_never_be_executed(clerk):
    """C1: not then and not later."""
    call = clerk.send(PUT)
    clerk.calls.settle(call, Failed(ErrorCode.UNAVAILABLE))

    with pytest.raises(AssertionError, match="it failed"):
        clerk.execute(1, call)


def test_a_clerks_writes_are_executed_in_its_order(clerk):
    """Whatever the keys are."""
    first, second = clerk.send(PUT), clerk.send(Append(Key(b"other"), Value(b"2")))
    clerk.execute(2, second)

    with pytest.raises(AssertionError, match="order"):
        clerk.execute(1, first)


def test_a_write_is_executed_once(clerk):
    """C2: however often it is sent."""
    call = clerk.send(PUT)
    clerk.execute(1, call)

    with pytest.raises(AssertionError, match="exactly once"):
        clerk.execute(1, call)


def test_nothing_is_executed_that_nobody_sent(clerk):
    """K3: in the name of another client."""
    call = clerk.send(PUT)

    with pytest.raises(AssertionError, match="nobody sent operation 2 of 7"):
        clerk.execute(2, call)


def test_a_write_that_is_done_was_executed(clerk):
    """Ok means that the log has it."""
    with pytest.raises(AssertionError, match="nobody executed it"):
        clerk.calls.settle(clerk.send(PUT), Ok(1, 1))


def test_a_write_is_told_the_result_of_its_one_execution(clerk):
    """Not that of another write, nor what it would lead to now."""
    first, second = clerk.send(PUT), clerk.send(PUT)
    clerk.execute(1, first)
    clerk.execute(2, second)
    clerk.calls.settle(first, Ok(2, 2))

    with pytest.raises(AssertionError, match="led to 3, not 2"):
        clerk.calls.settle(second, Ok(2, 2))


def test_a_crash_between_flush_and_release_loses_nothing():
    """What was flushed is found by the next life, whether or not this one noticed."""
    disk = StateDisk()
    store = SimulatedStore(disk)
    store.keyspaces[0].put(2, b"key", b"value")
    later = disk.durable.snapshot._replace(last_included_index=7)
    store.freeze(b"meta", later, revision=2, compacted={0: 0})
    store.flush()

    assert store.applied_index == 0
    assert SimulatedStore(disk).keyspaces[0].get(b"key") == b"value"
    assert SimulatedStore(disk).applied_index == 7


def many_repeated_writes(random):
    """Worlds whose network sends many frames twice."""
    drawn, plan = swarm.draw_nodes(random)
    return drawn, plan._replace(clerks=4, reads=0.2, readers=0.0, duplicate=0.3)


def many_lost_disks(random):
    """Worlds in which little else happens."""
    drawn, plan = swarm.draw_nodes(random)
    return drawn._replace(voters=3, faults={"lose_disk": 20, "crash": 20}), plan


def many_readers(random):
    """Worlds with much to read, and what was written before it."""
    drawn, plan = swarm.draw_nodes(random)
    plan = plan._replace(clerks=4, readers=0.5, burst_ticks=1, burst_max=1, deadlines_s=(5.0,))
    plan = plan._replace(calls_max=300, hop_units=1, pending_bytes_max=10**6)
    return drawn._replace(voters=3), plan


def first_failure(law=""):
    """What the first world that fails says, or the first one that breaks this law."""
    for seed in range(SEEDS_MAX):
        outcome = runner.run_seed(seed, Transcript(), NodeSimulation)
        if outcome.failure and law in outcome.failure:
            return outcome.failure
    return ""


def replayed(seed, hash_seed):
    """The digest of one seed's transcript, in a process with this hash seed."""
    command = [sys.executable, "-m", "kvorum.sim", "--nodes", f"--seed={seed}"]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout.split()[-1]
