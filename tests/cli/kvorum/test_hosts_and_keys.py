"""The cluster key, and clusters that span several hosts."""

import fcntl
import json
import shutil
import sys

import pytest
import zmq

from kvorum.cli.kvorum import main as launcher
from kvorum.cluster.handle import ClusterHandle, Selector
from kvorum.cluster.launch.detach import start_detached
from kvorum.cluster.status.members import LocalMonitor
from kvorum.config import local_nodes
from kvorum.messages.client import ListedMember
from kvorum.net.keys import FILE, read_key
from tests.cli.kvorum.sandbox import set_members, status
from tests.cli.kvorum.statuses import listed
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive


def spread_over_hosts(sandbox):
    """Write a config with one node on this host and two on others."""
    (sandbox.data.parent / "config.yaml").write_text(f"""
nodes:
  - {{name: here, id: 1, host: 127.0.0.1, client_port: {sandbox.base_port + 1}, peer_port: 2}}
  - {{name: there, id: 2, host: 192.0.2.1, client_port: 1, peer_port: 2}}
  - {{name: elsewhere, id: 3, host: no-such-host.invalid, client_port: 1, peer_port: 2}}
""")


@pytest.mark.slow
def test_up_creates_the_key_once_and_wipe_deletes_it(sandbox, capsys):
    assert sandbox.up() == 0
    first = read_key(sandbox.data)
    assert (sandbox.data / FILE).stat().st_mode & 0o777 == 0o600
    assert sandbox.run("down") == 0
    assert sandbox.up() == 0
    assert read_key(sandbox.data) == first
    assert sandbox.run("down") == 0
    assert sandbox.run("wipe", "--yes") == 0
    assert not sandbox.data.exists()
    assert sandbox.up() == 0
    assert read_key(sandbox.data).cluster != first.cluster
    assert first.secret.decode() not in sandbox.log() + capsys.readouterr().out


def test_no_new_key_is_created_for_existing_data(sandbox, capsys):
    assert sandbox.up() == 0
    assert sandbox.run("down") == 0
    (sandbox.data / "node1" / "member").touch()
    (sandbox.data / FILE).unlink()
    capsys.readouterr()

    assert sandbox.up() == 2
    assert "has data of node1 but no cluster.key: copy the key" in capsys.readouterr().err


def test_multi_host_cluster_needs_an_explicitly_created_key(sandbox, capsys):
    """If `up` created it, every host would have a different one."""
    spread_over_hosts(sandbox)
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 2
    error = capsys.readouterr().err
    assert "cluster.key" in error and "kvorum key create" in error

    assert sandbox.run("key", "create") == 0
    key = read_key(sandbox.data)
    reported = capsys.readouterr().out
    assert f"created {sandbox.data / FILE} for cluster {key.cluster}\n" in reported
    assert key.secret.decode() not in reported + repr(key)
    assert sandbox.run("key", "create") == 2
    assert "already exists: copy it" in capsys.readouterr().err
    assert read_key(sandbox.data) == key


def test_a_repeated_introduction_says_that_it_creates_no_secret(sandbox, capsys):
    assert sandbox.run("key", "create") == 0
    assert sandbox.run("key", "introduce", "--force") == 0
    assert "under way" not in capsys.readouterr().err
    introduced = read_key(sandbox.data)

    assert sandbox.run("key", "introduce", "--force") == 0

    warning = capsys.readouterr().err
    assert "already under way" in warning
    assert "finish this rotation, and then start another" in warning
    assert read_key(sandbox.data) == introduced


def test_corrupt_key_is_rejected(sandbox, capsys):
    sandbox.data.mkdir()
    key = {"cluster": "5f3a91c2d07b", "secret": zmq.curve_keypair()[1].decode()}
    faults = [{"cluster": ""}, {"cluster": "5f3a"}, {"secret": "short"}, {"secret": 40 * "~"}]
    for damaged in ("", "{}", "[]", "\0", *(json.dumps(key | fault) for fault in faults)):
        (sandbox.data / FILE).write_text(damaged)
        assert sandbox.up() == 2
        assert "cluster.key is damaged: copy the key from another host" in capsys.readouterr().err


@pytest.mark.slow
def test_up_starts_only_the_nodes_of_this_machine(sandbox, capsys):
    spread_over_hosts(sandbox)
    assert sandbox.run("key", "create") == 0
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 0
    assert [node["alive"] for node in status(sandbox, capsys)["nodes"]] == [True, False, False]
    assert sandbox.run("node", "stop", "there") == 2
    assert "there does not run on this machine" in capsys.readouterr().err


def test_up_fails_if_no_node_is_on_this_machine(sandbox, capsys):
    spread_over_hosts(sandbox)
    config = sandbox.data.parent / "config.yaml"
    config.write_text(config.read_text().replace("host: 127.0.0.1", "host: 198.51.100.1"))
    assert sandbox.run("key", "create") == 0
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 2
    assert "no node of this cluster is on this machine" in capsys.readouterr().err


def test_detached_startup_error_reaches_the_terminal(tmp_path):
    program = "import sys; print('kvorum: it is in use', file=sys.stderr); sys.exit(2)"
    started = start_detached([sys.executable, "-c", program], tmp_path / "launcher.log")
    assert started == (2, "it is in use")


def test_machine_without_a_supervisor_learns_the_members(sandbox, tmp_path):
    """Its saved member list may be outdated, for example if its node was removed and re-added."""
    assert sandbox.up() == 0
    node2 = ListedMember(2, "joining", "node2", "127.0.0.1:9", "127.0.0.1:10")
    (sandbox.data / "listed.json").write_text(json.dumps([node2]))
    (tmp_path / "elsewhere").mkdir()
    shutil.copy(sandbox.data / FILE, tmp_path / "elsewhere")
    there = Selector(data=tmp_path / "elsewhere", config=None, nodes=1, base_port=sandbox.base_port)

    with LocalMonitor(ClusterHandle.select(there)) as poller:
        next(snapshot for snapshot in poller.poll_for(DEADLINE_S) if snapshot.listed)
        poller.save()

    assert [node.name for node in ClusterHandle.select(there).config.nodes] == ["node1", "node2"]


def test_cluster_options_may_precede_the_command(sandbox):
    assert sandbox.up() == 0
    assert launcher.main(["--data", str(sandbox.data), "node", "stop", "node1"]) == 0
    assert launcher.main(["node", f"--data={sandbox.data}", "start", "node1"]) == 0


def test_machine_without_a_supervisor_sees_all_members_and_rebuilds_its_node(sandbox, capsys):
    """The machine holds a learner's data, but its config lists neither that node nor the leader."""
    assert sandbox.up(nodes=2) == 0
    kinds = zip(local_nodes(sandbox.base_port, 3), ("voter", "voter", "learner"), strict=True)
    (sandbox.data / "node3.behaviour").write_text("refuse it is damaged")
    set_members(sandbox, *(listed(*pair) for pair in kinds))
    (sandbox.data / "leader").write_text("2 2")
    data = sandbox.data.with_name("elsewhere")
    (data / "node3").mkdir(parents=True)
    shutil.copy(sandbox.data / FILE, data)
    there = ["--data", str(data), "--nodes", "1", "--base-port", str(sandbox.base_port)]

    assert launcher.main(["status", *there]) == 0
    reported = capsys.readouterr().out
    assert "leader node2, term 2   2 of 3 nodes up" in reported
    assert "is a member but is not configured" in reported
    assert "behind" not in reported

    with (data / "node3/member").open("w") as member:
        fcntl.flock(member, fcntl.LOCK_EX)  # as the node does while it runs
        assert launcher.main(["member", "rebuild", "node3", *there]) == 2
    assert launcher.main(["member", "rebuild", "node3", *there]) == 1
    assert "start node3" in capsys.readouterr().out
    assert (data / "node3.damaged/member").exists()


def test_supervisor_releases_a_node_that_moves_to_another_machine(sandbox, capsys):
    assert sandbox.up(nodes=2) == 0

    set_members(sandbox, ListedMember(2, "voter", "node2", "192.0.2.1:1", "192.0.2.1:2"))

    until(lambda: "node2 stopped" in sandbox.log(), what="node2 stops")
    assert sandbox.run("node", "start", "node2") == 2
    assert "node2 does not run on this machine" in capsys.readouterr().err
