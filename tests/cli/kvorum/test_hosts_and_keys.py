"""The key of a cluster: `up` makes it if all nodes are here, `key` makes it for several hosts."""

import fcntl
import json
import shutil
import sys
from argparse import Namespace

import zmq

from kvorum.actors.net.keys import FILE, read_key
from kvorum.cli.kvorum import main as launcher
from kvorum.cli.kvorum.selection import select
from kvorum.cluster.detach import start_detached
from kvorum.cluster.members import MembersPoller
from kvorum.config import local_nodes
from kvorum.messages.client import ListedMember
from tests.cli.kvorum.sandbox import DEADLINE_S, until
from tests.cli.kvorum.test_members import listed, tell
from tests.cli.kvorum.test_verbs import status


def spread_over_hosts(sandbox):
    """Write a configuration with one node on this host and two on others."""
    (sandbox.data.parent / "config.yaml").write_text(f"""
nodes:
  - {{name: here, id: 1, host: 127.0.0.1, client_port: {sandbox.base_port + 1}, peer_port: 2}}
  - {{name: there, id: 2, host: 192.0.2.1, client_port: 1, peer_port: 2}}
  - {{name: elsewhere, id: 3, host: no-such-host.invalid, client_port: 1, peer_port: 2}}
""")


def test_each_data_directory_has_its_own_cluster(sandbox, capsys):
    """K2: `up` makes the key once, and `wipe` removes it with the data."""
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


def test_no_new_key_is_made_for_existing_data(sandbox, capsys):
    """Each node would refuse the new key."""
    assert sandbox.up() == 0
    assert sandbox.run("down") == 0
    (sandbox.data / "node1" / "member").touch()
    (sandbox.data / FILE).unlink()
    capsys.readouterr()

    assert sandbox.up() == 2
    assert "but node1 has data there: put the key back" in capsys.readouterr().err


def test_several_hosts_need_one_key(sandbox, capsys):
    """If `up` made keys, each host would have another one."""
    spread_over_hosts(sandbox)
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 2
    error = capsys.readouterr().err
    assert f'there is no cluster.key in {sandbox.data}: run "kvorum key" once, and copy' in error

    assert sandbox.run("key") == 0
    key = read_key(sandbox.data)
    told = capsys.readouterr().out
    assert f"cluster {key.cluster} has its key in {sandbox.data / FILE}\n" in told
    assert key.secret.decode() not in told + repr(key)
    assert sandbox.run("key") == 2
    assert "is there already: copy it" in capsys.readouterr().err
    assert read_key(sandbox.data) == key


def test_a_damaged_key_is_refused(sandbox, capsys):
    """It is short, and people copy it by hand."""
    sandbox.data.mkdir()
    key = {"cluster": "5f3a91c2d07b", "secret": zmq.curve_keypair()[1].decode()}
    faults = [{"cluster": ""}, {"cluster": "5f3a"}, {"secret": "short"}, {"secret": 40 * "~"}]
    for damaged in ("", "{}", "[]", "\0", *(json.dumps(key | fault) for fault in faults)):
        (sandbox.data / FILE).write_text(damaged)
        assert sandbox.up() == 2
        assert "cluster.key is damaged: copy it from another host\n" in capsys.readouterr().err


def test_up_starts_only_the_nodes_of_its_machine(sandbox, capsys):
    """It returns when these nodes answer."""
    spread_over_hosts(sandbox)
    assert sandbox.run("key") == 0
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 0
    assert [node["alive"] for node in status(sandbox, capsys)["nodes"]] == [True, False, False]
    assert sandbox.run("stop", "there") == 2
    assert "no there runs here" in capsys.readouterr().err


def test_up_says_when_no_node_belongs_on_its_machine(sandbox, capsys):
    """At the terminal; after a node was removed there, nothing is left to start."""
    spread_over_hosts(sandbox)
    config = sandbox.data.parent / "config.yaml"
    config.write_text(config.read_text().replace("host: 127.0.0.1", "host: 198.51.100.1"))
    assert sandbox.run("key") == 0
    assert launcher.main(["up", "--detach", "--data", str(sandbox.data)]) == 2
    assert "no node of the cluster belongs on this machine" in capsys.readouterr().err


def test_a_refused_supervisor_says_why_at_the_terminal(tmp_path):
    """Not only in its log, where nobody looks first."""
    program = "import sys; print('kvorum: it is in use', file=sys.stderr); sys.exit(2)"
    started = start_detached([sys.executable, "-c", program], tmp_path / "launcher.log")
    assert started == (2, "it is in use")


def test_a_machine_learns_the_members_without_a_supervisor(sandbox, tmp_path):
    """A node that was removed there may have been added again, and is to start."""
    assert sandbox.up() == 0
    node2 = ListedMember(2, "joining", "node2", "127.0.0.1:9", "127.0.0.1:10")
    (sandbox.data / "told.json").write_text(json.dumps([node2]))
    (tmp_path / "elsewhere").mkdir()
    shutil.copy(sandbox.data / FILE, tmp_path / "elsewhere")
    there = Namespace(
        data=tmp_path / "elsewhere", config=None, nodes=1, base_port=sandbox.base_port
    )

    with MembersPoller(select(there)) as poller:
        next(present for present in poller.until(DEADLINE_S) if present.listed)
        poller.remember()

    assert [node.name for node in select(there).config.nodes] == ["node1", "node2"]


def test_verbs_about_users_take_the_cluster_before_or_after_their_action():
    """Every verb takes the same four options."""
    given = launcher._parser().parse_args(["access", "--nodes", "5", "limit", "--data", "here"])

    assert (given.nodes, given.data.name, given.config) == (5, "here", None)


def test_a_machine_without_a_supervisor_sees_all_members_and_rebuilds_its_node(sandbox, capsys):
    """K9: its configuration has neither the leader nor the learner, whose data is there."""
    assert sandbox.up(nodes=2) == 0
    kinds = zip(local_nodes(sandbox.base_port, 3), ("voter", "voter", "learner"), strict=True)
    (sandbox.data / "node3.does").write_text("refuse it is damaged")
    tell(sandbox, *(listed(*pair) for pair in kinds))
    (sandbox.data / "leads").write_text("2 2")
    data = sandbox.data.with_name("elsewhere")
    (data / "node3").mkdir(parents=True)
    shutil.copy(sandbox.data / FILE, data)
    there = ["--data", str(data), "--nodes", "1", "--base-port", str(sandbox.base_port)]

    assert launcher.main(["status", *there]) == 0
    told = capsys.readouterr().out
    assert "node2 leads term 2   2 of 3 nodes answer" in told
    assert "node2 belongs to the cluster too" in told
    assert "node1 is 1 behind" in told

    with (data / "node3/member").open("w") as member:
        fcntl.flock(member, fcntl.LOCK_EX)  # as the node does while it runs
        assert launcher.main(["rebuild", "node3", *there]) == 2
    assert launcher.main(["rebuild", "node3", *there]) == 1
    assert "start node3" in capsys.readouterr().out
    assert (data / "node3.damaged/member").exists()


def test_a_supervisor_lets_go_of_a_node_that_moves_to_another_machine(sandbox, capsys):
    """It must not show that node as stopped, or start it again."""
    assert sandbox.up(nodes=2) == 0

    tell(sandbox, ListedMember(2, "voter", "node2", "192.0.2.1:1", "192.0.2.1:2"))

    until(lambda: "node2 stopped" in sandbox.log(), "node2 stops")
    assert sandbox.run("start", "node2") == 2
    assert "no node2 runs here" in capsys.readouterr().err
