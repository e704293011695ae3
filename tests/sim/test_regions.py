"""The region simulation survives known hard cases, detects injected bugs, and is reproducible.

The simulation's invariants do most of the checking. tests/mutants/regions.py names these tests.
"""

from functools import partial
from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import Failed, Ok, Unknown
from kvorum.kv.clerk.sharded.routes import Routes
from kvorum.kv.clerk.watch import WatchLoop
from kvorum.kv.commands.members import RemoveMember
from kvorum.kv.commands.regions import AdvanceRegion, MovePeer, SetRegionLeader
from kvorum.kv.server.flush import FlushPolicy
from kvorum.messages import access
from kvorum.messages.client import LoginResponse
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import DesiredPeers, FlushReason
from kvorum.messages.peer import SYSTEM_REGION, AppendEntries
from kvorum.messages.regions import RegionCatalog, RegionState
from kvorum.raftstore import peer as peer_module
from kvorum.raftstore.store import Store
from kvorum.sim.invariants.keys import SPACE, ShardCall
from kvorum.sim.nodes.network import RegionFault
from kvorum.sim.regions.operator import ROLE
from kvorum.sim.regions.simulation import RegionSimulation
from kvorum.sim.transcript import TICK
from kvorum.storage.log_writer import LogWriter
from tests.sim.scenario import CONFIG, FIRST_REGION, TURN_UNITS, Scenario
from tests.sim.seeds import assert_some_seed_detects, transcript_digest

pytestmark = pytest.mark.exhaustive

SEEDS_MAX = 40

assert_detected = partial(assert_some_seed_detects, RegionSimulation, SEEDS_MAX)

# Directed scenarios


@pytest.mark.slow
def test_a_split_under_load_keeps_every_write_until_the_children_have_them(monkeypatch):
    scenario = Scenario(monkeypatch, history_ms=10)
    scenario.timeline.swarm = scenario.timeline.swarm._replace(write_units=1_000, save_units=2_000)
    scenario.start_split(b"b/")
    calls: list[ShardCall] = []

    while FIRST_REGION in scenario.invariants.records:
        assert len(calls) < 1_000
        calls += [scenario.user.write(op.increment(key)) for key in ("a/n", "c/n")]
        scenario.timeline.run(TICK)

    scenario.succeed(*calls)
    assert scenario.outcome(scenario.other.get(b"c/n")).value == b"%d" % (len(calls) // 2)


@pytest.mark.parametrize("nodes", [1, 3])
def test_calls_succeed_in_time_while_the_nodes_respond_in_bursts(monkeypatch, nodes):
    scenario = Scenario(monkeypatch, nodes, timeouts_s=(5.0,))
    for node in scenario.cluster.disks:
        scenario.cluster.client_network.start_bursts(node, 80 * TICK)
    calls = []
    for _ in range(20):
        calls += [scenario.user.get(b"a/log"), scenario.user.write(op.increment("a/n"))]
        scenario.timeline.run(30 * TICK)

    scenario.succeed(*calls)


def test_a_follower_whose_copy_is_slow_limits_the_leaders_writers(monkeypatch):
    scenario = Scenario(monkeypatch)
    leader = scenario.leader(FIRST_REGION).server.regions[FIRST_REGION]
    monkeypatch.setattr(leader.writes, "limit", lambda _: None)
    monkeypatch.setattr("kvorum.storage.split.StateCopy.has_work", False)

    scenario.start_split(b"b/")

    scenario.healing.wait("a follower's limit", lambda: leader.writes._throttle.is_active)
    scenario.succeed(scenario.user.write(op.put("a/log", "new")))


def test_a_split_without_room_copies_nothing_and_is_reported_until_there_is_room(monkeypatch):
    def nodes_without_room():
        problems = scenario.leader(SYSTEM_REGION).server.placement.problems()
        return len(problems.copies_without_room)

    scenario = Scenario(monkeypatch)
    with monkeypatch.context() as patch:
        patch.setattr("kvorum.sim.nodes.node.FREE_BYTES", 1)
        scenario.timeline.run(20 * TICK)
        scenario.start_split(b"b/")
        scenario.healing.wait("the warning", lambda: nodes_without_room() == 3)
        scenario.succeed(scenario.user.write(op.put("a/log", "new")))
        assert not scenario.timeline.stats["reports on copies"]

    scenario.healing.settle()

    assert scenario.invariants.records[FIRST_REGION].state is RegionState.SEALED
    assert not nodes_without_room()


def test_a_clerk_with_outdated_routes_does_not_read_from_the_sealed_parent(monkeypatch):
    scenario = Scenario(monkeypatch)
    scenario.split(b"b/")
    scenario.succeed(scenario.other.write(op.put("a/log", "new")))

    assert scenario.outcome(scenario.user.get(b"a/log")).value == b"new"


def test_a_node_survives_damage_that_it_finds_while_reporting_on_a_split(monkeypatch):
    scenario = Scenario(monkeypatch)
    server = scenario.follower().server
    region = server.regions[FIRST_REGION]
    monkeypatch.setattr("kvorum.storage.split.StateCopy.has_work", False)
    scenario.start_split(b"b/")
    scenario.healing.wait("the split", lambda: len(server.placement.catalog.regions) == 3)

    def report(*_: object):
        monkeypatch.setattr(region, "turn", lambda *_, **__: pytest.fail("a stopped region ran"))
        raise OSError("injected")

    replicas = server.placement.peers
    monkeypatch.setattr(replicas, "_setup", replicas._setup._replace(damage_errors=(OSError,)))
    monkeypatch.setattr(replicas.meters[FIRST_REGION], "report", report)
    server.turn(server.timers.now_ms + 1_000)

    assert FIRST_REGION not in server.regions


@pytest.mark.parametrize(("nodes", "replicas"), [(3, 1), (3, 3), (4, 3)])
def test_history_from_before_a_split_survives_replacing_every_node(monkeypatch, nodes, replicas):
    scenario = Scenario(monkeypatch, nodes, replicas)
    revision = scenario.outcome(scenario.user.get(b"a/log")).revision
    scenario.succeed(scenario.user.write(op.put("a/log", "new")))
    scenario.split(b"b/")

    for node in scenario.cluster.disks:
        scenario.cluster.roster.set_leaving(node, is_leaving=True)
        scenario.healing.settle()

    assert scenario.timeline.stats["nodes removed"] == nodes
    peers = scenario.invariants.records[FIRST_REGION].peers
    machines = [scenario.cluster.servers[peer.node].machine(FIRST_REGION) for peer in peers]
    read: Any = op.in_space(SPACE, op.get("a/log", revision=revision)).command
    assert [read.apply(each.read_view(None)) for each in machines] == [b"old"] * replicas


def lose_parent(scenario):
    """Split a region with one replica, move its children away, and stop its node."""
    (source,) = scenario.invariants.catalog.regions.nodes()
    scenario.split(b"b/")
    for child in scenario.invariants.records[FIRST_REGION].children:
        scenario.succeed(scenario.other.call(MovePeer(child, 0, source, source % 3 + 1)))
    scenario.healing.settle()
    scenario.cluster.keep_down(source)


@pytest.mark.parametrize("is_write", [False, True], ids=["read", "write"])
def test_a_clerk_finds_the_children_if_no_peer_of_the_parent_responds(monkeypatch, is_write):
    scenario = Scenario(monkeypatch, replicas=1)
    lose_parent(scenario)

    if is_write:  # the first write may have reached the parent, so it must not be resubmitted
        monkeypatch.setattr(scenario.user, "_deadline", lambda: scenario.user._now() + 5)
        in_doubt = scenario.user.write(op.increment("a/n"))
        assert isinstance(scenario.outcome(in_doubt), Unknown)
        assert scenario.outcome(scenario.user.write(op.increment("a/n"))).value == 1
    else:
        assert scenario.outcome(scenario.user.get(b"a/log")).value == b"old"


def test_a_clerk_finds_the_children_of_a_silent_parent_without_a_system_quorum(monkeypatch):
    scenario = Scenario(monkeypatch, replicas=1)
    lose_parent(scenario)
    scenario.cluster.network.start_region_fault(RegionFault(SYSTEM_REGION, None))

    assert scenario.outcome(scenario.user.get(b"a/log")).value == b"old"


def test_a_write_in_doubt_is_not_repeated_after_its_region_is_dropped(monkeypatch):
    scenario = Scenario(monkeypatch, history_ms=10)
    call = scenario.user.write(op.increment("a/n"))
    scenario.timeline.run(TURN_UNITS)  # the request is sent, but its response will be lost
    scenario.disconnect(scenario.user)
    scenario.split(b"b/")

    scenario.reconnect()

    assert scenario.outcome(call) == Unknown(ErrorCode.REGION_GONE)
    assert len(call.executions) == 1


def test_a_write_does_not_overtake_one_that_is_still_sent_to_the_parent(monkeypatch):
    scenario = Scenario(monkeypatch)
    scenario.split(b"b/")
    scenario.disconnect(scenario.user)
    first = scenario.user.write(op.append("a/log", " first"))
    scenario.timeline.run(TICK)
    scenario.reconnect()
    read = scenario.user.get(b"a/n")  # tells the clerk that the parent is sealed
    scenario.timeline.run(10 * TICK)

    scenario.succeed(first, read, scenario.user.write(op.append("a/log", " second")))

    assert scenario.outcome(scenario.user.get(b"a/log")).value == b"old first second"


@pytest.mark.parametrize("position", range(3))
def test_a_restart_with_an_older_catalog_does_not_recreate_a_deleted_peer(monkeypatch, position):
    """Each replica is tried, because a node that catches up fast never uses its older catalog."""
    scenario = Scenario(monkeypatch, nodes=4)
    nodes = sorted(peer.node for peer in scenario.invariants.records[FIRST_REGION].peers)
    source = scenario.cluster.servers[nodes[position]]
    (target,) = scenario.cluster.disks.keys() - nodes
    source.server.system.request_flush(FlushReason.AGE)
    scenario.succeed(scenario.other.call(MovePeer(FIRST_REGION, 0, source.number, target)))
    scenario.healing.settle()
    created = scenario.timeline.stats["peers created"]

    source.crash()
    scenario.healing.settle()

    assert scenario.timeline.stats["peers created"] == created


def test_a_node_that_dies_while_a_peer_moves_to_it_can_be_removed(monkeypatch):
    """Regression: no other node was free, so the move and the repair waited for each other."""
    scenario = Scenario(monkeypatch, nodes=4)
    nodes = {peer.node for peer in scenario.invariants.records[FIRST_REGION].peers}
    (target,) = scenario.cluster.disks.keys() - nodes
    scenario.cluster.keep_down(target)
    scenario.succeed(scenario.other.call(MovePeer(FIRST_REGION, 0, min(nodes), target)))

    scenario.simulation.operator.remove(target)

    scenario.healing.wait("removal", lambda: target in scenario.invariants.membership.removed)


def test_a_node_whose_joining_peer_is_damaged_can_be_removed(monkeypatch):
    scenario = Scenario(monkeypatch, nodes=4)
    nodes = {peer.node for peer in scenario.invariants.records[FIRST_REGION].peers}
    (target,) = scenario.cluster.disks.keys() - nodes
    node, network = scenario.cluster.servers[target], scenario.cluster.network
    network.start_region_fault(RegionFault(FIRST_REGION, None, target))
    scenario.succeed(scenario.other.call(MovePeer(FIRST_REGION, 0, min(nodes), target)))
    scenario.simulation.operator.remove(target)
    scenario.healing.wait("draining", lambda: target in scenario.invariants.members)

    node.report_damage(FIRST_REGION, node.server.regions[FIRST_REGION].replica.server_id)

    scenario.healing.wait("removal", lambda: target in scenario.invariants.membership.removed)


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("may_finish", [False, True], ids=["dead", "returns"])
def test_a_cancelled_move_never_shrinks_the_region(monkeypatch, replicas, may_finish):
    """If the move finishes despite its cancellation, the target must keep the region instead."""
    scenario = Scenario(monkeypatch, nodes=replicas + 1, replicas=replicas)
    network, record = scenario.cluster.network, lambda: scenario.invariants.records[FIRST_REGION]
    source, target = scenario.leader(SYSTEM_REGION), scenario.follower()
    for free in scenario.cluster.disks.keys() - {target.number, *(p.node for p in record().peers)}:
        scenario.succeed(scenario.other.call(MovePeer(FIRST_REGION, 0, target.number, free)))
    scenario.healing.settle()
    # The target keeps voting in the system region, which may otherwise have no quorum.
    controller = source.server.placement._controller
    report, silent = controller.on_report, {target.number}
    monkeypatch.setattr(
        controller, "on_report", lambda store, *args: store not in silent and report(store, *args)
    )
    network.start_region_fault(RegionFault(FIRST_REGION, None, target.number))
    scenario.succeed(scenario.other.call(MovePeer(FIRST_REGION, 0, source.number, target.number)))
    scenario.timeline.run(10 * TICK)
    peers = {peer.node: peer.id for peer in record().peers}
    if may_finish:  # the region's leader learns of the cancellation too late
        monkeypatch.setitem(peer_module._HANDLERS, DesiredPeers, lambda *_: None)
    controller.settings = controller.settings._replace(store_timeout_ms=200)

    scenario.healing.wait(
        "cancellation", lambda: all(peer.node != target.number for peer in record().desired_peers)
    )
    if not may_finish:
        scenario.healing.wait("end of the move", lambda: not record().is_changing)
    silent.clear()
    network.heal_all()
    scenario.healing.wait("end of the move", lambda: not record().is_changing)
    scenario.timeline.run(20 * TICK)

    del peers[(source if may_finish else target).number]
    assert {peer.id for peer in record().desired_peers} == set(peers.values())
    assert set(scenario.invariants.shards[FIRST_REGION].membership.voters) == set(peers.values())
    scenario.succeed(scenario.user.write(op.append("a/log", " new")))
    assert scenario.outcome(scenario.user.get(b"a/log")).value == b"old new"


def test_a_node_that_was_removed_while_cut_off_stops_serving_once_it_reconnects(monkeypatch):
    """Regression: nothing told it of the removal, so it accepted writes for a replaced region."""
    scenario = Scenario(monkeypatch, replicas=1)
    cluster, node = scenario.cluster, scenario.follower()
    source = min(scenario.invariants.catalog.regions.nodes() - {node.number}, default=0)
    scenario.propose(MovePeer(FIRST_REGION, 0, source, node.number))
    scenario.healing.settle()
    (peer,) = scenario.invariants.records[FIRST_REGION].peers
    others = cluster.disks.keys() - {node.number}
    cluster.network.partition([(node.number, each) for each in others])
    cluster.network.partition([(each, node.number) for each in others])
    monkeypatch.setattr(scenario.simulation.operator, "_reconcile_node", lambda _: None)  # no wipe
    # The checkers do not model a recovery, so skip the drain that it would complete.
    monkeypatch.setattr(RegionCatalog, "nodes", lambda _: set())
    scenario.propose(RemoveMember(node.number))
    scenario.healing.wait("removal", lambda: node.number in scenario.invariants.membership.removed)
    scenario.succeed(scenario.user.write(op.put("a/log", "while cut off")))

    cluster.network.heal_all()

    scenario.healing.wait("stop", lambda: FIRST_REGION not in node.raft_store.peers)
    call = scenario.user.write(op.put("a/log", "too late"))
    scenario.timeline.run(50 * TICK)
    assert not call.executions
    assert peer.id in node.disk.logs and peer.id in node.disk.states
    assert peer.id not in node.disk.damaged


def test_a_new_space_waits_for_a_majority_of_its_stores(monkeypatch):
    """Regression: it started on the only store that had reported, and was lost with that store."""
    scenario = Scenario(monkeypatch)
    scenario.succeed(scenario.other.call(op.drop_space(SPACE).command))
    scenario.healing.wait("the drop", lambda: FIRST_REGION not in scenario.invariants.records)
    fault = RegionFault(SYSTEM_REGION, None, only_reports=True)
    scenario.cluster.network.start_region_fault(fault)
    scenario.leader(SYSTEM_REGION).crash()

    scenario.healing.wait("a new space", lambda: scenario.invariants.has_space)
    scenario.timeline.run(50 * TICK)

    assert not any(record.peers for record in scenario.invariants.records.values())
    scenario.cluster.network.end_region_fault(fault)
    scenario.healing.settle()


def test_a_decision_based_on_an_outdated_record_has_no_effect(monkeypatch):
    scenario = Scenario(monkeypatch)
    outdated = scenario.invariants.records[FIRST_REGION].generation
    scenario.succeed(scenario.other.call(SetRegionLeader(FIRST_REGION, 0, 2)))

    scenario.propose(SetRegionLeader(FIRST_REGION, outdated, 3))

    assert scenario.invariants.records[FIRST_REGION].preferred_leader == 2


def test_a_wiped_node_that_replays_the_whole_log_gets_the_same_catalog(monkeypatch):
    """Regression: it did not know the initial members, and so rejected the first placement."""
    scenario = Scenario(monkeypatch)
    number = scenario.follower().number

    scenario.simulation.operator.wipe(number)
    scenario.healing.settle()

    node = scenario.cluster.servers[number]
    assert node.raft_id != number and not node.raft().log.truncated_index
    assert node.machine().catalog == scenario.invariants.catalog


def test_a_store_that_missed_the_end_of_one_split_builds_the_children_of_the_next(monkeypatch):
    """Regression: it built the children of the abandoned split, and never any others."""
    scenario = Scenario(monkeypatch)
    lagging, records = scenario.follower(), lambda: scenario.invariants.records
    monkeypatch.setattr("kvorum.storage.split.StateCopy.has_work", False)
    scenario.start_split(b"b/")
    scenario.healing.wait("the split", lambda: len(lagging.server.placement.catalog.regions) == 3)
    fault = RegionFault(SYSTEM_REGION, None, lagging.number)
    scenario.cluster.network.start_region_fault(fault)
    scenario.propose(AdvanceRegion(FIRST_REGION, 0, RegionState.ACTIVE))
    monkeypatch.undo()
    scenario.start_split(b"c/")
    scenario.healing.wait("the seal", lambda: records()[FIRST_REGION].state is RegionState.SEALED)
    scenario.timeline.run(20 * TICK)
    assert lagging.server.regions[FIRST_REGION].machine.is_sealed
    assert lagging.server.regions.keys() == {SYSTEM_REGION, FIRST_REGION}

    scenario.cluster.network.end_region_fault(fault)
    scenario.healing.settle()

    assert lagging.server.regions.keys() == {SYSTEM_REGION, *records()}


def test_a_node_deletes_the_log_of_a_dropped_peer_whose_state_is_missing(monkeypatch):
    """Regression: the replica's region was unknown, so the system region was told to stop."""
    scenario = Scenario(monkeypatch)
    node = scenario.follower()
    (peer,) = node.disk.logs.keys() - {SYSTEM_REGION}
    node.pause()
    scenario.succeed(scenario.other.call(op.drop_space(SPACE).command))
    scenario.healing.wait("the drop", lambda: FIRST_REGION not in scenario.invariants.records)

    node.crash()
    node.disk.delete_state(peer)
    scenario.healing.settle()

    assert peer not in node.disk.logs


def test_a_node_that_was_paused_does_not_honor_a_permission_revoked_meanwhile(monkeypatch):
    scenario = Scenario(monkeypatch, replicas=1, has_auth=True)
    (peer,) = scenario.invariants.records[FIRST_REGION].peers
    node = scenario.cluster.servers[peer.node]
    node.pause()
    scenario.simulation.operator.denies_access = True
    scenario.healing.wait("revocation", lambda: scenario.invariants.denied_since)
    scenario.timeline.run(60 * TICK)
    call = scenario.user.write(op.put("a/log", "new"))
    scenario.timeline.run(TICK)

    node.resume()

    assert scenario.outcome(call) == Failed(ErrorCode.PERMISSION_DENIED)


@pytest.mark.parametrize("knows_regions", [True, False])
def test_a_range_deletion_that_is_partly_denied_deletes_nothing(monkeypatch, knows_regions):
    scenario = Scenario(monkeypatch, has_auth=True)
    scenario.split(b"b/")
    scenario.succeed(scenario.user.write(op.put("c/log", "old")))
    if not knows_regions:
        scenario.split(b"c/")
    role = access.encode_role((access.Permission(access.READ | access.WRITE, SPACE, b"", b"c/"),))
    put = op.in_space(access.USERS, op.put(access.ROLE_PREFIX + ROLE, role))
    scenario.succeed(scenario.other.call(put.command))
    scenario.healing.settle()

    denied = scenario.user.write(op.delete_range("a/", "d/"))

    assert scenario.outcome(denied) == Failed(ErrorCode.PERMISSION_DENIED)
    assert scenario.outcome(scenario.user.write(op.delete_range("a/", "c/"))).value == 1
    assert scenario.outcome(scenario.other.get(b"c/log")).value == b"old"


def test_a_clerk_repeats_a_login_whose_response_was_lost(monkeypatch):
    def lose_first_login(core, endpoint, reply, now):
        if type(reply) is LoginResponse and not lost:
            lost.append(reply)
        else:
            on_reply(core, endpoint, reply, now)

    scenario = Scenario(monkeypatch, has_auth=True)
    lost: list[LoginResponse] = []
    on_reply = ClerkCore.on_reply
    monkeypatch.setattr(ClerkCore, "on_reply", lose_first_login)
    scenario.user.restart(gracefully=True)

    assert isinstance(scenario.outcome(scenario.user.get(b"a/log")), Ok)
    assert lost


def serve_while_stalled(scenario, stalled):
    """Drop the Raft messages of one region, and use the region that holds c/."""
    scenario.split(b"b/")
    scenario.succeed(*(scenario.user.write(op.put(key, "")) for key in ("a/log", "c/log")))
    scenario.cluster.network.start_region_fault(RegionFault(stalled, None))
    scenario.user.write(op.put("a/log", "waiting"))
    scenario.timeline.run(3 * CONFIG.election_ticks_max * TICK)
    scenario.succeed(scenario.user.write(op.increment("c/n")), scenario.user.get(b"c/log"))


@pytest.mark.parametrize("stalled", [SYSTEM_REGION, 2], ids=["system", "sibling"])
def test_a_region_serves_while_another_is_stalled(monkeypatch, stalled):
    serve_while_stalled(Scenario(monkeypatch), stalled)


# Injected bugs


def test_detects_a_stalled_region_that_blocks_the_others(monkeypatch):
    def waits_for_every_leader(policy, _region):
        return not all(region.replica.role.leader_id for region in policy._unflushed.values())

    monkeypatch.setattr(FlushPolicy, "is_behind", waits_for_every_leader)
    scenario = Scenario(monkeypatch)

    with pytest.raises(AssertionError, match="liveness: no response to new calls"):
        serve_while_stalled(scenario, 2)


def test_detects_an_append_delivered_to_the_wrong_region(monkeypatch):
    def misroute(store, messages):
        for message in messages:
            sibling = store.peers.get(message.group + 1)
            if type(message) is AppendEntries and message.group and sibling:
                ids = {"source": sibling.raft.leader_id, "target": sibling.log_id}
                on_remote(store, [message._replace(group=sibling.region, **ids)])
        on_remote(store, messages)

    on_remote = Store.on_remote
    monkeypatch.setattr(Store, "on_remote", misroute)

    assert_detected("state machine safety")


def test_detects_a_call_sent_to_the_wrong_region(monkeypatch):
    monkeypatch.setattr(Routes, "of_key", lambda routes, _: routes.all[0])

    assert_detected("routing:")


def test_detects_a_log_batch_that_loses_one_regions_entries(monkeypatch):
    def drop_entries(writer, writes):
        first, *others = writes
        execute(writer, [first, *(write._replace(entries=()) for write in others)])

    execute = LogWriter._execute
    monkeypatch.setattr(LogWriter, "_execute", drop_entries)

    assert_detected("durability: entries|log: a write would leave a gap")


def test_detects_a_scan_that_stops_at_the_end_of_a_region(monkeypatch):
    monkeypatch.setattr(op.requests, "range_beyond", lambda *_, **__: None)

    assert_detected("stale read")


def test_detects_a_watch_that_skips_a_revision_at_a_split(monkeypatch):
    def skip(loop, call, response):
        call.segment.after += call.stream is not None
        return on_response(loop, call, response)

    on_response = WatchLoop.on_response
    monkeypatch.setattr(WatchLoop, "on_response", skip)

    assert_detected("watch:")


# The simulation itself


def test_transcript_does_not_depend_on_the_hash_seed():
    assert len({transcript_digest(1, hash_seed, "--regions") for hash_seed in "07"}) == 1
