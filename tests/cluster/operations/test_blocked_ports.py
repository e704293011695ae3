"""A firewall's mistakes are named, and are not confused with a node that is down or slow."""

import json
import os
import select
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from kvorum.cli.kvorum import main as launcher
from kvorum.client.admin import monitor
from tests.cluster.harness.cluster import SLOW_ELECTIONS
from tests.cluster.harness.containers import get, private_network
from tests.cluster.harness.deployment import Deployment
from tests.gateways.web.page import Page
from tests.support.needs import needs_program
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive

GAUGE = "\nkvorum_leader_reachable "


@contextmanager
def blocked(port: int, packets: str = "") -> Iterator[None]:
    rule = f"type filter hook input priority 0; tcp dport {port} {packets} drop;"
    subprocess.run(["nft", f"table ip wall {{ chain input {{ {rule} }}; }}"], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip wall"], check=True)


def leader_of(site: Deployment):
    nodes = json.loads(site.run("status", "--json"))["nodes"]
    return next(node for node in nodes if node["role"] == "leader")


def metrics(site: Deployment, node: int) -> str:
    code, text = get("127.0.0.1", site.base_port + 200 + node, "/metrics")
    assert code == 200
    return text


@needs_program("nft")
def test_a_leader_whose_client_port_is_blocked_is_named(tmp_path):
    with private_network(tmp_path), closing(Deployment(tmp_path)) as site:
        site.up(raft=SLOW_ELECTIONS)
        leader = leader_of(site)
        follower = leader["id"] % 3 + 1
        detail = f"{leader['name']} leads, but does not respond from here"
        until(lambda: GAUGE + "1" in metrics(site, follower))
        assert GAUGE not in metrics(site, leader["id"])
        frames = Page(site.base_port + 200 + follower).frames()
        until(lambda: next(frames)["leader"])

        with blocked(site.base_port + leader["id"]):
            assert detail in until(lambda: next(frames)["leader_problem"])["detail"]
            status = json.loads(site.run("status", "--json", code=1))
            doctor = site.run("doctor", "--json", code=1)
            assert GAUGE + "0" in metrics(site, follower)

        assert (status["leader"], status["unreachable_leader"]) == (None, leader["name"])
        assert detail in doctor and "Start the node" not in doctor and "peer ports" not in doctor
        until(lambda: GAUGE + "1" in metrics(site, follower))


@needs_program("nft")
def test_a_follower_notices_a_firewall_that_drops_only_new_connections(tmp_path):
    with private_network(tmp_path), closing(Deployment(tmp_path)) as site:
        site.up(raft=SLOW_ELECTIONS)
        leader = leader_of(site)
        follower = leader["id"] % 3 + 1
        until(lambda: GAUGE + "1" in metrics(site, follower))

        with blocked(site.base_port + leader["id"], "tcp flags syn"):
            assert GAUGE + "0" in metrics(site, follower)

        until(lambda: GAUGE + "1" in metrics(site, follower))


@contextmanager
def losing_one_syn(port: int) -> Iterator[None]:
    started = time.monotonic()
    with blocked(port, "tcp flags syn quota until 61 bytes"):  # a SYN has 60 bytes
        yield
    assert time.monotonic() - started >= 1, "the kernel did not have to resend the SYN"


@pytest.mark.serial
@needs_program("nft")
def test_one_lost_syn_does_not_hide_a_node(tmp_path):
    with private_network(tmp_path), closing(Deployment(tmp_path)) as site:
        site.configure(1)
        site.run("key", "create")
        with site.unsupervised(["node1"]):
            site.run("bootstrap", "--timeout", "120")

            with losing_one_syn(site.base_port + 1):
                assert leader_of(site)["name"] == "node1"
            with losing_one_syn(site.base_port + 1), site.clerk() as clerk:
                assert clerk.admin.leader() == "node1"


def test_a_follower_stops_dialling_a_former_leader(tmp_path):
    with closing(Deployment(tmp_path)) as site:
        site.configure(1, 2, 3, raft=SLOW_ELECTIONS)
        site.run("key", "create")
        with site.unsupervised(["node1", "node2", "node3"]):
            site.run("bootstrap", "--timeout", "120")
            leader = leader_of(site)
            others = {1, 2, 3} - {leader["id"]}
            until(lambda: all(GAUGE + "1" in metrics(site, node) for node in others))

            os.kill(leader["pid"], signal.SIGKILL)
            until(lambda: sorted(GAUGE + "1" in metrics(site, node) for node in others) == [0, 1])
            for node in others:
                metrics(site, node)  # both now know the new leader

            with socket.create_server(("127.0.0.1", site.base_port + leader["id"])) as listener:
                stays(lambda: not select.select([listener], [], [], 0)[0], 2)


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["crashed", "paused"])
def test_a_leader_that_has_just_failed_is_not_called_unreachable(tmp_path, fault, capsys):
    site = Deployment(tmp_path)
    site.configure(1, 2, 3, raft={"election_timeout_ms_min": 4000, "election_timeout_ms_max": 8000})
    site.run("key", "create")
    with site.unsupervised(["node1", "node2", "node3"]):
        site.run("bootstrap", "--timeout", "120")
        os.kill(leader_of(site)["pid"], fault)
        launcher.main(["status", "--config", str(tmp_path / "config.yaml"), "--timeout", "2"])

    output = capsys.readouterr().out
    assert "2 of 3 nodes up" in output and "from here" not in output


def test_followers_that_cannot_reach_each_other_are_named(make_cluster, monkeypatch, capsys):
    def pairs():
        launcher.main(["status", "--json", "--endpoints", ",".join(cluster.endpoints())])
        return json.loads(capsys.readouterr().out).get("disconnected_voters")

    monkeypatch.setattr(monitor, "PEER_SILENCE_S", 8)
    cluster = make_cluster(**SLOW_ELECTIONS)
    followers = cluster.followers()

    cluster.drop_one_way(*followers)
    assert until(pairs) == [[cluster.nodes[node].name for node in sorted(followers)]]
    cluster.heal()
    until(lambda: not pairs())
