"""Membership changes and disaster recovery through the `kvorum` command."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from kvorum import Clerk, Compacted, MembershipRejected, PermissionDenied, op
from kvorum.client import resolve_target
from kvorum.cluster.operations import members
from kvorum.cluster.status import members as members_module
from kvorum.kv.clerk.op.admin import raise_revision, remove_member, set_outage
from tests.cluster.harness.deployment import COMMAND_S, Deployment
from tests.cluster.harness.turnover import TurnoverLoad
from tests.support.smalldisk import RESERVE_BYTES, fill, mounted
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def deployment(tmp_path) -> Iterator[Deployment]:
    """An empty deployment, shut down after the test."""
    with closing(Deployment(tmp_path)) as deployment:
        yield deployment


@pytest.mark.exhaustive
def test_zones_come_from_the_config_or_from_member_add(deployment):
    deployment.configure(1, 2)
    deployment.set_zones("a")
    deployment.run("up", "--detach")
    until(lambda: deployment.zones() == ["a", None])

    assert "--zone" in deployment.run("member", "add", "node3", "--zone", "a b", code=2)
    assert "zone a, not b" in deployment.run("member", "add", "node1", "--zone", "b", code=2)
    deployment.run("member", "add", "node3", "--zone", "c")
    deployment.run("member", "add", "node2", "--zone", "b")
    assert deployment.zones() == ["a", "b", "c"]

    deployment.set_zones("a", "changed")
    # After the move, members.json has the node's address, and only config.yaml has its zone.
    deployment.run("member", "move", "node2", deployment.endpoint(9))
    until(lambda: deployment.zones() == ["a", "changed", "c"])

    deployment.run("down")
    deployment.run("up", "--detach")
    deployment.run("node", "stop", "node3")
    endpoint = deployment.endpoint(1)
    assert deployment.zones("--endpoints", endpoint) == ["a", "changed", "c"]
    assert "changed" in deployment.run("member", "list")


def test_the_zone_of_the_host_overrides_the_entry(deployment, monkeypatch):
    monkeypatch.setenv("KVORUM_HOST_ZONE", "1")
    deployment.configure(1)
    deployment.set_zones("a")
    deployment.run("up", "--detach")
    until(lambda: deployment.zones() == ["1"])


@pytest.mark.slow
def test_a_new_clerk_finds_the_current_members(deployment, monkeypatch):
    """The options of `up` replace the nodes of the config file, and the members replace those."""
    monkeypatch.chdir(deployment.directory)
    deployment.configure(4, 5)
    deployment.run("up", "--detach", "--nodes", "1", "--base-port", str(deployment.base_port))

    def finds(*nodes: int):
        expected = [deployment.endpoint(node) for node in nodes]
        targets = resolve_target(), resolve_target("config.yaml")
        return all(sorted(target.endpoints) == expected for target in targets)

    assert finds(1)
    deployment.run("member", "add", "node2")
    deployment.run("member", "add", "node3")
    assert finds(1, 2, 3)
    deployment.run("member", "remove", "node1")
    until(lambda: finds(2, 3))
    with Clerk(timeout=COMMAND_S) as clerk:
        assert clerk.put("key", "value")


@pytest.mark.slow
def test_a_cluster_grows_and_shrinks_under_load(deployment):
    """The cluster goes from one node to three and back to one, which is not the original node."""
    deployment.up(1)
    load = TurnoverLoad(0, deployment.endpoint(1))

    assert deployment.run("member", "add", "node2") == "node2 is a voter\n"
    assert "is a learner" in deployment.run("member", "add", "node3", "--learner")
    assert "permanently" in deployment.run("member", "rebuild", "node2", "--force", code=2)
    assert "cannot replace itself" in deployment.run("member", "replace", "node2", "node2", code=2)
    assert "cannot become the leader" in deployment.run("member", "transfer", "node3", code=2)
    assert deployment.run("member", "promote", "node3") == "node3 is a voter\n"
    # idempotent, as needed after Ctrl-C
    assert deployment.run("member", "promote", "node3") == "node3 is a voter\n"
    assert deployment.run("member", "transfer", "node3") == "node3 is the leader\n"
    assert deployment.members() == {"node1": "voter", "node2": "voter", "node3": "leader"}
    taken = deployment.endpoint(3)
    assert "port of node3" in deployment.run("member", "move", "node2", taken, code=2)
    deployment.run("member", "move", "node2", deployment.endpoint(9))
    assert deployment.run("member", "replace", "node1", "node4") == "replaced node1 with node4\n"
    for name in ("node2", "node4"):
        assert json.loads(deployment.run("member", "remove", name, "--json"))["done"]

    assert deployment.members() == {"node3": "leader"}
    with Clerk(deployment.directory / "config.yaml") as clerk:  # lists only node1
        assert clerk.count() > 0
    assert "last voter" in deployment.run("member", "remove", "node3", code=2)
    assert load.end() == []
    assert load.written > 0


def test_a_node_that_missed_an_addition_follows_the_new_leader(deployment):
    """The node does not know the new leader's address, so the leader has to announce it.

    The address is in log entries that the node has missed. A wiped node has the same problem.
    """
    deployment.up(3)
    deployment.run("fault", "partition", "node3")
    deployment.run("member", "add", "node4", "--force")
    deployment.run("member", "transfer", "node4")
    deployment.run("fault", "heal", "node3")

    def has_caught_up() -> bool:
        nodes = {
            node["name"]: node for node in json.loads(deployment.run("status", "--json"))["nodes"]
        }
        return bool(nodes["node3"]["applied"] == nodes["node4"]["applied"])

    until(has_caught_up, what="node3 has caught up")

    (deployment.directory / "data/members.json").unlink()  # as if the host had lost its disk
    assert "node3 is a voter" in deployment.run("member", "rebuild", "node3")


def test_a_wiped_sole_initial_member_does_not_bootstrap_again(deployment):
    """Its config lists no peers to ask, but the nodes added later still contact it."""
    deployment.up(1)
    for name in ("node2", "node3"):
        deployment.run("member", "add", name)
    deployment.run("member", "transfer", "node2")
    deployment.run("node", "stop", "node1")
    with Clerk(deployment.endpoint(2)) as clerk:
        clerk.put("kept", "yes")
    (deployment.directory / "empty").mkdir()
    shutil.copy(deployment.directory / "data/cluster.key", deployment.directory / "empty")

    command = [sys.executable, "-m", "kvorum.launcher", "node", "run", "node1", "--data", "empty"]
    with subprocess.Popen(command, cwd=deployment.directory) as node1:
        try:
            with Clerk(deployment.endpoint(1), timeout=COMMAND_S) as clerk:
                assert clerk.get("kept") == b"yes"
            assert deployment.run("member", "promote", "node1") == "node1 is a voter\n"
        finally:
            node1.terminate()


@pytest.mark.slow
def test_rebuild_returns_once_the_node_has_rejoined(deployment):
    """A status from the old process must not count, and an interrupted rebuild can be resumed."""
    deployment.up(3)
    deployment.run("member", "transfer", "node1")

    deployment.run("member", "rebuild", "node2")

    node2 = json.loads(deployment.run("status", "--json"))["nodes"][1]
    assert node2["applied"] and not node2["reason"]
    deployment.run("node", "stop", "node3")
    (deployment.directory / "data/node3").rename(deployment.directory / "data/node3.damaged")
    assert "node3 is a voter" in deployment.run("member", "rebuild", "node3")


def test_a_rebuild_that_outlasts_its_reservation_does_not_wipe_the_node(deployment, monkeypatch):
    """Meanwhile, the cluster may have accepted a change that relies on the node."""
    deployment.up(3)
    deployment.wait_for_voters(3)

    with monkeypatch.context() as patch:
        patch.setattr(members, "OUTAGE_MS", 0)
        assert "stopped but not wiped" in deployment.run("member", "rebuild", "node2", code=2)
    assert not (deployment.directory / "data/node2.damaged").exists()

    assert "node2 is a voter" in deployment.run("member", "rebuild", "node2")


def test_a_node_name_takes_precedence_over_an_id(deployment):
    """The node named "1" has ID 2."""
    deployment.up(1)
    deployment.run("member", "add", "1", "--learner")
    deployment.run("member", "remove", "1")
    assert deployment.members() == {"node1": "leader"}


def test_reject_unhealthy_add(deployment):
    """As in etcd, adding a voter is refused if the new quorum would need every healthy node."""
    deployment.up(3)
    deployment.run("node", "stop", "node3")
    assert "only 2 of 3 voters are healthy" in deployment.run("member", "add", "node4", code=2)
    assert deployment.run("member", "add", "node4", "--force") == "node4 is a voter\n"


def test_reject_unhealthy_remove(deployment):
    """As in etcd, a removal that would break quorum is refused."""
    deployment.up(3)
    deployment.run("node", "stop", "node3")
    refusal = json.loads(deployment.run("member", "remove", "node2", "--json", code=2))
    assert not refusal["done"] and "not a quorum" in refusal["message"]
    assert deployment.run("member", "remove", "node3") == "removed node3\n"
    assert sorted(deployment.members()) == ["node1", "node2"]


def test_a_reserved_outage_holds_for_commands_and_clients_on_any_machine(deployment):
    """Another machine has just been allowed to rebuild node2, which is still running."""
    deployment.up(3)
    with Clerk(deployment.directory / "config.yaml") as clerk:
        deployment.wait_for_voters(3)
        clerk.call(set_outage(2, active=True, force=True))

        assert "being moved or rebuilt" in deployment.run("member", "rebuild", "node3", code=2)
        with pytest.raises(MembershipRejected):
            clerk.txn([], [remove_member(3)])

    assert not (deployment.directory / "data/node3.damaged").exists()


def test_a_voter_with_a_full_disk_can_be_replaced_but_not_relied_on(deployment):
    """The full disk still has its reserve, so its node keeps acknowledging entries."""
    (deployment.directory / "data").mkdir()
    with mounted(deployment.directory / "data/node3", 4 * RESERVE_BYTES) as disk:
        deployment.up(3, storage={"disk_reserve_bytes": RESERVE_BYTES, "flush_bytes": 65_536})
        fill(disk / "ballast", RESERVE_BYTES // 16)
        until(lambda: "disk is full" in deployment.run("status"))

        assert "free space on node3" in deployment.run("member", "remove", "node1", code=2)

        assert "replaced node3" in deployment.run("member", "replace", "node3", "node4")


def test_adding_a_node_on_a_full_disk_says_why_it_waits(deployment, monkeypatch):
    monkeypatch.setattr(members_module, "STALL_TIMEOUT_S", 3.0)
    deployment.up(1)
    with mounted(deployment.directory / "data/node2", 4096):
        assert "the disk of node2 is full" in deployment.run("member", "add", "node2", code=1)


def test_no_request_fails_during_node_turnover(deployment):
    """One node is killed, wiped and replaced, and then all restart as in an upgrade."""
    deployment.up(3)
    load = TurnoverLoad(0, deployment.endpoint(1))
    until(lambda: load.written)

    deployment.run("fault", "kill", "node1")
    deployment.run("node", "start", "node1")
    deployment.run("member", "rebuild", "node1")
    deployment.run("member", "replace", "node1", "node4")
    deployment.run("node", "restart")

    assert load.end() == []


@pytest.mark.slow
def test_a_cluster_is_recovered_from_one_of_three_nodes(deployment):
    """The new cluster has the survivor's data, and existing clients keep working with it."""
    deployment.up(3)
    with Clerk(deployment.endpoint(1), timeout=60) as clerk:
        clerk.put("a", "1")
        seen = clerk.call(op.page("a")).revision
        assert "does not need recovery" in deployment.run("recover", "node1", code=2)
        deployment.run("down")
        for lost in ("node2", "node3"):
            shutil.rmtree(deployment.directory / "data" / lost)
        # recovery must not need the old key
        (deployment.directory / "data/node1/member.key").unlink()

        assert "ends at index" in deployment.run("recover", "node1", code=2)
        assert "recovered the data of node1" in deployment.run("recover", "node1", "--yes")
        recovered = ("--data", "data-recovered")
        deployment.run("up", "--detach", *recovered)

        assert clerk.get("a") == b"1"
        clerk.put("a", "2")
        with pytest.raises(Compacted):
            clerk.get("a", revision=seen)
        deployment.wait_for_voters(3, *recovered)
        deployment.run("down", *recovered)


def test_recovery_raises_the_revision_above_the_end_of_the_log(deployment):
    """This holds with authentication enabled and with the state on disk far behind the log."""
    deployment.up(1)
    deployment.run("user", "add", "shop", "--key", "shop.key")
    deployment.run("auth", "enable")
    with Clerk(deployment.directory / "config.yaml") as clerk:
        clerk.call(raise_revision(2**55))
    deployment.run("fault", "crash", "node1")
    deployment.run("down")

    deployment.run("recover", "node1", "--yes")

    deployment.run("up", "--detach", "--data", "data-recovered")
    refusal = pytest.raises(PermissionDenied, match=r"authentication is enabled.*cluster\.key")
    with Clerk(deployment.directory / "config.yaml") as clerk, refusal:  # it reads the old key
        clerk.get("a")
    deployment.run("down", "--data", "data-recovered")
    shutil.rmtree(deployment.directory / "data")
    (deployment.directory / "data-recovered").rename(deployment.directory / "data")
    deployment.run("up", "--detach")
    assert json.loads(deployment.run("backup", "create", "file", "--json"))["revision"] > 2**55


def test_recovery_from_damaged_data_fails_and_its_directory_cannot_be_started(deployment):
    """The error does not suggest `rebuild`, because there is no majority to resync from."""
    deployment.up(1)
    with Clerk(deployment.directory / "config.yaml") as clerk:
        clerk.put("a", "intact")
        deployment.run("node", "restart", "node1")
        clerk.append("a", "!")
    deployment.run("fault", "crash", "node1")
    deployment.run("down")
    state = deployment.directory / "data/node1/state/data.mdb"
    intact = state.read_bytes()
    state.write_bytes(intact.replace(b"intact", b"broken"))

    assert "recover from another node" in deployment.run("recover", "node1", "--yes", code=2)

    for start in ("up", "--detach"), ("node", "run", "node1"), ("key", "create"):
        assert "did not finish" in deployment.run(*start, "--data", "data-recovered", code=2)
    state.write_bytes(intact)
    deployment.run("recover", "node1", "--yes")
    assert (deployment.directory / "data-recovered/.gitignore").read_text().endswith("\n*\n")
    deployment.run("wipe", "--yes", "--data", "data-recovered")
    assert not (deployment.directory / "data-recovered").exists()


def test_inspecting_a_survivor_finds_damage_that_replaying_its_log_does_not(deployment):
    deployment.up(1)
    with Clerk(deployment.directory / "config.yaml") as clerk:
        clerk.put("a", "intact")
    deployment.run("down")
    state = deployment.directory / "data/node1/state/data.mdb"
    state.write_bytes(state.read_bytes().replace(b"intact", b"broken"))

    assert "recover from another node" in deployment.run("recover", "node1", code=2)
