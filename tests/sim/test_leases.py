"""Hard cases for leases in a sharded space. tests/mutants/leases.py names these tests."""

from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.commands.regions import SetRegionLeader
from kvorum.kv.commands.two_phase import Decide
from kvorum.messages.errors import ErrorCode
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.sim.nodes.network import RegionFault
from kvorum.sim.transcript import TICK
from tests.sim.scenario import DECIDER, PARTICIPANT, TwoRegions

LEASE = 7
GRANT, REVOKE = op.grant(600, lease=LEASE), op.revoke(LEASE)


class Leased(TwoRegions):
    def write(self, *requests: op.Request[Any]):
        self.succeed(*map(self.other.write, requests))

    def swept_values(self, *keys: bytes):
        self.healing.wait("deletion", self.invariants.leases.is_swept)
        return [self.outcome(self.other.get(key)).value for key in keys]

    def freeze_leader(self):
        """Cut the participant's leader off from the system region."""
        node = self.follower()
        self.succeed(self.other.call(SetRegionLeader(PARTICIPANT, 0, node.number)))
        self.healing.wait("transfer", lambda: node.server.regions[PARTICIPANT].replica.is_leader)
        fault = RegionFault(SYSTEM_REGION, None, node.number)
        self.cluster.network.start_region_fault(fault)
        return lambda: self.cluster.network.end_region_fault(fault)


@pytest.fixture
def scenario(monkeypatch):
    scenario = Leased(monkeypatch)
    scenario.write(GRANT, op.put("c/log", "v", lease=LEASE))
    return scenario


def test_a_lagging_leader_deletes_only_the_keys_of_the_earlier_grant(scenario):
    scenario.write(op.put("c/n", "1", lease=LEASE))
    thaw = scenario.freeze_leader()
    scenario.write(REVOKE, GRANT, op.attach("c/n", LEASE))
    scenario.timeline.run(20 * TICK)
    thaw()

    assert scenario.swept_values(b"c/log", b"c/n") == [None, b"1"]


def test_a_transaction_commits_although_its_lease_has_ended(scenario):
    puts = [op.put("a/n", "1"), op.put("c/n", "1", lease=LEASE), op.append("c/log", "w")]
    call = scenario.stop_before(Decide, op.txn(then=puts))
    heal = scenario.cut_off(DECIDER)
    scenario.write(REVOKE)
    waiting = scenario.leader(PARTICIPANT).machine(PARTICIPANT).transactions
    scenario.healing.wait("a postponed deletion", lambda: waiting.waiters)
    heal()
    scenario.proceed()
    scenario.succeed(call)

    assert scenario.swept_values(b"a/n", b"c/n", b"c/log") == [b"1", None, None]


def test_a_locked_key_is_deleted_once_it_is_unlocked(scenario):
    scenario.stop_before(Decide, op.txn([op.exists("c/log")], [op.put("a/n", "1")]))
    scenario.write(REVOKE)

    assert scenario.swept_values(b"c/log") == [None]


def test_keys_keep_their_lease_across_a_split_and_a_restart(scenario):
    scenario.split(b"c/")
    for node in list(scenario.cluster.servers.values()):
        node.crash()
    scenario.healing.settle()
    assert scenario.swept_values(b"c/log") == [b"v"]

    scenario.write(REVOKE)
    assert scenario.swept_values(b"c/log") == [None]


def test_a_write_does_not_overtake_one_that_waits_for_its_pin(scenario):
    scenario.write(op.put("c/log", "first", lease=LEASE), op.put("c/log", "second"), REVOKE)

    assert scenario.swept_values(b"c/log") == [b"second"]


@pytest.mark.slow
def test_without_a_system_quorum_keys_stay_but_none_is_attached(scenario):
    scenario.cut_off(SYSTEM_REGION)
    call = scenario.other.write(op.put("c/n", "1", lease=LEASE))

    assert scenario.outcome(call).code is ErrorCode.UNAVAILABLE
    scenario.write(op.put("c/log", "w", keep_lease=True))
    assert scenario.swept_values(b"c/log", b"c/n") == [b"w", None]
