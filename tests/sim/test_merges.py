"""Directed scenarios for merges. The simulation's invariants do most of the checking."""

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.results import Event
from kvorum.kv.clerk.watch import WatchLoop
from kvorum.kv.commands.regions import MergeRegions, MovePeer
from kvorum.kv.state.sharded.region_catalog import DRIFT_MS_MAX, CatalogEditor
from kvorum.messages.regions import RegionState
from kvorum.sim.invariants.keys import ShardCall
from kvorum.sim.nodes.network import RegionFault
from kvorum.sim.nodes.watchers import WatchDriver
from kvorum.sim.transcript import TICK
from kvorum.storage.split import StateCopy
from tests.sim.scenario import Scenario

pytestmark = pytest.mark.exhaustive

LEFT, RIGHT = 2, 3


class Neighbors(Scenario):
    """Two regions that meet at "b/", and a user who has routes to both."""

    def __init__(self, monkeypatch, nodes=3) -> None:
        super().__init__(monkeypatch, nodes)
        self.split(b"b/")
        self.succeed(*(self.user.write(op.put(key, "v", ttl=600)) for key in ("a/log", "c/log")))

    def merge_until(self, state):
        self.other.call(MergeRegions(RIGHT, LEFT))
        self.wait_for(state)

    def wait_for(self, state):
        self.healing.wait(state.name, lambda: self.invariants.records[LEFT].state >= state)

    def merge(self):
        self.merge_until(RegionState.SEALED)
        self.healing.settle()

    def skip_time(self, region, milliseconds):
        self.leader(region).server.regions[region].replica.clock.unlogged_ms += milliseconds


@pytest.mark.slow
def test_regions_on_different_stores_merge_under_load(monkeypatch):
    scenario = Neighbors(monkeypatch, nodes=4)
    (spare,) = {1, 2, 3, 4} - scenario.invariants.catalog.regions.nodes()
    scenario.succeed(scenario.other.call(MovePeer(RIGHT, 0, spare % 4 + 1, spare)))
    scenario.other.call(MergeRegions(LEFT, RIGHT))
    calls: list[ShardCall] = []

    while scenario.invariants.records[LEFT].state is not RegionState.SEALED:
        assert len(calls) < 1_000
        calls += [scenario.user.write(op.increment(key)) for key in ("a/n", "c/n")]
        scenario.timeline.run(TICK)

    scenario.succeed(*calls)
    assert scenario.outcome(scenario.other.get(b"c/n")).value == b"%d" % (len(calls) // 2)


def test_a_child_waits_for_the_second_seal(monkeypatch):
    scenario = Neighbors(monkeypatch)
    scenario.merge_until(RegionState.SEALING)
    scenario.cluster.network.start_region_fault(fault := RegionFault(RIGHT, None))
    scenario.healing.wait("one seal", lambda: scenario.invariants.shards[LEFT].is_sealed)
    write = scenario.user.write(op.increment("a/n"))
    scenario.timeline.run(30 * TICK)
    assert write.outcome is None

    scenario.cluster.network.end_region_fault(fault)

    scenario.succeed(write)


@pytest.mark.parametrize("drift_ms", [DRIFT_MS_MAX // 2, 2 * DRIFT_MS_MAX])
def test_ttls_survive_and_are_copied_again_only_after_much_drift(monkeypatch, drift_ms):
    scenario = Neighbors(monkeypatch)
    scenario.skip_time(RIGHT, 20_000)
    scenario.timeline.run(10 * TICK)
    copies, restart = set(), StateCopy.restart

    def record_copy(copy):
        copies.add(copy.parents)
        restart(copy)

    monkeypatch.setattr(StateCopy, "restart", record_copy)
    scenario.merge_until(RegionState.SPLITTING)
    scenario.skip_time(LEFT, drift_ms)
    scenario.healing.settle()

    assert scenario.timeline.stats["deadlines shifted"] == 1
    assert len(copies) == 1 + (drift_ms > DRIFT_MS_MAX)


def test_one_store_with_both_parents_is_enough_after_the_point_of_no_return(monkeypatch):
    scenario = Neighbors(monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.kv.placement.peers._is_seal_flushed", lambda _: False)
        scenario.merge_until(RegionState.SEALING)
        for number, region in ((1, LEFT), (2, RIGHT)):
            node = scenario.cluster.servers[number]
            peer = node.server.regions[region].replica.server_id
            node.disk.damage(peer)
            node.report_damage(region, peer)
        scenario.wait_for(RegionState.SEALED)

    scenario.healing.settle()

    assert scenario.outcome(scenario.user.get(b"c/log")).value == b"v"


def test_a_deletion_that_was_sent_to_both_parents_runs_once_in_the_child(monkeypatch):
    scenario = Neighbors(monkeypatch)
    scenario.merge()
    requests = op.increment("c/n"), op.delete_range("a/", "d/"), op.increment("a/n")

    scenario.succeed(*(calls := [scenario.user.write(each) for each in requests]))

    assert [each.result.value for each in calls[1].executions] == [3]


def test_watches_cross_a_large_gap_between_the_parents_revisions(monkeypatch):
    add_child = CatalogEditor._add_child

    def add_as_if_recovered(editor, parents, **fields: object):
        gap = {"revision_offset": 10**12} if "start" in fields else {}
        return add_child(editor, parents, **fields | gap)

    def watch(after):
        return WatchDriver(WatchLoop("a/", after=after), scenario.user)

    def next_value(driver):
        events: list[Event] = []

        def poll():
            events.extend(driver.poll())
            assert driver.failure is None
            return events

        scenario.healing.wait("event", poll)
        return events[0].value

    monkeypatch.setattr(CatalogEditor, "_add_child", add_as_if_recovered)
    scenario = Neighbors(monkeypatch)
    last = scenario.outcome(scenario.user.get(b"a/log")).revision
    # The user's node for the left parent misses the seal.
    fault = RegionFault(LEFT, None, scenario.leader(LEFT).number)
    scenario.merge_until(RegionState.SPLITTING)
    scenario.cluster.network.start_region_fault(fault)
    revision = scenario.outcome(scenario.other.get(b"c/log")).revision
    scenario.wait_for(RegionState.SEALED)
    scenario.succeed(scenario.other.write(op.put("a/log", "merged")))
    assert next_value(watch(revision + 1)) == b"merged"
    scenario.cluster.network.end_region_fault(fault)
    # Watches at the same position share a page of events, if the whole region has that history.
    drivers = [watch(last), WatchDriver(WatchLoop(key="a/log", after=last), scenario.user)]
    assert [each.poll() for each in drivers] == [[], []]

    assert list(map(next_value, drivers)) == [b"merged"] * 2
    assert next_value(watch(last - 1)) == b"v"
