"""Hard cases for transactions across regions. The simulation's invariants do most of the checking.

tests/mutants/transactions.py names these tests.
"""

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.outcomes import Failed, Ok
from kvorum.kv.commands import encode
from kvorum.kv.commands.regions import MergeRegions, SetClosed, SetRegionLeader
from kvorum.kv.commands.transaction import BranchResult
from kvorum.kv.commands.two_phase import Decide, Finish, Prepare
from kvorum.kv.state.sharded import two_phase_commit
from kvorum.messages.errors import ErrorCode
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.messages.regions import RegionState
from kvorum.sim.invariants.keys import ShardCall
from kvorum.sim.transcript import TICK
from tests.sim.scenario import DECIDER, PARTICIPANT, TRANSFER, Scenario, TwoRegions

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def scenario(monkeypatch):
    return TwoRegions(monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize(("step", "values"), [(Decide, (None, None)), (Finish, (b"-1", b"1"))])
def test_the_regions_finish_the_transaction_of_a_dead_clerk(scenario, step, values):
    scenario.stop_before(step)
    scenario.user.restart(gracefully=False)

    assert scenario.outcome(scenario.other.get(b"c/n")).value == values[1]
    assert scenario.balances() == values


@pytest.mark.parametrize("aborts_max", [1, 256])
def test_a_slow_clerk_starts_again_after_an_abort(scenario, monkeypatch, aborts_max):
    monkeypatch.setattr(two_phase_commit, "ABORTS_MAX", aborts_max)
    call = scenario.stop_before(Decide)
    scenario.wait_until_unlocked()
    scenario.proceed()

    scenario.succeed(call)
    assert scenario.balances() == (b"-1", b"1")


@pytest.mark.parametrize("step", [Prepare, Decide, Finish])
@pytest.mark.parametrize("key", [b"a0", b"c/"], ids=["decider", "participant"])
def test_a_transaction_gets_its_results_after_a_split(scenario, monkeypatch, step, key):
    monkeypatch.setattr("kvorum.kv.placement.notice_relay.GRACE_REPORTS", 1_000)
    monkeypatch.setattr("kvorum.kv.placement.notice_relay.STUCK_REPORTS", 1_000)
    call = scenario.stop_before(step)
    scenario.split(key)
    scenario.proceed()

    assert scenario.outcome(call).value == BranchResult(True, (-1, 1))


def test_a_decision_is_kept_for_a_participant_that_is_down(scenario):
    def decisions(region):
        replicas = (node.server.regions.get(region) for node in scenario.cluster.servers.values())
        leaders = [each.replica.machine for each in replicas if each and each.replica.is_leader]
        return [
            one.participants for each in leaders for one in each.transactions.decisions.values()
        ]

    scenario.split(b"c/")
    scenario.stop_before(Finish, op.put_many({"a/n": "1", "b/n": "1", "c/n": "1"}))
    scenario.user.restart(gracefully=False)
    (decider,) = [region for region in scenario.invariants.records if decisions(region)]
    heal = scenario.cut_off(max(decisions(decider)[0]))
    scenario.healing.wait("one reply", lambda: sum(map(len, decisions(decider))) < 2)
    assert decisions(decider)
    heal()

    assert scenario.balances() == (b"1", b"1")


def test_writes_and_expiry_wait_for_a_lock_but_other_keys_do_not(scenario):
    scenario.succeed(scenario.other.write(op.put("c/n", "5", ttl=0.4)))
    scenario.stop_before(Decide)
    heal = scenario.cut_off(DECIDER)
    scenario.succeed(scenario.other.write(op.put("c/log", "")))
    write = scenario.other.write(op.put("c/n", "9"))
    scenario.timeline.run(60 * TICK)
    assert write.outcome is None
    heal()

    scenario.succeed(write)
    assert scenario.balances() == (None, b"9")


def test_the_system_region_does_not_wait_for_a_participant(scenario):
    count = op.in_space("", op.increment("count"))
    scenario.stop_before(Finish, op.txn(then=[count, op.increment("c/n")]))
    scenario.cut_off(PARTICIPANT)

    assert scenario.outcome(scenario.other.write(count)).value == 2
    assert not scenario.leader(SYSTEM_REGION).machine().transactions.locks


def test_nothing_is_locked_for_a_decider_that_is_already_down(scenario):
    scenario.cut_off(DECIDER)

    assert scenario.outcome(scenario.user.write(TRANSFER)) == Failed(
        ErrorCode.UNAVAILABLE, 0, DECIDER
    )
    assert not scenario.invariants.transactions.prepared


def test_overlapping_readers_do_not_starve_a_writer(scenario, monkeypatch):
    # The queue alone must suffice.
    monkeypatch.setattr("kvorum.kv.state.sharded.two_phase_locks.OVERDUE_MS", 10**9)
    reads, write = [], None
    while write is None or write.outcome is None:
        reads.append(scenario.other.get_many([b"a/n", b"c/n"]))
        scenario.timeline.run(TICK // 10)
        if write is None and len(scenario.invariants.transactions.prepared) > 3:
            write = scenario.user.write(op.increment("c/n"))
        assert len(reads) < 500

    assert isinstance(write.outcome, Ok)


def test_a_backup_waits_for_a_transaction_that_is_partly_applied(scenario):
    scenario.stop_before(Finish)

    scenario.succeed(scenario.other.cut())


def test_a_backup_delays_only_transactions_across_regions(scenario, monkeypatch):
    monkeypatch.setattr("kvorum.kv.placement.notice_relay.GRACE_REPORTS", 1_000)
    cut = scenario.stop_before(Finish, start=scenario.user.cut)
    scenario.succeed(scenario.other.write(op.put_many({"b/n": "1", "c/n": "1"})))
    transfer = scenario.other.write(TRANSFER)
    scenario.timeline.run(20 * TICK)
    scenario.proceed()

    scenario.succeed(cut, transfer)


def test_a_backup_whose_decider_is_down_stops_delaying_other_regions(scenario):
    scenario.split(b"c/")
    cut = scenario.stop_before(Decide, start=scenario.user.cut)
    heal = scenario.cut_off(DECIDER)

    scenario.succeed(scenario.other.write(op.put_many({"b/n": "1", "c/n": "1"})))
    heal()
    scenario.proceed()
    scenario.succeed(cut)


@pytest.mark.parametrize("is_merge", [True, False], ids=["merge", "split"])
@pytest.mark.parametrize("step", [Decide, Finish])
def test_regions_serve_while_their_change_waits_for_a_third_region(scenario, step, is_merge):
    scenario.split(b"c/")
    middle, right = scenario.invariants.records[PARTICIPANT].children
    scenario.stop_before(step)
    # One of them is left with a lock, or the other with a decision.
    third, waiting, key = (DECIDER, right, "c/log") if step is Decide else (right, DECIDER, "a/log")
    heal = scenario.cut_off(third)
    if is_merge:
        scenario.succeed(scenario.other.call(MergeRegions(middle, waiting)))
    else:
        scenario.start_split(b"d/" if step is Decide else b"a0")
    scenario.healing.wait("closing", lambda: scenario.invariants.records[waiting].is_closing)
    scenario.timeline.run(10 * TICK)

    scenario.succeed(scenario.other.write(op.put("b/log", "")))
    scenario.succeed(scenario.other.write(op.put_many({"b/log": "", key: ""})))
    heal()
    scenario.healing.settle()
    assert scenario.invariants.records[waiting].state is RegionState.SEALED


def test_a_stream_of_transactions_does_not_starve_a_merge(scenario):
    scenario.other.call(MergeRegions(DECIDER, PARTICIPANT))
    calls: list[ShardCall] = []
    while scenario.invariants.records[DECIDER].state is not RegionState.SEALED:
        assert len(calls) < 200
        calls += [clerk.write(TRANSFER) for clerk in (scenario.user, scenario.other)]
        scenario.timeline.run(TICK // 2)

    scenario.succeed(*calls)


def test_a_region_reopens_after_a_deposed_leader_has_closed_it(scenario):
    scenario.succeed(scenario.other.call(SetRegionLeader(PARTICIPANT, 0, 1)))
    scenario.healing.settle()
    region = scenario.leader(PARTICIPANT).server.regions[PARTICIPANT]
    region.propose_internal([encode(SetClosed(1, 1))])
    scenario.healing.wait("closing", lambda: region.machine.transactions.is_closing)

    scenario.succeed(scenario.user.write(TRANSFER))


@pytest.mark.parametrize("step", [Decide, Finish])
def test_a_transaction_ends_although_the_two_leaders_cannot_reach_each_other(scenario, step):
    system = scenario.leader(SYSTEM_REGION).number
    one, other = (number for number in scenario.cluster.disks if number != system)
    for region, node in ((DECIDER, one), (PARTICIPANT, other)):
        scenario.succeed(scenario.other.call(SetRegionLeader(region, 0, node)))
    scenario.healing.rest()
    scenario.stop_before(step)
    scenario.cluster.network.partition([(one, other), (other, one)])

    scenario.healing.wait("the end", scenario.healing._is_drained)


def test_contended_transactions_commit_although_each_phase_outlasts_the_grace_period(monkeypatch):
    scenario = Scenario(monkeypatch, timeouts_s=(60.0,), slice_steps=5_000)
    for key in b"b/", b"c/":
        scenario.split(key)
    for disk in scenario.cluster.disks.values():
        disk.slow_down(10 * TICK)
    request = op.txn(then=[op.increment(key) for key in ("a/n", "b/n", "c/n")])

    scenario.succeed(scenario.user.write(request), scenario.other.write(request))


def test_a_participant_with_a_full_disk_rejects_the_whole_transaction(scenario):
    """The deletions get each part into the log, where its growth is rejected.

    With a leased key in the region, the model needs the vote to know that nothing was allocated.
    """
    scenario.succeed(scenario.other.write(op.grant(600, lease=7)))
    scenario.succeed(scenario.other.write(op.put("c/log", "value", lease=7)))
    increments = [op.increment("a/n", -1), op.increment("c/n")]
    deletions = [op.delete("a/log"), op.delete("b/log")]
    call = scenario.stop_before(Prepare, op.txn(then=increments + deletions))
    for node in scenario.cluster.servers.values():
        node.disk.fill(including_reserve=False)
    scenario.cluster.timeline.run(50 * TICK)
    scenario.proceed()

    outcome = scenario.outcome(call)

    assert isinstance(outcome, Failed) and outcome.code == ErrorCode.DISK_FULL
    assert scenario.balances() == (None, None)
