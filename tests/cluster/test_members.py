"""A cluster grows and shrinks under load, by the commands that an operator types."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path

import pytest
import yaml

from kvorum import Clerk, Compacted, op
from kvorum.cli.kvorum import main as launcher
from kvorum.kv.client.op import raise_revision
from tests.cli.kvorum.sandbox import free_base_port
from tests.cluster.harness.cluster import until
from tests.cluster.stress import turnover
from tests.cluster.stress.turnover import TurnoverLoad

COMMAND_S = 120.0


class OwnCluster:
    """A directory with a config.yaml, and the launcher's commands there."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.base_port = free_base_port()

    def configure(self, *nodes: int) -> None:
        """These nodes stand in the file."""
        lines = [
            {
                "name": f"node{node}",
                "id": node,
                "host": "127.0.0.1",
                "client_port": self.base_port + node,
                "peer_port": self.base_port + 100 + node,
            }
            for node in nodes
        ]
        (self.directory / "config.yaml").write_text(yaml.safe_dump({"nodes": lines}))

    def run(self, *words: str, code: int = 0) -> str:
        """What a command says, if it ends with that code; in this process, which is quick."""
        out, error = StringIO(), StringIO()
        with chdir(self.directory), redirect_stdout(out), redirect_stderr(error):
            found = launcher.main(words)
        assert found == code, f"{words}: {out.getvalue()}{error.getvalue()}"
        return error.getvalue() if code and "--json" not in words else out.getvalue()

    def members(self, *options: str) -> dict[str, str]:
        """The role of each."""
        found = json.loads(self.run("member", "list", "--json", *options))["members"]
        return {member["name"]: member["role"] for member in found}

    def wait_for_voters(self, count: int, *options: str) -> None:
        """Until so many nodes vote."""
        until(
            lambda: sorted(self.members(*options).values()) == ["leader", *["voter"] * (count - 1)],
            COMMAND_S,
            f"{count} nodes vote",
        )


@pytest.fixture
def own(tmp_path) -> Iterator[OwnCluster]:
    """Nothing runs there yet."""
    made = OwnCluster(tmp_path)
    yield made
    made.run("down")


def test_a_cluster_grows_and_shrinks_under_load(own):
    """M4, M5: 1, 3 and again 1 node, none of them the one that it began with."""
    own.configure(1)
    own.run("up", "--detach")
    load = TurnoverLoad(0, f"127.0.0.1:{own.base_port + 1}")

    assert own.run("member", "add", "node2") == "node2 is a voter\n"
    assert "is a learner" in own.run("member", "add", "node3", "--learner")
    assert "permanently" in own.run("member", "rebuild", "node2", "--force", code=2)
    assert "cannot replace itself" in own.run("member", "replace", "node2", "node2", code=2)
    assert "cannot become the leader" in own.run("member", "transfer", "node3", code=2)
    assert own.run("member", "promote", "node3") == "node3 is a voter\n"
    assert own.run("member", "promote", "node3") == "node3 is a voter\n"  # as after Ctrl-C
    assert own.run("member", "transfer", "node3") == "node3 is the leader\n"
    assert own.members() == {"node1": "voter", "node2": "voter", "node3": "leader"}
    taken = f"127.0.0.1:{own.base_port + 3}"
    assert "port of node3" in own.run("member", "move", "node2", taken, code=2)
    own.run("member", "move", "node2", f"127.0.0.1:{own.base_port + 9}")
    assert own.run("member", "replace", "node1", "node4") == "replaced node1 with node4\n"
    for name in ("node2", "node4"):
        assert json.loads(own.run("member", "remove", name, "--json"))["done"]

    assert own.members() == {"node3": "leader"}
    with Clerk(own.directory / "config.yaml") as clerk:  # which has only node1
        assert clerk.count() > 0
    assert "last voter" in own.run("member", "remove", "node3", code=2)
    assert load.end() == []
    assert load.written > 0


def test_a_node_that_missed_an_addition_follows_the_new_leader(own):
    """The leader's address is in entries that only this leader can send it; so too when empty."""
    own.configure(1, 2, 3)
    own.run("up", "--detach")
    own.run("fault", "partition", "node3")
    own.run("member", "add", "node4", "--force")
    own.run("member", "transfer", "node4")
    own.run("fault", "heal", "node3")

    def has_caught_up() -> bool:
        nodes = {node["name"]: node for node in json.loads(own.run("status", "--json"))["nodes"]}
        return bool(nodes["node3"]["applied"] == nodes["node4"]["applied"])

    until(has_caught_up, what="node3 has caught up")

    (own.directory / "data/members.json").unlink()  # as on a machine that has lost its disk
    assert "node3 is a voter" in own.run("member", "rebuild", "node3")


def test_a_lone_founder_that_lost_its_disk_begins_no_second_cluster(own):
    """K1: its configuration names no node to ask, but the added ones still send to it."""
    own.configure(1)
    own.run("up", "--detach")
    for name in ("node2", "node3"):
        own.run("member", "add", name)
    own.run("member", "transfer", "node2")
    own.run("node", "stop", "node1")
    with Clerk(f"127.0.0.1:{own.base_port + 2}") as clerk:
        clerk.put("kept", "yes")
    (own.directory / "empty").mkdir()
    shutil.copy(own.directory / "data/cluster.key", own.directory / "empty")

    command = [sys.executable, "-m", "kvorum.launcher", "node", "run", "node1", "--data", "empty"]
    with subprocess.Popen(command, cwd=own.directory) as node1:
        try:
            with Clerk(f"127.0.0.1:{own.base_port + 1}", timeout=COMMAND_S) as clerk:
                assert clerk.get("kept") == b"yes"
            assert own.run("member", "promote", "node1") == "node1 is a voter\n"
        finally:
            node1.terminate()


def test_a_rebuild_ends_when_the_node_takes_part(own):
    """The last answer of its old process does not count; an interrupted rebuild goes on."""
    own.configure(1, 2, 3)
    own.run("up", "--detach")
    own.run("member", "transfer", "node1")

    own.run("member", "rebuild", "node2")

    node2 = json.loads(own.run("status", "--json"))["nodes"][1]
    assert node2["applied"] and not node2["reason"]
    own.run("node", "stop", "node3")
    (own.directory / "data/node3").rename(own.directory / "data/node3.damaged")
    assert "node3 is a voter" in own.run("member", "rebuild", "node3")


def test_a_name_counts_before_an_id(own):
    """The node that is called 1 has id 2."""
    own.configure(1)
    own.run("up", "--detach")
    own.run("member", "add", "1", "--learner")
    own.run("member", "remove", "1")
    assert own.members() == {"node1": "leader"}


def test_reject_unhealthy_add(own):
    """As etcd: one more voter would leave nobody to spare, while another one is away."""
    own.configure(1, 2, 3)
    own.run("up", "--detach")
    own.run("node", "stop", "node3")
    assert "only 2 of 3 voters are healthy" in own.run("member", "add", "node4", code=2)
    assert own.run("member", "add", "node4", "--force") == "node4 is a voter\n"


def test_reject_unhealthy_remove(own):
    """As etcd: the others could not go on without it; the one that is away may go."""
    own.configure(1, 2, 3)
    own.run("up", "--detach")
    own.run("node", "stop", "node3")
    refusal = json.loads(own.run("member", "remove", "node2", "--json", code=2))
    assert not refusal["done"] and "not a quorum" in refusal["message"]
    assert own.run("member", "remove", "node3") == "removed node3\n"
    assert sorted(own.members()) == ["node1", "node2"]


def test_no_request_fails_whatever_operators_do_to_nodes(tmp_path):
    """One is killed, loses its disk and is replaced; then all restart, as for an upgrade."""
    assert turnover.run(tmp_path, nodes=3, clerks=1, steps=4, seconds=0) == []


def test_one_of_three_nodes_is_left_and_rescued(own):
    """A new cluster has all that the node had; clients of the old one go on with it."""
    own.configure(1, 2, 3)
    own.run("up", "--detach")
    with Clerk(f"127.0.0.1:{own.base_port + 1}", timeout=60) as clerk:
        clerk.put("a", "1")
        seen = clerk.call(op.page("a")).revision
        assert "does not need recovery" in own.run("recover", "node1", code=2)
        own.run("down")
        for lost in ("node2", "node3"):
            shutil.rmtree(own.directory / "data" / lost)
        (own.directory / "data/node1/member.key").unlink()  # the new cluster needs no old key

        assert "ends at index" in own.run("recover", "node1", code=2)
        assert "recovered the data of node1" in own.run("recover", "node1", "--yes")
        rescued = ("--data", "data-recovered")
        own.run("up", "--detach", *rescued)

        assert clerk.get("a") == b"1"
        clerk.put("a", "2")
        with pytest.raises(Compacted):
            clerk.get("a", revision=seen)
        own.wait_for_voters(3, *rescued)
        own.run("down", *rescued)


def test_a_rescue_raises_the_last_revision_of_the_log(own):
    """Also if access is limited, and the state on disk is far behind, as after a restore."""
    own.configure(1)
    own.run("up", "--detach")
    own.run("user", "add", "shop", "--key", "shop.key")
    own.run("auth", "enable")
    with Clerk(own.directory / "config.yaml") as clerk:
        clerk.call(raise_revision(5 * 10**9))
    own.run("fault", "crash", "node1")
    own.run("down")

    own.run("recover", "node1", "--yes")

    shutil.rmtree(own.directory / "data")
    (own.directory / "data-recovered").rename(own.directory / "data")
    own.run("up", "--detach")
    assert json.loads(own.run("backup", "create", "file", "--json"))["revision"] == 6 * 10**9


def test_a_rescue_of_damaged_data_says_so_and_leaves_nothing(own):
    """It does not advise `rebuild`: no majority could give the data back."""
    own.configure(1)
    own.run("up", "--detach")
    with Clerk(own.directory / "config.yaml") as clerk:
        clerk.put("a", "intact")
        own.run("node", "restart", "node1")
        clerk.append("a", "!")
    own.run("fault", "crash", "node1")
    own.run("down")
    state = own.directory / "data/node1/state/data.mdb"
    state.write_bytes(state.read_bytes().replace(b"intact", b"broken"))

    assert "recover from another node" in own.run("recover", "node1", "--yes", code=2)

    assert list(own.directory.glob("data-*")) == []
