"""Operating a cluster that has a sharded space, through the `kvorum` command."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kvorum import Clerk, MembershipRejected, Unavailable, op
from kvorum.client._sync.link import perform
from kvorum.client.admin.nodes import read_peers
from kvorum.cluster.recovery import region as region_recovery
from kvorum.cluster.status import members
from kvorum.kv.clerk.op.admin import set_member, set_outage
from kvorum.messages.client import LINEARIZABLE, STALE, ErrorResponse, ReadRequest, WriteRequest
from kvorum.messages.errors import ErrorCode
from tests.cluster.harness.deployment import COMMAND_S, Deployment
from tests.cluster.harness.raw_clerk import GET, PUT, RawClerk
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

VALUES = {b"%c/%d" % (letter, number): b"%d" % number for letter in b"az" for number in range(50)}


class Sharded(Deployment):
    """A deployment with helpers for its sharded spaces."""

    def fill(self, space: str, replicas: int) -> None:
        with self.clerk() as clerk:
            clerk.create_space(space, sharded=True, shard_separator="/", replicas=replicas)
            clerk.space(space).batch(op.put(*item) for item in VALUES.items())

    def read(self, space: str) -> dict[bytes, bytes]:
        with self.clerk() as clerk:
            return {item.key: item.value for item in clerk.space(space).scan()}

    def regions(self, space: str, *options: str) -> list[dict[str, Any]]:
        listed = json.loads(self.run("region", "list", "--json", *options))["regions"]
        return [region for region in listed if region["space"] == space]

    def place(self, space: str, *nodes: str) -> str:
        """Move the only region of a space to these nodes, and return its ID."""
        (region,) = self.regions(space)
        sources, targets = set(region["peers"]) - set(nodes), set(nodes) - set(region["peers"])
        for source, target in zip(sources, targets, strict=True):
            self.run("region", "move", str(region["id"]), source, target)
        return str(region["id"])


@pytest.fixture
def sharded(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Sharded]:
    """Nodes that move no region unless they have to."""
    nodes = getattr(request, "param", 3)
    with closing(Sharded(tmp_path)) as deployment:
        deployment.up(nodes, regions={"balance": False}, web={"access": "none"})
        yield deployment


@pytest.mark.slow
def test_regions_survive_changes_of_the_members(sharded):
    sharded.fill("orders", replicas=3)
    sharded.run("region", "split", "orders", "m/")
    sharded.run("member", "add", "node4")  # it replays the placement of the regions from the log
    region = str(sharded.regions("orders")[0]["id"])
    assert "moved" in sharded.run("region", "move", region, "node1", "node4")
    assert "moved" not in sharded.run("region", "move", region, "node1", "node4")
    sharded.run("region", "transfer", region, "node4")
    assert "node1 has no replica" in sharded.run("region", "transfer", region, "node1", code=2)

    for name in ("node2", "node3"):  # together, they are a majority of both regions
        sharded.run("member", "rebuild", name)
        assert all("missing" not in each["peer_states"] for each in sharded.regions("orders"))
    assert "removed node4" in sharded.run("member", "remove", "node4")
    sharded.run("node", "restart")

    assert [each["peers"] for each in sharded.regions("orders")] == [
        ["node1", "node2", "node3"]
    ] * 2
    assert sharded.read("orders") == VALUES
    assert "damaged" not in sharded.run("logs", "--lines", "10000")


@pytest.mark.parametrize("sharded", [5], indirect=True)
def test_the_cluster_rejects_an_outage_that_a_region_would_not_survive(sharded):
    sharded.fill("orders", replicas=3)
    region = int(sharded.place("orders", "node1", "node2", "node5"))
    sharded.run("node", "stop", "node5")
    with sharded.clerk() as clerk:
        new_address = set_member(2, "node2", "127.0.0.1:1", "127.0.0.1:2")
        for request in set_outage(2, active=True), new_address:
            with pytest.raises(MembershipRejected) as error:
                clerk.call(request)
            assert (error.value.code, error.value.limit) == (ErrorCode.REGION_AT_RISK, region)
        clerk.call(set_outage(3, active=True))  # it holds no replica
    until(lambda: "repair waits: a node is down" in sharded.run("region", "list"), COMMAND_S)


def test_a_stop_does_not_count_on_a_node_that_is_about_to_stop(sharded):
    sharded.fill("orders", replicas=3)
    with sharded.clerk() as clerk:
        until(lambda: clerk.admin.regions("orders")[0].is_settled, COMMAND_S)
        clerk.call(set_outage(3, active=True, force=True))  # as a rebuild does before its stop
        assert "being moved or rebuilt" in sharded.run("node", "stop", "node1", code=2)
        clerk.call(set_outage(3, active=False))

    command = [sys.executable, "-m", "kvorum.launcher", "node", "stop"]
    with (
        subprocess.Popen([*command, "node1"], cwd=sharded.directory) as first,
        subprocess.Popen([*command, "node2"], cwd=sharded.directory) as second,
    ):
        assert {first.wait(COMMAND_S), second.wait(COMMAND_S)} == {0, 2}
    assert sharded.read("orders") == VALUES


@pytest.mark.parametrize("sharded", [1], indirect=True)
def test_a_rolling_restart_checks_the_regions_on_the_learners_of_a_single_voter(sharded):
    sharded.fill("single", replicas=1)
    sharded.run("member", "add", "node2", "--learner")
    sharded.run("node", "restart")
    region = sharded.place("single", "node2")

    assert f"region {region} would" in sharded.run("node", "restart", code=2)


def test_regions_without_a_quorum_are_reported_and_recovered(sharded, monkeypatch):
    sharded.fill("pair", replicas=2)
    sharded.fill("single", replicas=1)
    pair, single = sharded.place("pair", "node1", "node3"), sharded.place("single", "node3")
    assert "does not need recovery" in sharded.run("region", "recover", pair, "node1", code=2)
    with monkeypatch.context() as patch:  # a refusal need not wait for late responses
        patch.setattr(members, "GRACE_S", 0.3)
        assert f"regions {pair}, {single}" in sharded.run("node", "stop", "node3", code=2)
        assert f"region {pair} would" in sharded.run("member", "rebuild", "node1", code=2)
        assert f"region {pair} would" in sharded.run("node", "restart", code=2)

    sharded.run("node", "stop", "node3", "--force")
    until(lambda: sharded.regions("pair")[0]["leader"] is None, COMMAND_S)
    with sharded.clerk() as clerk, pytest.raises(Unavailable, match=f"for region {single} "):
        clerk.space("single").get("a/1", timeout=2)
    status = json.loads(sharded.run("status", "--json", code=1))
    assert status["regions"]["leaderless"] == [int(pair), int(single)]
    assert "member remove" in sharded.run("region", "recover", pair, "node1", "--yes", code=2)
    removal = json.loads(sharded.run("member", "remove", "node3", "--json", code=1))
    assert "kvorum region recover" in removal["message"]
    assert "draining" in sharded.run("member", "list")
    assert "being removed" in sharded.run("member", "rebuild", "node3", code=2)

    monkeypatch.setattr(region_recovery, "GRACE_S", 0)
    assert "Add --yes" in sharded.run("region", "recover", pair, "node1", code=2)
    sharded.run("region", "recover", pair, "node1", "--yes")
    assert "was recovered" in sharded.run("region", "recover", pair, "node1", "--yes")
    assert "--empty" in sharded.run("region", "recover", single, "node2", "--yes", code=2)
    sharded.run("region", "recover", single, "node2", "--empty", "--yes")

    assert (sharded.read("pair"), sharded.read("single")) == (VALUES, {})
    assert "removed node3" in sharded.run("member", "remove", "node3")


@pytest.mark.parametrize("sharded", [5], indirect=True)
def test_a_survivor_that_missed_a_split_is_recovered_and_removed_nodes_stay_out(
    sharded, monkeypatch
):
    lost, old_data = ("node2", "node3"), sharded.directory / "old"
    sharded.fill("orders", replicas=3)
    parent = sharded.place("orders", "node1", *lost)
    sharded.run("region", "transfer", parent, "node1")  # so that it has all keys
    sharded.run("member", "transfer", "node4")
    sharded.run("node", "stop", "node1")
    with sharded.clerk() as clerk:
        clerk.admin.split_region("orders", "m/")
        lost_revision = clerk.space("orders").put("z/lost", "")
        child = clerk.admin.regions("orders")[1].id
    for name in lost:
        sharded.run("fault", "crash", name)
        shutil.copytree(sharded.directory / "data" / name, old_data / name)
    sharded.run("node", "start", "node1")
    with sharded.clerk() as clerk:
        for node in (2, 3):  # `member remove` would wait in vain for the regions to move
            clerk.admin.remove_member(node)
        survivor = clerk.target.endpoints[0]
        until(
            lambda: any(each.applied_index for each in perform(clerk, read_peers(survivor))),
            COMMAND_S,
        )

    monkeypatch.setattr(region_recovery, "GRACE_S", 0)
    refusal = sharded.run("region", "recover", str(child), "node1", "--empty", "--yes", code=2)
    assert f"in region {parent}" in refusal
    sharded.run("region", "recover", parent, "node1", "--yes")

    assert [(each["start"], each["end"]) for each in sharded.regions("orders")] == [("", "")]
    assert sharded.read("orders") == VALUES
    until(lambda: not sharded.members().keys() & lost, COMMAND_S)

    # Together, the removed nodes are a majority of the child, and know nothing of the recovery.
    shutil.copy(sharded.directory / "data/cluster.key", old_data)
    with sharded.unsupervised(lost, "--data", str(old_data)):
        for node in (2, 3):
            until(partial(has_stopped, child, sharded.endpoint(node)), COMMAND_S)

    with sharded.clerk() as clerk:
        assert clerk.space("orders").put("z/new", "") > lost_revision


def test_children_that_moved_and_were_lost_are_recovered_from_their_parent(sharded, monkeypatch):
    sharded.fill("single", replicas=1)
    parent = sharded.place("single", "node1")
    sharded.run("region", "split", "single", "m/")
    monkeypatch.setattr(region_recovery, "GRACE_S", 0)

    for lost in ("node2", "node3"):  # the second time, the recovered region is lost
        children = [str(each["id"]) for each in sharded.regions("single")]
        for child in children:
            sharded.run("region", "move", child, "node1", lost)
        with sharded.clerk() as clerk:
            lost_revision = clerk.space("single").put("z/lost", "")
            sharded.run("fault", "crash", lost)
            clerk.put("key", "")  # waits for a leader
        refusal = sharded.run("region", "recover", children[0], "node1", "--yes", code=2)
        assert f"{lost} may still have" in refusal
        shutil.rmtree(sharded.directory / "data" / lost)
        sharded.run("node", "start", lost)
        sharded.run("member", "add", lost)  # waits until it has rejoined

        refusal = sharded.run("region", "recover", children[0], "node1", "--yes", code=2)
        assert f"in region {parent}" in refusal
        sharded.run("region", "recover", parent, "node1", "--yes", "--timeout", str(COMMAND_S))

        assert sharded.read("single") == VALUES
        with sharded.clerk() as clerk:
            assert clerk.space("single").put("z/new", "") > lost_revision


def has_stopped(region: int, endpoint: str) -> bool:
    """Return whether a removed node has stopped its replica, which must not serve until then."""
    with suppress(Unavailable), Clerk(endpoint) as clerk:
        perform(clerk, read_peers(endpoint))  # fails until the node has started
        get, put = (GET, b"z/lost", 0, 0, b"orders"), (PUT, b"z/1", b"", b"orders")
        codes = set()
        with RawClerk(endpoint, COMMAND_S) as raw:
            for request in (
                ReadRequest(1, LINEARIZABLE, (get,), region),
                ReadRequest(2, STALE, (get,), region),
                WriteRequest(1, 1, 1, (put,), region),
            ):
                reply = raw.call(request)
                assert isinstance(reply, ErrorResponse)
                codes.add(reply.code)
        return codes == {ErrorCode.REGION_NOT_FOUND}
    return False


def test_recovered_cluster_keeps_the_survivors_regions_and_names_the_others(sharded, monkeypatch):
    sharded.fill("orders", replicas=3)
    sharded.run("region", "split", "orders", "m/")
    sharded.fill("single", replicas=1)
    single = sharded.place("single", "node3")
    with sharded.clerk() as clerk:
        clerk.space("orders").put("z/0", "0")  # a write that may be only in the logs
        goal = {each.id: each.peers for each in clerk.admin.regions("orders")}
        until(
            lambda: all(
                each.applied_index >= max(peer.applied_index for peer in goal[each.region])
                for each in perform(clerk, read_peers("node1"))
                if each.region in goal
            )
        )
        applied = max(each.applied_index for each in clerk.admin.statuses().values())
        until(lambda: clerk.admin.status("node1").applied_index >= applied)
    for name in ("node2", "node3", "node1"):
        sharded.run("fault", "crash", name)

    sharded.run("node", "start", "node1")
    states = [each["peer_states"] for each in sharded.regions("orders")]
    assert [each[1:] for each in states] == [["down", "down"]] * 2
    assert all(each[0] in ("voter", "joining") for each in states)
    assert json.loads(sharded.run("region", "list", "--json"))["stale"]
    sharded.run("down")

    lost = f"LOST: region {single}, all keys of space single, which was on node3"
    assert lost in sharded.run("recover", "node1", code=2)
    assert lost in sharded.run("recover", "node1", "--yes")
    monkeypatch.setenv("KVORUM_DATA", str(sharded.directory / "data-recovered"))
    sharded.run("up", "--detach")

    assert sharded.read("orders") == VALUES
    with sharded.clerk(timeout=0.5) as clerk, pytest.raises(Unavailable):
        clerk.space("single").get("a/0")
    sharded.wait_for_voters(3)
    until(
        lambda: [each["peer_states"] for each in sharded.regions("orders")] == [["voter"] * 3] * 2,
        COMMAND_S,
    )
    monkeypatch.setattr(region_recovery, "GRACE_S", 0)
    sharded.run("region", "recover", single, "node1", "--empty", "--yes")
    assert sharded.read("single") == {}
