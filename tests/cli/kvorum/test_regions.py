"""How commands judge the regions, and `kvorum region` against a remote cluster."""

import json
from itertools import count, repeat

import pytest

from kvorum import Cluster
from kvorum.cli.kvorum import region_status
from kvorum.cli.kvorum.main import main
from kvorum.cli.kvorum.region import _fields, _row
from kvorum.client.admin import region_admin
from kvorum.client.admin.monitor import ClusterStatus
from kvorum.client.admin.recovery import pending_successor, surviving_ancestor
from kvorum.client.admin.region_info import PeerInfo, RegionInfo, describe_region
from kvorum.cluster.operations import safety
from kvorum.cluster.recovery.region import describe_fencing, describe_loss
from kvorum.cluster.status.regions import RegionMap, wait_for_regions
from kvorum.messages.client import PlacementProblems
from kvorum.messages.health import health_of
from kvorum.messages.region_waits import ReportedWait, Wait
from kvorum.messages.regions import COPYING, PeerReport, RegionPeer, RegionRecord, RegionState
from tests.cli.kvorum.statuses import SPACE, cluster_with, region, snapshot, with_statuses


@pytest.mark.parametrize(
    ("info", "down", "may_stop", "may_wipe"),
    [
        (region("voter", "voter", "voter"), (), True, True),
        (region("voter"), (), False, False),
        (region("voter", "voter", "down"), (3,), False, False),
        (region("voter", "voter", "down", "joining"), (), False, False),
        (region("voter", "voter", "leaving", "joining"), (), True, True),
        (region("voter", "voter", "voter", "voter", "down"), (5,), True, True),
        (region("voter", "down", "down", leader=0), (2, 3), True, False),
        (region("down", "voter", "down", leader=0), (1, 3), True, False),
        (region("damaged", "voter", "down", leader=0), (3,), True, True),
    ],
    ids=[
        *("healthy", "only replica", "another is down", "being repaired", "being moved", "five"),
        *("last survivor", "needed once it is back", "its data is useless"),
    ],
)
def test_node_that_a_region_needs_is_protected(info, down, may_stop, may_wipe):
    regions = cluster_with(info, down)
    assert (safety.region_stop_risk(regions, 1, "node1") == "") is may_stop
    assert (safety.region_rebuild_risk(regions, 1, "node1") == "") is may_wipe
    assert safety.region_rebuild_risk(regions, 7, "node7") == ""


@pytest.mark.parametrize("risk", [safety.region_stop_risk, safety.region_rebuild_risk])
@pytest.mark.parametrize(
    "states", [("voter",), ("voter", "voter"), ("voter", "voter", "down")], ids=len
)
def test_starting_other_nodes_is_advised_only_if_that_would_help(risk, states):
    message = risk(cluster_with(region(*states), down=(3,)), 1, "node1")

    assert ("other replicas" in message) is ("down" in states)
    assert "--force" in message


def test_partitioned_peer_does_not_count():
    regions = cluster_with(region("voter", "voter", "voter"))
    statuses = dict(regions.members.statuses)
    statuses |= {2: statuses[2]._replace(role="leader"), 3: statuses[3]._replace(leader=0)}
    regions = regions._replace(members=with_statuses(regions.members, statuses))

    assert "region 7" in safety.region_stop_risk(regions, 1, "node1")


def test_unknown_regions_are_never_taken_for_healthy_ones():
    unknown = RegionMap(snapshot(3, 1, 2, 3), error="no response")
    assert "no response" in safety.region_stop_risk(unknown, 1, "node1")
    assert "no response" in safety.region_rebuild_risk(unknown, 1, "node1")
    busy = cluster_with(region("down", leader=0))._replace(reporting=frozenset())
    assert "did not list its replicas" in safety.region_stop_risk(busy, 1, "node1")
    maps = iter([unknown, unknown._replace(error="")])
    assert wait_for_regions(maps, "node1", lambda _: [], lambda *_: None) == ""
    assert list(maps) == []


@pytest.mark.parametrize("state", RegionState)
@pytest.mark.parametrize("parents", [(), (6,)])
def test_the_client_and_the_status_list_the_same_regions(monkeypatch, state, parents):
    record = RegionRecord(7, b"orders", b"", b"", state, parents=parents)

    def returning(result):
        yield from ()
        return result

    catalog = {SPACE.name: SPACE}, [record]
    monkeypatch.setattr(region_admin, "read_catalog", lambda *_: returning(catalog))
    monkeypatch.setattr(region_admin, "peer_reports", lambda _: returning({}))
    with pytest.raises(StopIteration) as listed:
        next(region_admin.list_all(include_sealed=False))

    assert listed.value.value == cluster_with(describe_region(record, SPACE, {})).serving
    assert state is not RegionState.SEALED or listed.value.value == []


def test_waiting_ends_once_no_region_makes_progress(monkeypatch):
    monkeypatch.setattr("kvorum.client.admin.progress.monotonic", count().__next__)
    maps = repeat(cluster_with(region("leaving", "voter", "voter")))
    seen = set()

    obstacle = wait_for_regions(
        maps, "node1", lambda each: each.held_by(1), lambda *update: seen.add(update)
    )

    assert obstacle.startswith("region 7 made no progress")
    assert seen == {("node1: 0 of 1 regions", 0, 1)}


LAST = region("voter", "down", "down", leader=0)
NONE = region("damaged", "down", "down", leader=0)


@pytest.mark.parametrize(
    ("regions", "node", "is_empty", "obstacle"),
    [
        (cluster_with(region("voter", "voter", "down", leader=0)), 1, False, "does not need"),
        (cluster_with(LAST, down=(2, 3), draining=(2,)), 1, False, "node3 may still have"),
        (cluster_with(LAST, down=(2, 3), draining=(2, 3)), 1, False, ""),
        (cluster_with(LAST), 1, False, ""),  # the others were wiped
        (cluster_with(LAST), 2, False, "survive on node1"),
        (cluster_with(LAST), 1, True, "survive on node1"),
        (cluster_with(region("joining", "down", "down", leader=0)), 1, False, "add --empty"),
        (cluster_with(NONE, down=(4,)), 4, True, "node4 is not responding"),
        (cluster_with(NONE), 4, True, ""),
    ],
)
def test_recovery_is_the_last_resort(regions, node, is_empty, obstacle):
    found = regions.recovery_obstacle(regions.regions[0], node, is_empty=is_empty)
    assert obstacle in found and bool(found) is bool(obstacle)


def after_split(parent: RegionInfo, child_nodes, down=(), draining=()) -> RegionMap:
    """Build a cluster in which region 7 is sealed, and no replica of its two children runs."""
    peers = tuple(PeerInfo(node, "down") for node in child_nodes)
    children = (parent._replace(id=child, parents=(7,), leader=0, peers=peers) for child in (8, 9))
    sealed = parent._replace(state="sealed", children=(8, 9))
    return cluster_with(sealed, down, draining)._replace(regions=(sealed, *children))


@pytest.mark.parametrize(
    ("regions", "obstacle"),
    [
        (after_split(region("voter", leader=0), (1, 2, 3)), ""),
        (after_split(region("voter", "voter", leader=0), (1, 2, 3)), "does not need"),
        (after_split(region("voter", "voter", "voter"), (4, 5, 6)), ""),
        (after_split(LAST, (1, 4, 5), down=(4, 5), draining=(5,)), "node4 may still have"),
    ],
    ids=["lost peers dropped", "will build children", "children moved", "a child may return"],
)
def test_a_split_region_is_recovered_only_if_its_children_cannot_return(regions, obstacle):
    message = regions.recovery_obstacle(regions.regions[0], 1, is_empty=False)
    assert obstacle in message and bool(message) is bool(obstacle)


def test_a_child_is_not_emptied_while_its_parent_may_return():
    regions = after_split(region("down", leader=0), (2,), down=(1,))

    assert "node1 may still" in regions.recovery_obstacle(regions.regions[1], 3, is_empty=True)


def test_recovering_a_parent_warns_of_the_writes_to_its_children():
    regions = after_split(LAST, (1, 2, 3))

    assert "write to regions 8, 9" in describe_loss(regions, regions.regions[0], 1, {1: (3, 90)})


def test_a_recovery_that_is_still_copying_is_not_repeated():
    regions = after_split(region("voter", leader=0), (1,))
    parent = regions.regions[0]._replace(children=(8,))
    regions = regions._replace(regions=(parent, regions.regions[1]))

    assert "does not need" in regions.recovery_obstacle(parent, 1, is_empty=False)
    assert [pending_successor(regions.regions, 7, node) for node in (1, 2)] == [8, 0]


def test_a_child_that_was_recreated_empty_is_not_discarded_to_recover_its_sibling():
    regions = after_split(LAST, (1, 2, 3))
    parent, first, second = regions.regions
    assert surviving_ancestor(regions.regions, second) == parent

    first = first._replace(state="sealed", peers=(), children=(10,))
    recreated = region("voter")._replace(id=10)  # it has no parent, because it copies no keys
    regions = regions._replace(regions=(parent, first, second, recreated))

    assert surviving_ancestor(regions.regions, second) is None


def test_recovery_names_the_nodes_that_may_still_be_running():
    removed = cluster_with(LAST, down=(2, 3), draining=(2, 3))

    assert "node2 and node3 are stopped" in describe_fencing(removed, LAST)
    assert describe_fencing(cluster_with(LAST), LAST) == ""  # the others were wiped


def test_survivor_with_a_more_recent_log_is_pointed_out():
    info = region("voter", "voter", "down", "down", "down", leader=0)
    regions, ends = cluster_with(info), {1: (3, 90), 2: (4, 80)}

    behind = describe_loss(regions, info, 1, ends)

    assert "later writes to the keys of space orders from 'a/' up to 'm/' are lost" in behind
    assert "node2 is further ahead, at index 80 in term 4" in behind
    assert "further ahead" not in describe_loss(regions, info, 2, ends)


@pytest.mark.parametrize(
    ("info", "warnings"),
    [
        (region("voter", "voter", "leaving", "joining"), []),
        (region("voter", "voter", "damaged"), ["region 7: too few replicas"]),
        (region("voter", "voter", "voter", leader=0), ["region 7: no leader"]),
        (LAST, ["region 7: no quorum"]),
        (region("voter", "voter", "voter")._replace(is_indivisible=True), ["region 7: too large"]),
        (LAST._replace(state="sealed"), []),
    ],
)
def test_status_names_each_problem(info, warnings):
    lines = region_status.warnings(cluster_with(info))
    assert [line.plain.partition(";")[0] for line in lines] == warnings


def test_the_list_shows_the_progress_of_the_slowest_copy():
    reports = {
        1: PeerReport(7, 1, COPYING, progress=100),
        2: PeerReport(7, 2, COPYING, progress=40),
        3: PeerReport(7, 3, 0),
    }
    peers = tuple(RegionPeer(peer, peer) for peer in reports)
    record = RegionRecord(7, b"orders", b"", b"", RegionState.SPLITTING, peers=peers)

    info = describe_region(record, SPACE, reports)

    assert _row(cluster_with(info), info)[-1] == "40% copied"
    assert _fields(cluster_with(info), info)["progress"] == 40


def test_the_list_shows_why_a_change_waits_even_for_a_reason_of_a_later_version(monkeypatch):
    waits = (
        ReportedWait(7, "split", "node_down"),
        ReportedWait(70, "merge", "node_down"),
        ReportedWait(7, "repair", "later_reason"),
    )
    monkeypatch.setattr(ClusterStatus, "health", lambda *_: health_of({}, PlacementProblems(waits)))
    regions = cluster_with(LAST)

    notes = f"split waits: {Wait.NODE_DOWN.value}; repair waits: later reason"
    assert _row(regions, LAST)[-1] == notes
    assert '"change": "split", "reason": "node_down"' in json.dumps(_fields(regions, LAST))


@pytest.mark.slow
def test_regions_appear_with_the_first_sharded_space_and_only_to_users_with_access(
    tmp_path, monkeypatch, capsys
):
    def run(*words: str, code: int = 0):
        assert main([*words, "--json"]) == code
        return json.loads(capsys.readouterr().out)

    monkeypatch.chdir(tmp_path)
    with Cluster(1) as cluster, cluster.clerk(timeout=30) as clerk:
        monkeypatch.setenv("KVORUM_ENDPOINTS", cluster.endpoints[0])
        assert "region" not in json.dumps(run("status"))
        clerk.create_space("plain")
        clerk.put("a", "1")
        clerk.space("plain").put("b", "234")
        assert "is not sharded" in run("region", "split", "plain", "m", code=2)["message"]
        assert "no region 1" in run("region", "merge", "1", "2", code=2)["message"]

        clerk.create_space("orders", sharded=True, shard_separator="/")
        first, again = (run("region", "split", "orders", "m/7") for _ in range(2))
        assert first["region"] == again["region"] and "already" in again["message"]
        listed = run("region", "list")["regions"]
        assert [(each["space"], each["start"], each["end"]) for each in listed] == [
            (None, "", ""),
            ("orders", "", "m/"),
            ("orders", "m/", ""),
        ]
        assert (listed[0]["keys"], listed[0]["bytes"]) == (2, 6)
        assert listed[2]["peers"] == [listed[2]["leader"]] == ["node1"]
        assert run("region", "list", "--all")["regions"][1]["state"] == "sealed"
        assert run("status")["nodes"][0]["regions"] == 2
        assert "not neighbors" in run("region", "merge", "2", "2", code=2)["message"]
        assert [run("region", "merge", "3", "2")["region"] for _ in range(2)] == [4, 4]
        assert run("region", "split", "orders", "m/")["region"] == 6

        clerk.admin.grant_permission("reader", "read")
        clerk.admin.add_user("ann", "secret", roles=["reader"])
        clerk.admin.enable_auth()
        assert run("status")["regions"] is None
        assert "--user" in run("region", "list", code=1)["message"]
        refusal = run("region", "list", "--user", "ann:wrong", code=1)["message"]
        assert "invalid user name or password" in refusal and "--user" not in refusal
        assert run("status", "--user", "ann:secret")["regions"]["count"] == 2


def test_a_child_whose_replicas_are_still_being_created_has_not_lost_its_quorum():
    parent = region("voter", "voter", "voter")._replace(id=6, state="sealed", children=(7,))
    child = region("voter", "down", "down", leader=0)._replace(parents=(6,))
    regions = cluster_with(child)

    assert regions.has_lost_quorum(child)
    assert not regions._replace(regions=(parent, child)).has_lost_quorum(child)
