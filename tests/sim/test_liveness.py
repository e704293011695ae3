"""The liveness mode, with the odds raised for one kind of fault at a time.

tests/mutants/liveness.py names these tests. tests/sim/test_seeds.py runs the mode unchanged.
"""

from functools import partial

import pytest

from kvorum.sim import runner
from kvorum.sim.nodes import liveness as nodes
from kvorum.sim.nodes.simulation import NodeSimulation
from kvorum.sim.regions import liveness as regions
from kvorum.sim.regions.simulation import RegionSimulation
from kvorum.sim.regions.swarm import draw_for_liveness
from kvorum.sim.transcript import Transcript

pytestmark = pytest.mark.exhaustive


def assert_progress(simulation, seeds):
    for seed in seeds:
        outcome = runner.run_seed(seed, Transcript(), partial(simulation, liveness=True))
        if outcome.failure:
            pytest.fail(outcome.failure, pytrace=False)


@pytest.mark.parametrize("cause", ["disks", "links"])
def test_a_slow_majority_elects_and_keeps_a_leader(monkeypatch, cause):
    monkeypatch.setattr(nodes, "SLOW_DISK_CHANCE", cause == "disks")
    monkeypatch.setattr(nodes, "SLOW_LINK_CHANCE", cause == "links")

    assert_progress(NodeSimulation, seeds=range(8))


def test_regions_serve_and_merge_beside_one_without_a_quorum(monkeypatch):
    def draw(random):
        swarm, *plans = draw_for_liveness(random)
        return swarm._replace(voters=3, faults={}, requests={}, fault_ticks=0), *plans

    monkeypatch.setattr("kvorum.sim.regions.simulation.draw_for_liveness", draw)
    for name in ("SLOW_DISK_CHANCE", "SLOW_LINK_CHANCE"):
        monkeypatch.setattr(nodes, name, 0)
    for name in ("CALM_CHANCE", "LOSS_CHANCE"):
        monkeypatch.setattr(regions, name, 1)

    # Few seeds reach a merge that must wait, as the last two do.
    assert_progress(RegionSimulation, seeds=[0, 1, 2, 17, 22])


def test_a_delayed_removal_may_take_a_node_out_of_the_core():
    assert_progress(NodeSimulation, seeds=[7_400_090])


def test_the_decider_of_an_interrupted_transaction_may_have_been_dropped():
    assert_progress(RegionSimulation, seeds=[7_400_035])


def test_the_model_of_a_full_store_considers_both_branches_of_a_part():
    assert_progress(RegionSimulation, seeds=[7_600_264])


def test_a_region_serves_while_its_split_waits_for_a_peer_without_data():
    assert_progress(RegionSimulation, seeds=[7_600_314])


def test_a_stall_is_reported_with_the_lasting_faults_and_a_replay_command(monkeypatch, capsys):
    monkeypatch.setattr(nodes, "SLOW_DISK_CHANCE", 1)
    monkeypatch.setattr(nodes, "TIMEOUT_S", 0.0001)

    assert runner.main(["--nodes", "--liveness", "--seed=0"]) == 1

    report = capsys.readouterr().out
    assert "liveness: no steady progress" in report and "with slow disks" in report
    assert "python -m kvorum.sim --nodes --liveness --seed 0" in report
