"""What `kvorum status` and `kvorum doctor` say about the loss of a zone or host."""

import json

import pytest

from kvorum.actors.clerk.poller import NodeReport
from kvorum.cli.kvorum.screen import console, overview, status_object
from kvorum.client.admin.monitor import ClusterStatus, NodeStatus
from kvorum.cluster.doctor.checks import diagnose
from kvorum.cluster.doctor.survey import Survey
from kvorum.cluster.status.regions import RegionMap
from kvorum.config import NodeAddress
from kvorum.messages.client import ListedMember, PlacementProblems, Status
from kvorum.messages.domains import Domain
from kvorum.messages.health import health_of

SPREAD = {"regions": 4, "stores_reporting": 5, "regions_exposed": 0, "region_balance": 1}
EXPOSED = SPREAD | {"regions_exposed": 2}


def cluster(hosts, zones="", *, down=(), learners=(), counters=None):
    """Return a cluster that node1 leads. Each letter is the host or the zone of one node."""
    counters = counters or {}
    fatal = (Domain("host", "q"),) if counters.get("regions_exposed") else ()
    health = health_of(counters, PlacementProblems(fatal_domains=fatal))
    nodes = []
    listed = {}
    for node, host in enumerate(hosts, 1):
        name = f"node{node}"
        role = "leader" if node == 1 else "follower"
        status = Status(0, "kvorum", node, name, role, 1, 1, 9, 9, 9, 0, 0, 1)
        report = NodeReport(status._replace(regions=4 if counters else 0), 0.0, health=health)
        address = NodeAddress(name, node, f"alias{node}", 7100 + node, 0)
        nodes.append(NodeStatus(address, None if node in down else report))
        kind = "learner" if node in learners else "voter"
        zone = zones[node - 1 : node]
        listed[node] = ListedMember(node, kind, name, f"{host}:{address.client_port}", "", zone)
    return ClusterStatus("kvorum", tuple(nodes), listed, {})


def with_counters(view, **counters: dict[str, int]):
    """Give the nodes that are named these counters."""
    for node in view.nodes:
        if node.report and node.name in counters:
            node.report = node.report._replace(health=health_of(counters[node.name]))
    return view


def findings(view):
    return [each for each in diagnose(Survey([], status=view), 60) if each.check == "survival"]


@pytest.mark.parametrize(
    ("view", "survives", "text"),
    [
        (cluster("pqr"), True, "survives the loss of any one host"),
        (cluster("pqrst", "aabbc", counters=SPREAD), True, "any one zone or host"),
        (cluster("pqr", "ab"), True, "no zone is set for node3"),
        (cluster("ppppqqrr"), False, "does not survive the loss of host p:"),
        (cluster("pqr", "abc", down=[3]), False, "zone a or zone b with node3 down"),
        (cluster("pqrst", counters=EXPOSED), False, "host q: 2 of 4 regions"),
        (cluster("pqrst", counters=SPREAD, down=[5]), None, "no current report"),
        (cluster("pqr", counters={"regions": 4}), None, "no current report"),
        (cluster("pqr", down=[1, 2]), None, "may not survive"),
    ],
)
def test_status_and_doctor_say_what_the_cluster_survives(view, survives, text, capsys):
    console().print(overview(view))
    fields = json.loads(json.dumps(status_object(view, RegionMap(view))))["survival"]
    (finding,) = findings(view)

    assert text in capsys.readouterr().out
    assert fields["survives"] is survives
    assert bool(fields["fatal"]) == (survives is False)
    assert finding.result == {True: "ok", False: "warning", None: "skipped"}[survives]


@pytest.mark.parametrize(("down", "zones"), [([4], []), ([3, 4], ["b"]), ([1, 2, 5], ["a"])])
def test_status_shows_each_zone_and_those_that_are_down(down, zones, capsys):
    view = cluster("ppppp", "aabb", down=down)

    console().print(overview(view))

    lines = [line.split() for line in capsys.readouterr().out.splitlines() if line.strip()]
    assert [words[2] for words in lines if words[0].startswith("node")] == ["zone", *"aabb-"]
    assert [words[1] for words in lines if words[2:4] == ["is", "down:"]] == zones
    assert status_object(view, RegionMap(view))["zones_down"] == zones


@pytest.mark.parametrize(
    ("counters", "is_named"),
    [
        ({"peer_silence_s_2": 30}, True),
        ({"peer_silence_s_2": 29}, False),
        ({"peer_silence_s_1": 30}, False),
        ({}, False),  # an earlier version
        ({"peer_silence_s_2": 30, "superseded": 1}, False),
    ],
)
def test_two_voters_are_named_only_if_both_report_a_long_silence(counters, is_named, capsys):
    view = with_counters(cluster("pqr"), node2={"peer_silence_s_3": 600}, node3=counters)

    console().print(overview(view))
    fields = json.loads(json.dumps(status_object(view, RegionMap(view))))
    named = [each for each in diagnose(Survey([], status=view), 60) if "node2 and" in each.detail]

    assert ("reach each other: node2 and node3" in capsys.readouterr().out) == is_named
    assert fields.get("disconnected_voters") == ([["node2", "node3"]] if is_named else None)
    assert fields["survival"]["survives"] is (None if is_named else True)
    assert [(each.check, each.result) for each in named] == [("peer", "warning")] * is_named


def test_a_cluster_on_one_machine_gets_no_warning():
    view = cluster("ppp", "aab")

    assert "survival" not in status_object(view, RegionMap(view))
    assert findings(view) == []


@pytest.mark.parametrize(
    ("view", "fix"),
    [
        (cluster("ppppqqrr"), "Run `kvorum member remove node4`."),
        (cluster("ppqrr", learners=[5]), "Run `kvorum member promote node5`."),
        (cluster("ppqr", learners=[4]), "promote node4`, then `kvorum member remove node2`."),
        (cluster("pq"), "Add 1 node on a new host to"),
        (cluster("pqr", "aab"), "Add 2 nodes on new hosts in a new zone"),
        (cluster("pqr", "aaa"), "Add 4 nodes on new hosts, divided between two new zones"),
        (cluster("pqr", down=[3]), "Start node3."),
        (cluster("pqrst", counters=EXPOSED), "spread by themselves"),
        (cluster("pqrst", counters=EXPOSED | {"region_balance": 0}), "Set regions.balance"),
        (cluster("pqrst", counters=EXPOSED | {"regions_always_exposed": 2}), "with 3 replicas"),
    ],
)
def test_doctor_gives_the_fix_for_the_cause(view, fix):
    (finding,) = findings(view)

    assert fix in finding.fix


def test_a_node_with_an_exhausted_disk_does_not_count_and_needs_space(capsys):
    view = with_counters(cluster("pqr"), node3={"disk_full": 1, "disk_exhausted": 1})

    console().print(overview(view))
    output = " ".join(capsys.readouterr().out.split())
    (finding,) = findings(view)

    assert "does not survive the loss of host p or host q with node3 out of disk space" in output
    assert "Do not stop another node" in output and "delete keys" not in output
    assert finding.fix == "node3 cannot store writes, so make space on its disk first."


def test_nodes_that_only_refuse_new_data_count():
    full = {"disk_full": 1, "disk_exhausted": 0}
    (finding,) = findings(with_counters(cluster("pqr"), node1=full, node2=full, node3=full))
    assert finding.result == "ok"


def test_regions_are_not_promised_to_survive_beside_an_exhausted_disk():
    view = with_counters(cluster("pqrst", counters=SPREAD), node5={"disk_exhausted": 1})
    fields = json.loads(json.dumps(status_object(view, RegionMap(view))))["survival"]
    assert fields["message"].endswith("the replicas on node5 are out of disk space")


STALLED = {"stalled_regions": 1, "stalled_by_2": 1, "stalled_by_3": 1}
REFUSING = {"stalled_regions": 1}
HUNG = {"disk_hung": 1}


def report_on(view, capsys):
    """Return the text and the JSON of `status`, and the findings of `doctor` about replication."""
    console().print(overview(view))
    text = " ".join(capsys.readouterr().out.split())
    checks = diagnose(Survey([], status=view), 60)
    results = [(each.check, each.result) for each in checks]
    relevant = [each for each in results if each[0] in {"writes", "replication"}]
    return text, status_object(view, RegionMap(view)), relevant


@pytest.mark.parametrize(
    "view",
    [
        pytest.param(with_counters(cluster("pqr"), node1=STALLED), id="no known cause"),
        pytest.param(with_counters(cluster("pqr"), node1=STALLED, node2=HUNG), id="one hung disk"),
        pytest.param(
            with_counters(cluster("pqrs", learners=[4]), node1=STALLED, node4=HUNG),
            id="an unrelated hung disk",
        ),
        pytest.param(
            with_counters(cluster("pqr", down=[2, 3]), node1=STALLED), id="only the leader answers"
        ),
    ],
)
def test_a_stall_is_reported_with_its_leader(view, capsys):
    text, fields, results = report_on(view, capsys)

    assert "writes are stalled" in text and "MTU" in text
    assert "If only the host of node1 is affected, stop that node" in text
    assert fields["stalled_leaders"] == ["node1"] and fields["survival"]["survives"] is None
    assert results == [("writes", "failed")]


@pytest.mark.parametrize("stall", [STALLED, REFUSING])
@pytest.mark.parametrize("down", [[], [2]])
def test_a_voter_that_is_down_must_return_before_a_stalled_leader_is_stopped(down, stall, capsys):
    text, _, _ = report_on(with_counters(cluster("pqr", down=down), node1=stall), capsys)
    assert ("First bring back node2, and stop no node" in text) == bool(down)


def test_no_node_is_to_be_stopped_while_the_cluster_has_no_leader():
    view = with_counters(cluster("pqr", counters=SPREAD, down=[1]), node2=REFUSING)
    (problem,) = view.problems
    assert "led by node2" in problem.detail
    assert "stop" not in problem.fix.lower() and "keep the others running" in problem.fix


def test_the_stall_of_a_sharded_region_withdraws_the_promise(capsys):
    stalled = {"stalled_regions": 1, "stalled_by_1": 1, "stalled_by_3": 1}
    view = with_counters(cluster("pqrst", counters=SPREAD), node2=stalled)
    text, fields, _ = report_on(view, capsys)
    assert "host of node2" in text and fields["survival"]["survives"] is None


@pytest.mark.parametrize("down", [[], [3]])
@pytest.mark.parametrize("disk", [HUNG, {"disk_exhausted": 1}, {"disk_full": 1}])
def test_a_stall_that_disks_explain_gets_only_their_advice(disk, down, capsys):
    view = with_counters(cluster("pqr", down=down), node1=STALLED, node2=disk, node3=disk)

    text, fields, results = report_on(view, capsys)

    assert "the disk is hung or full on node2" in text
    assert "MTU" not in text and "stop that node" not in text
    assert fields["stalled_leaders"] == ["node1"] and results == [("writes", "failed")]


def test_a_late_voter_withdraws_the_promise(capsys):
    view = with_counters(cluster("pqr"), node1={"stalled_regions": 0, "late_regions_3": 1})

    text, fields, results = report_on(view, capsys)

    assert "node3 is late" in text and "Do not stop another node" in text
    assert fields["late_voters"] == ["node3"] and fields["survival"]["survives"] is None
    assert "stalled_leaders" not in fields and results == [("replication", "warning")]


@pytest.mark.parametrize(
    ("down", "disk"), [([3], {}), ([], HUNG), ([], {"disk_exhausted": 1}), ([], {"disk_full": 1})]
)
def test_a_voter_with_a_known_problem_is_not_also_called_late(down, disk, capsys):
    view = with_counters(cluster("pqr", down=down), node1={"late_regions_3": 1}, node3=disk)
    text, fields, results = report_on(view, capsys)
    assert "late" not in text and "late_voters" not in fields and not results
