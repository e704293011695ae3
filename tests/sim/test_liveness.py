"""The liveness mode, with the odds raised for one kind of fault at a time.

tests/mutants/liveness.py names these tests. tests/sim/test_seeds.py runs the mode unchanged.
"""

from functools import partial

import pytest

from kvorum.kv.commands.members import RemoveMember
from kvorum.sim import runner
from kvorum.sim.nodes import liveness as nodes
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.regions import liveness as regions
from kvorum.sim.regions.simulation import RegionSimulation
from kvorum.sim.regions.swarm import draw_for_liveness
from kvorum.sim.transcript import Transcript
from tests.sim.member_changes import Changes, disable_faults

pytestmark = pytest.mark.exhaustive


def assert_progress(simulation, seeds):
    for seed in seeds:
        outcome = runner.run_seed(seed, Transcript(), partial(simulation, liveness=True))
        if outcome.failure:
            pytest.fail(outcome.failure, pytrace=False)


def allow_only(monkeypatch, problem):
    monkeypatch.setattr(nodes, "ONE_PROBLEM_CHANCE", 1)
    monkeypatch.setattr(nodes, "SINGLE_PROBLEMS", (problem,))


@pytest.mark.parametrize("cause", ["disks", "links"])
def test_a_slow_majority_elects_and_keeps_a_leader(monkeypatch, cause):
    allow_only(monkeypatch, f"slow {cause}")

    assert_progress(NodeSimulation, seeds=range(12))


@pytest.mark.parametrize("direction", nodes.DIRECTIONS)
def test_a_majority_makes_progress_beside_an_isolated_minority(monkeypatch, direction):
    allow_only(monkeypatch, "isolated minority")
    monkeypatch.setattr(nodes, "DIRECTIONS", (direction,))

    assert_progress(NodeSimulation, seeds=range(8))


FIVE = {1, 2, 3, 4, 5}


@pytest.mark.parametrize(
    ("down", "broken", "problems"),
    [
        ([], [], 0),
        ([4, 5], [], 1),
        ([], [(1, 5), (5, 1)], 1),
        *(([], nodes.isolating_links([5], FIVE, each), 1) for each in nodes.DIRECTIONS),
        *(([], nodes.isolating_links([4, 5], FIVE, each), 1) for each in nodes.DIRECTIONS),
        ([4], nodes.isolating_links([5], FIVE, "inbound"), 1),
        ([4], [(1, 5)], 2),
        ([], [(1, 5), (2, 5), (3, 5)], 3),
    ],
)
def test_a_minority_that_is_down_or_cut_off_is_one_problem(down, broken, problems):
    assert nodes.count_connection_problems(FIVE, {1, 2, 3}, set(down), set(broken)) == problems


def test_regions_serve_and_merge_beside_one_without_a_quorum(monkeypatch):
    def draw(random):
        swarm, *plans = draw_for_liveness(random)
        return swarm._replace(voters=3, faults={}, requests={}, fault_ticks=0), *plans

    monkeypatch.setattr("kvorum.sim.regions.simulation.draw_for_liveness", draw)
    allow_only(monkeypatch, "crash")  # which a calm run leaves out
    for name in ("CALM_CHANCE", "LOSS_CHANCE"):
        monkeypatch.setattr(regions, name, 1)

    # Few seeds reach a merge that must wait, as the last two do.
    assert_progress(RegionSimulation, seeds=[0, 1, 2, 17, 22])


def test_the_core_excludes_a_node_whose_removal_outlives_its_call(monkeypatch):
    disable_faults(monkeypatch)
    allow_only(monkeypatch, "crash")  # which a calm run leaves out
    changes = Changes(seed=0)
    cluster = changes.nodes
    changes.lead(5)
    changes.workload.stop()
    cluster.roster.set_leaving(1, is_leaving=True)
    removal = changes.workload.pick().call(RemoveMember(1, force=1))
    changes.workload.calls.abandon(removal.clerk)
    changes.simulation.operator.stop()
    assert 1 in cluster.roster.intact()
    monkeypatch.setattr(cluster.timeline.random, "shuffle", lambda _: None)  # prefers node 1

    faults = nodes.LastingFaults(cluster)
    faults.start(calm_chance=1)

    changes.until(lambda: 1 in changes.removed)
    assert 1 not in faults.core


def test_a_stall_is_reported_with_the_lasting_faults_and_a_replay_command(monkeypatch, capsys):
    allow_only(monkeypatch, "slow disks")
    monkeypatch.setattr(nodes, "TIMEOUT_S", 0.0001)

    assert runner.main(["--nodes", "--liveness", "--seed=0"]) == 1

    report = capsys.readouterr().out
    assert "liveness: no steady progress" in report and "with slow disks" in report
    assert "python -m kvorum.sim --nodes --liveness --seed 0" in report


def test_a_stall_under_several_faults_is_reported_but_does_not_fail(monkeypatch, capsys):
    monkeypatch.setattr(nodes, "ONE_PROBLEM_CHANCE", 0)
    for name in ("SLOW_DISK_CHANCE", "SLOW_LINK_CHANCE"):
        monkeypatch.setattr(nodes, name, 1)
    monkeypatch.setattr(nodes, "TIMEOUT_S", 0.0001)

    assert runner.main(["--nodes", "--liveness", "--seed=0"]) == 0

    assert f"{nodes.STALLS}, which no guarantee covers: seed 0" in capsys.readouterr().out


def test_a_long_run_can_go_on_after_failures_and_lists_their_replays(monkeypatch, capsys):
    allow_only(monkeypatch, "slow links")
    monkeypatch.setattr(nodes, "TIMEOUT_S", 0.0001)

    assert runner.main(["--nodes", "--liveness", "--seeds=2", "--jobs=1", "--keep-going"]) == 1

    summary = capsys.readouterr().out.partition("2 of 2 seeds failed")[2]
    assert summary.count("replay: python -m kvorum.sim --nodes --liveness --seed") == 2
