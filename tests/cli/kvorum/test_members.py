"""How the supervisor follows the membership, and which changes are rejected."""

import json
from collections.abc import Iterator
from functools import partial

import pytest

from kvorum.cli.kvorum.screen import config_differences, headline, status_object
from kvorum.client.admin.monitor import ClusterStatus
from kvorum.cluster.operations import safety
from kvorum.cluster.status.members import LocalMonitor
from kvorum.cluster.status.regions import RegionMap
from kvorum.config import ConfigError, NodeAddress, local_nodes
from kvorum.host.members_file import KnownMembers, read_members_file, write_members_file
from kvorum.kv.server.admin import JOINING
from kvorum.messages.client import ListedMember
from kvorum.net.keys import make_key
from tests.cli.kvorum.sandbox import set_members
from tests.cli.kvorum.statuses import listed, snapshot, with_statuses
from tests.support.waiting import until

pytestmark = pytest.mark.slow

INITIAL = local_nodes(7100, 3)
NODE4 = NodeAddress("node4", 4, "127.0.0.1", 7104, 7204)


def test_known_members_track_added_moved_and_removed_nodes():
    known, moved = KnownMembers("id"), INITIAL[1]._replace(client_port=9)
    reported = [ListedMember(1, "removed", "", "", ""), listed(moved), listed(NODE4, "joining")]

    known = known.merge(reported, INITIAL)

    assert known.nodes(INITIAL) == (moved, INITIAL[2], NODE4)
    known = known.merge([listed(INITIAL[0]), listed(NODE4, "removed")], known.nodes(INITIAL))
    assert known.nodes(INITIAL) == (INITIAL[0], moved, INITIAL[2])
    assert known.removed == (NODE4,)


@pytest.mark.parametrize("name", ["../../home", "launcher", ""])
def test_member_with_an_invalid_name_is_ignored(name):
    """A client can write any name, and it would become a directory."""
    reported = listed(NODE4)._replace(name=name)
    assert KnownMembers("id").merge([reported], INITIAL) == KnownMembers("id")


def test_corrupt_members_file_is_rejected(tmp_path):
    """Falling back to config.yaml could bootstrap a new cluster from nodes that were removed."""
    known = KnownMembers(make_key(tmp_path).cluster, (NODE4,), INITIAL)
    write_members_file(tmp_path, known)
    assert read_members_file(tmp_path) == known

    file = tmp_path / "members.json"
    whole = file.read_bytes()
    flipped = [bytearray(whole) for _ in whole]
    for place, copy in enumerate(flipped):
        copy[place] ^= 1 << place % 8
    for damaged in (b"", whole[:-5], *flipped):
        file.write_bytes(damaged)
        with pytest.raises(ConfigError, match="is corrupt"):
            read_members_file(tmp_path)


def test_unreadable_data_directory_says_which_user_to_be(tmp_path, monkeypatch):
    def deny(_path):
        raise PermissionError

    monkeypatch.setattr("pathlib.Path.read_text", deny)
    with pytest.raises(ConfigError, match="as the user that runs the node"):
        read_members_file(tmp_path)


def test_no_cluster_is_bootstrapped_next_to_data_of_unknown_nodes(sandbox, capsys):
    """This happens if members.json is lost after all initial members were removed."""
    (sandbox.data / "node7").mkdir(parents=True)
    (sandbox.data / "node7" / "member").touch()

    assert sandbox.up() == 2

    assert "has data of node7 but not of any configured node" in capsys.readouterr().err


def test_supervisor_starts_moves_and_stops_members_and_remembers_them(sandbox, capsys):
    node2 = NodeAddress("node2", 2, "127.0.0.1", sandbox.base_port + 2, sandbox.base_port + 102)
    moved = node2._replace(client_port=sandbox.base_port + 3)

    def runs_at(*clients: str) -> bool:
        capsys.readouterr()
        sandbox.run("status", "--json")
        nodes = json.loads(capsys.readouterr().out)["nodes"]
        return tuple(node["client"] for node in nodes if node["alive"]) == clients

    assert sandbox.up() == 0
    first = f"127.0.0.1:{sandbox.base_port + 1}"
    for address in (node2, moved):
        set_members(sandbox, listed(address))
        until(partial(runs_at, first, address.client), what="node2 is there")
    assert sandbox.run("down") == 0
    assert sandbox.up() == 0
    until(partial(runs_at, first, moved.client), what="node2 is there again")

    set_members(sandbox, listed(moved, "removed"))

    until(lambda: "node2 stopped" in sandbox.log().rpartition("is up")[2], what="node2 stops")
    assert runs_at(first)
    assert read_members_file(sandbox.data).removed == (moved,)
    assert sandbox.run("logs", "node2") == 0
    assert sandbox.run("down") == 0
    assert sandbox.run("wipe", "--yes") == 0
    assert [path.name for path in sandbox.data.iterdir()] == ["listed.json"]


def test_impossible_changes_are_rejected(sandbox, capsys):
    """Covers an unreachable address and a non-empty data directory."""
    (sandbox.data / "photos/2026").mkdir(parents=True)
    set_members(sandbox, ListedMember(1, "voter", "", "", ""))
    assert sandbox.up() == 0

    assert sandbox.run("member", "move", "node1", "203.0.113.9:7101", "--force") == 2
    assert "at the loopback address" in capsys.readouterr().err
    assert sandbox.run("member", "add", "photos") == 2
    assert "is not empty" in capsys.readouterr().err


def test_cluster_starts_without_its_learners(sandbox):
    """Otherwise a node whose addition failed could never be removed."""
    learner = local_nodes(sandbox.base_port, 2)[1]
    sandbox.set_behaviour("node2", "refuse its port is taken")
    write_members_file(sandbox.data, KnownMembers(make_key(sandbox.data).cluster, (learner,)))
    set_members(sandbox, listed(learner, "joining"))
    assert sandbox.up() == 0


def test_status_shows_the_membership_of_raft_not_of_the_config():
    reported = listed(INITIAL[0]), listed(INITIAL[1], "learner"), listed(NODE4)
    view = snapshot(3, 1, 2, 3)._replace(
        listed={each.node: each for each in reported}, configured=INITIAL
    )

    assert str(headline(view)).endswith("2 of 2 nodes up")
    kinds = [
        node["member"]
        for node in json.loads(json.dumps(status_object(view, RegionMap(view))))["nodes"]
    ]
    assert kinds == ["voter", "learner", "non-member"]
    assert list(config_differences(view)) == [
        "node3 is configured but not a member: run `kvorum member add node3`",
        "node4 at 127.0.0.1:7104 is a member but is not configured: add it to the config file",
    ]


@pytest.mark.parametrize(
    ("cluster", "is_safe"),
    [
        (snapshot(1, 1), False),
        (snapshot(2, 1, 2), False),
        (snapshot(3, 1, 2, 3), True),
        (snapshot(3, 1, 2), False),
        (snapshot(5, 1, 2, 3, 4), True),
        (snapshot(5, 2, 3, 4), True),
    ],
)
def test_restart_that_risks_the_quorum_is_rejected(cluster, is_safe):
    assert (safety.restart_risk(cluster, 1, "node1") == "") is is_safe


def test_node_that_responds_late_is_not_considered_down():

    class Late(LocalMonitor):
        def __init__(self, *seen: ClusterStatus) -> None:
            self._seen = seen

        def poll_for(self, _: float) -> Iterator[ClusterStatus]:
            for status in self._seen:
                self._latest = status
                yield status

        def read(self) -> ClusterStatus:
            return self._latest

    risk = partial(safety.restart_risk, node_id=1, name="node1")
    assert Late(snapshot(3, 1, 2), snapshot(3, 1, 2, 3)).persistent(risk) == ""
    assert "only 1 of 3 voters are healthy" in Late(
        snapshot(3, 1, 2), snapshot(3, 1, 2)
    ).persistent(risk)


@pytest.mark.parametrize("reported", [{"reason": "it has no data yet"}, {"leader": 0}])
def test_voter_that_responds_but_cannot_vote_does_not_count(reported):
    """It has lost its disk or is partitioned. Wiping a second node would destroy the cluster."""
    cluster = snapshot(3, 1, 2, 3)
    changed = {
        2: cluster.statuses[2]._replace(role="leader"),
        3: cluster.statuses[3]._replace(**reported),
    }
    cluster = with_statuses(cluster, {**cluster.statuses, **changed})

    assert safety.restart_risk(cluster, 1, "node1")


@pytest.mark.parametrize("reported", [{"reason": JOINING}, {"role": "waiting"}])
def test_empty_voter_does_not_count_while_there_is_no_leader(reported):
    """A voter with an empty disk is recognized by its role, even before it reports a reason."""
    cluster = snapshot(3, 1, 2, 3)
    empty = cluster.statuses[3]._replace(**reported)
    cluster = with_statuses(cluster, {**cluster.statuses, 3: empty})

    assert cluster.waiting == {3}
    assert safety.restart_risk(cluster, 1, "node1")
