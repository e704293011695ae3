"""`kvorum doctor` on real hosts and clusters."""

import json
import os
import resource
import socket
import time
from types import SimpleNamespace

import pytest

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.doctor import checks, probes
from kvorum.cluster.doctor.survey import NodeFacts, Survey
from kvorum.config import local_nodes
from kvorum.kv.clerk.op.admin import record_backup
from kvorum.messages.client import PlacementProblems
from kvorum.messages.health import health_of
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.support.needs import needs_prlimit
from tests.support.waiting import DEADLINE_S, pause

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def doctor(capsys):
    """Return a function that runs the command, and maps (check, subject) to its result."""

    def run(*options: str) -> dict[tuple[str, str], str]:
        capsys.readouterr()
        code = launcher.main(["doctor", "--json", *options])
        findings = json.loads(capsys.readouterr().out)["checks"]
        for each in findings:
            assert bool(each["fix"]) == (each["result"] in {"warning", "failed"}), each
        assert code == any(each["result"] == "failed" for each in findings)
        return {(each["check"], each["subject"]): each["result"] for each in findings}

    return run


def local(cluster):
    return "--config", str(cluster.config_file(1)), "--data", str(cluster.directory)


def failures(results):
    return {key for key, result in results.items() if result == "failed"}


@pytest.mark.slow
def test_a_host_is_checked_before_its_first_start(make_cluster, doctor, tmp_path, monkeypatch):
    cluster = make_cluster(1, start=False, **SLOW_ELECTIONS)
    before = set(tmp_path.rglob("*"))
    assert not failures(doctor(*local(cluster), "--data", str(tmp_path / "new" / "data")))
    assert set(tmp_path.rglob("*")) == before

    cluster = make_cluster(1, start=False, disk_reserve_bytes=2**40, client_encryption="never")
    monkeypatch.setenv("KVORUM_HOST_LISTEN_ADDRESS", "0.0.0.0")
    monkeypatch.setattr("kvorum.cluster.doctor.probes.sync", lambda _: pause(0.1))
    monkeypatch.setattr(probes, "SYNCS", 3)
    (cluster.directory / "cluster.key").chmod(0o644)
    with socket.create_server(("127.0.0.1", cluster.nodes[1].peer_port)):
        results = doctor(*local(cluster))
        assert results["fsync", "this host"] == "warning"
        assert failures(results) == {
            *((check, "node1") for check in ("node", "free space", "encryption")),
            ("key files", "this host"),
        }


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "result"), [(0o440, "ok"), (0o444, "failed")])
def test_chmod_is_not_advised_for_a_read_only_key(mode, result, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    finding = checks._shared_key_file(tmp_path / "cluster.key", mode)

    assert finding.result == result
    assert "chmod" not in finding.fix


def test_a_cluster_is_healthy_until_its_links_and_nodes_fail(make_cluster, doctor, capsys):
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    leader, (first, second) = cluster.leader(), cluster.followers()
    cluster.caught_up()
    remote = "--endpoints", cluster.nodes[leader].endpoint
    assert launcher.main(["doctor", *local(cluster)]) == 0
    assert "[1] " in capsys.readouterr().out

    cluster.links.set(cluster.links.among([leader, first]), delay_s_min=0.06, delay_s_max=0.06)
    cluster.links.set(cluster.links.among([leader, second]), state="lossy")
    results = doctor(*remote)
    assert results["peer", f"node{leader} -> node{first}"] == "warning"
    assert failures(results) == {("peer", f"node{leader} -> node{second}")}
    assert results["key files", "cluster"] == "skipped"

    cluster.pause(second)
    results = doctor(*local(cluster))
    assert failures(results) == {("node", f"node{second}")}
    assert results["descriptors", f"node{second}"] == "skipped"


@pytest.mark.slow
def test_one_endpoint_is_enough_to_see_the_whole_cluster(make_cluster, capsys):
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    leader, (first, second) = cluster.leader(), cluster.followers()
    cluster.caught_up()
    remote = "--endpoints", cluster.nodes[first].endpoint.replace("127.0.0.1", "localhost")
    cluster.pause(second)

    assert launcher.main(["member", "list", "--json", "--timeout=2", *remote]) == 0
    rows = json.loads(capsys.readouterr().out)["members"]
    assert {row["id"]: (row["name"], row["role"], row["note"]) for row in rows} == {
        leader: (f"node{leader}", "leader", ""),
        first: (f"node{first}", "voter", ""),
        second: (f"node{second}", "voter", "connected but not answering"),
    }
    assert launcher.main(["status", "--timeout=2", *remote]) == 0
    output = capsys.readouterr().out
    assert "2 of 3 nodes up" in output and "config" not in output


@pytest.mark.parametrize(
    ("is_slowed", "library", "result"),
    [(True, None, "warning"), (True, "libsodium.so.23", None), (False, None, None)],
)
def test_libsodium_is_advised_only_where_it_would_help(
    make_cluster, doctor, monkeypatch, is_slowed, library, result
):
    monkeypatch.setattr("kvorum.cluster.doctor.survey.is_slowed_by_avx512", lambda: is_slowed)
    monkeypatch.setattr("kvorum.cluster.doctor.survey.sodium_without_avx512", lambda: library)
    cluster = make_cluster(1, start=False)
    assert doctor(*local(cluster)).get(("processor", "this host")) == result


@needs_prlimit
def test_a_running_node_reports_its_limit_version_and_backup(make_cluster, doctor, monkeypatch):
    cluster = make_cluster(1, **SLOW_ELECTIONS)
    remote = "--endpoints", cluster.nodes[cluster.leader()].endpoint
    results = doctor(*remote)
    assert (results["version", "cluster"], results["backup", "cluster"]) == ("ok", "warning")
    assert launcher.main(["doctor", "--strict", *remote]) == 1

    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        clerk.call(record_backup(1000 * int(time.time() - 2 * 86_400)))
    resource.prlimit(cluster.nodes[1].pid, resource.RLIMIT_NOFILE, (500, 500))
    monkeypatch.setattr(checks, "__version__", "99.0")

    results = doctor(*local(cluster))
    assert failures(results) == {("descriptors", "node1")}
    assert (results["version", "cluster"], results["backup", "cluster"]) == ("warning", "warning")
    assert doctor(*remote, "--backup-age", "2d12h")["backup", "cluster"] == "ok"


@pytest.mark.parametrize(
    ("counters", "expected"),
    [
        ({}, []),
        ({"regions": 3}, ["skipped"]),
        ({"regions": 3, "regions_without_leader": 0, "regions_short_of_replicas": 0}, ["ok"]),
        ({"regions": 3, "regions_without_leader": 0, "regions_short_of_replicas": 1}, ["warning"]),
        ({"regions": 3, "regions_without_leader": 1, "regions_short_of_replicas": 1}, ["failed"]),
    ],
)
def test_regions_are_checked_if_there_are_any(counters, expected):
    leader = NodeFacts(local_nodes(7100, 1)[0], health=health_of(counters))
    findings = checks.diagnose(Survey([leader], leader=leader), 60)
    assert [each.result for each in findings if each.check == "regions"] == expected


def test_a_node_without_room_for_a_split_gets_a_warning():
    health = health_of({"regions": 3}, PlacementProblems(copies_without_room=((1, 2),)))
    leader = NodeFacts(local_nodes(7100, 1)[0], health=health)
    findings = checks.diagnose(Survey([leader], leader=leader), 60)
    assert [each.result for each in findings if each.check == "regions"] == ["skipped", "warning"]


def test_open_access_fails_on_the_network(make_cluster, doctor, monkeypatch):
    """The node stays on loopback, and its report is changed to say otherwise."""
    cluster = make_cluster(1, **SLOW_ELECTIONS)
    cluster.leader()

    def expose(survey, age_s):
        (node,) = survey.nodes
        listeners = node.health.listeners._replace(
            is_on_network=True, has_web_page=True, has_etcd=True
        )
        node.health = node.health._replace(listeners=listeners)
        return checks.diagnose(survey, age_s)

    monkeypatch.setattr("kvorum.cli.kvorum.doctor.diagnose", expose)
    exposed = {("web page", "node1"), ("etcd port", "node1")}
    assert failures(doctor(*local(cluster))) == {("authentication", "cluster"), *exposed}

    assert launcher.main(["auth", "enable", *local(cluster)]) == 0

    results = doctor("--endpoints", cluster.nodes[1].endpoint)
    assert not failures(results)
    assert {results[key] for key in exposed} == {"warning"}
    assert results["jobs", "cluster"] == "skipped"

    assert launcher.main(["role", "grant-permission", "all", "read", *local(cluster)]) == 0
    assert launcher.main(["user", "add", "ops:secret", "--role", "all", *local(cluster)]) == 0
    results = doctor("--endpoints", cluster.nodes[1].endpoint, "--user", "ops:secret")
    assert results["jobs", "cluster"] == "ok"
