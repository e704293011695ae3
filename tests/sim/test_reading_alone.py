"""A region's only member serves linearizable reads without Raft (decision 0098)."""

import pytest

from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.members import SetLearner, SetMember
from kvorum.kv.commands.put import Put
from kvorum.sim import runner
from kvorum.sim.nodes.operator import member_fields
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.nodes.swarm import RESIZE_FAULTS, RESIZE_TICKS
from kvorum.sim.regions import simulation as region_simulation
from kvorum.sim.regions.swarm import draw_regions
from kvorum.sim.transcript import TICK, Transcript
from tests.sim.member_changes import Changes, disable_faults
from tests.sim.seeds import override

pytestmark = pytest.mark.exhaustive

LAG_TICKS = 150


def shrink_to_one(monkeypatch, seed: int) -> Changes:
    disable_faults(monkeypatch)
    changes = Changes(seed)
    for node in 1, 2, 3, 4:
        changes.remove(node)
    changes.until(lambda: changes.nodes.servers[5].server.system.replica.is_alone)
    return changes


def events(kind, seeds):
    outcomes = [runner.run_seed(seed, Transcript(), kind) for seed in seeds]
    for outcome in outcomes:
        if outcome.failure:
            pytest.fail(outcome.failure)
    return {name for outcome in outcomes for name, count in outcome.stats.items() if count}


def test_only_member_requests_no_read_index(monkeypatch):
    changes = shrink_to_one(monkeypatch, 1)
    reads = changes.nodes.servers[5].server.system.reads
    changes.simulation.timeline.run(10 * TICK)  # for the requests that were on their way
    served = reads.operations_served
    rounds = changes.nodes.servers[5].server.system._scheduler._context

    changes.submit(*[Get(Key(b"key0"))] * 3)

    assert reads.operations_served > served
    assert changes.nodes.servers[5].server.system._scheduler._context == rounds


@pytest.mark.parametrize("seed", [1, 2])
def test_cluster_grows_while_the_server_lags_behind_raft(monkeypatch, seed):
    changes = shrink_to_one(monkeypatch, seed)
    nodes, first = changes.nodes, changes.nodes.servers[5]
    nodes.keep_down(4)
    nodes.roster.lose_disk(4)
    nodes.upgrade(4)
    changes.until(lambda: 4 not in changes.removed, SetMember(*member_fields(4)))
    changes.simulation.timeline.run(10 * TICK)
    first.delay_raft_output(LAG_TICKS * TICK)
    nodes.keep_down(0)
    changes.until(lambda: len(first.raft().membership.servers()) == 2)
    assert first.server.system.replica.is_alone

    changes.until(lambda: 4 in changes.members)
    changes.lead(4)
    for node in 3, 2, 1:
        changes.add(node)
    changes.end()


def test_learner_gets_ahead_of_the_only_voters_server(monkeypatch):
    changes = shrink_to_one(monkeypatch, 1)
    nodes, first = changes.nodes, changes.nodes.servers[5]
    nodes.keep_down(4)
    nodes.roster.lose_disk(4)
    nodes.upgrade(4)
    nodes.keep_down(0)

    def lead() -> int:
        learner = nodes.servers.get(4)
        return learner.machine().applied_index - first.machine().applied_index if learner else -1

    changes.until(lambda: lead() == 0, SetLearner(*member_fields(4)))
    first.delay_raft_output(LAG_TICKS * TICK)
    changes.until(lambda: lead() > 0, Put(Key(b"key0"), Value(b"new")))

    assert not first.server.system.replica.is_alone


def test_only_member_restarts(monkeypatch):
    swarm = {"voters": 1, "faults": {"crash": 20, "delay_commits": 20}}
    override(monkeypatch, swarm, flush_keys=3, slice_steps=20)

    assert {"crashes", "turns without a read index"} <= events(NodeSimulation, range(4))


def test_cluster_shrinks_and_grows_under_faults(monkeypatch):
    faults = RESIZE_FAULTS | {"crash": 100, "transfer": 20, "partition_link": 100}
    override(monkeypatch, {"voters": 3, "faults": faults, "fault_ticks": RESIZE_TICKS})

    assert "clusters shrunk to one node" in events(NodeSimulation, range(5))


def test_regions_with_one_replica_move_split_and_merge(monkeypatch):
    def draw(random):
        swarm, nodes, plan = draw_regions(random)
        faults = {"delay_commits": 20, "crash": 80, "transfer": 50}
        swarm = swarm._replace(faults=faults, requests={"move": 15, "split": 20, "merge": 15})
        return swarm, nodes, plan._replace(replicas=(1,))

    monkeypatch.setattr(region_simulation, "draw_regions", draw)
    seen = events(region_simulation.RegionSimulation, range(5))

    assert {"turns without a read index", "controller: MovePeer", "controller: StartMerge"} <= seen
