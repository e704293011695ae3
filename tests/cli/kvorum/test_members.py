"""The members of a cluster as the launcher follows them, and what it refuses to change."""

import json
from collections.abc import Iterator
from functools import partial

import pytest

from kvorum.actors.host.members_file import KnownMembers, read_members_file, write_members_file
from kvorum.actors.net.keys import make_key
from kvorum.cli.kvorum.screen import NodeView, View, as_json, headline
from kvorum.client.status import Answer, Leadership
from kvorum.cluster import safety as risks
from kvorum.cluster.data_directory import changing_members
from kvorum.cluster.members import MembersPoller, PresentMembers
from kvorum.config import ConfigError, NodeAddress, local_nodes
from kvorum.kv.server.admin import JOINING
from kvorum.messages.client import ListedMember, Status
from tests.cli.kvorum.sandbox import Sandbox, until

FOUNDERS = local_nodes(7100, 3)
NODE4 = NodeAddress("node4", 4, "127.0.0.1", 7104, 7204)


def listed(address: NodeAddress, kind: str = "voter") -> ListedMember:
    """As a node lists a member whose address is replicated."""
    return ListedMember(address.node_id, kind, address.name, address.client, address.peer)


def tell(sandbox: Sandbox, *members: ListedMember) -> None:
    """Let all fake nodes list these members."""
    (sandbox.data / "new.json").write_text(json.dumps(members))
    (sandbox.data / "new.json").replace(sandbox.data / "told.json")


def test_what_is_known_of_the_members_changes_the_configuration():
    """Nodes are added, move and are removed; what nobody has changed is as configured."""
    known, moved = KnownMembers("id"), FOUNDERS[1]._replace(client_port=9)
    told = [ListedMember(1, "removed", "", "", ""), listed(moved), listed(NODE4, "joining")]

    known = known.merge(told, FOUNDERS)

    assert known.nodes(FOUNDERS) == (moved, FOUNDERS[2], NODE4)
    known = known.merge([listed(FOUNDERS[0]), listed(NODE4, "removed")], known.nodes(FOUNDERS))
    assert known.nodes(FOUNDERS) == (FOUNDERS[0], moved, FOUNDERS[2])
    assert known.removed == (NODE4,)


@pytest.mark.parametrize("name", ["../../home", "launcher", ""])
def test_a_name_that_is_none_is_no_member_here(name):
    """Any client may write one, and it would become a directory."""
    told = listed(NODE4)._replace(name=name)
    assert KnownMembers("id").merge([told], FOUNDERS) == KnownMembers("id")


def test_a_damaged_record_of_the_members_is_refused(tmp_path):
    """The configuration may have only removed nodes: empty ones would begin a new cluster."""
    known = KnownMembers(make_key(tmp_path).cluster, (NODE4,), FOUNDERS)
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


def test_no_cluster_begins_beside_the_data_of_unknown_nodes(sandbox, capsys):
    """They were added to a cluster whose members.json is lost, and all others were removed."""
    (sandbox.data / "node7").mkdir(parents=True)
    (sandbox.data / "node7" / "member").touch()

    assert sandbox.up() == 2

    assert "has data of node7, and of no node in the configuration" in capsys.readouterr().err


def test_a_supervisor_follows_the_members(sandbox, capsys):
    """It starts a node that was added, moves it and stops it; the next `up` knows all that."""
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
        tell(sandbox, listed(address))
        until(partial(runs_at, first, address.client), "node2 is there")
    assert sandbox.run("down") == 0
    assert sandbox.up() == 0
    until(partial(runs_at, first, moved.client), "node2 is there again")

    tell(sandbox, listed(moved, "removed"))

    until(lambda: "node2 stopped" in sandbox.log().rpartition("is up")[2], "node2 stops")
    assert runs_at(first)
    assert read_members_file(sandbox.data).removed == (moved,)
    assert sandbox.run("logs", "node2") == 0
    assert sandbox.run("down") == 0
    assert sandbox.run("wipe", "--yes") == 0
    assert [path.name for path in sandbox.data.iterdir()] == ["told.json"]


def test_changes_that_cannot_work_are_refused(sandbox, capsys):
    """An unreachable address, somebody's directory, and a second change at the same time."""
    (sandbox.data / "photos/2026").mkdir(parents=True)
    tell(sandbox, ListedMember(1, "voter", "", "", ""))
    assert sandbox.up() == 0

    assert sandbox.run("move", "node1", "203.0.113.9:7101", "--force") == 2
    assert "could not reach" in capsys.readouterr().err
    assert sandbox.run("add", "photos") == 2
    assert "is not empty" in capsys.readouterr().err
    with changing_members(sandbox.data):
        assert sandbox.run("rebuild", "node1") == 2
    assert "another command" in capsys.readouterr().err


def test_a_cluster_starts_without_its_learners(sandbox):
    """Else nobody could remove a node whose addition has failed."""
    learner = local_nodes(sandbox.base_port, 2)[1]
    sandbox.set_behaviour("node2", "refuse its port is taken")
    write_members_file(sandbox.data, KnownMembers(make_key(sandbox.data).cluster, (learner,)))
    tell(sandbox, listed(learner, "joining"))
    assert sandbox.up() == 0


def test_status_shows_the_members_that_raft_has():
    """K9: a node that only the configuration has, or that only learns, is not taken for a voter."""
    told = listed(FOUNDERS[0]), listed(FOUNDERS[1], "learner"), listed(NODE4)
    nodes = tuple(
        NodeView(address, None, 1, Answer(status, 0.0, None, told))
        for address, status in zip(FOUNDERS, present(3, 1, 2, 3).statuses.values(), strict=True)
    )
    view = View("kvorum", Leadership("node1", 1), nodes, ())

    assert str(headline(view)).endswith("2 of 2 nodes answer")
    kinds = [node["member"] for node in json.loads(as_json(view))["nodes"]]
    assert kinds == ["voter", "learner", "no member"]
    assert list(view.differences()) == [
        "node3 is only in the configuration: `kvorum add node3` lets it join",
        "node4 belongs to the cluster too, at 127.0.0.1:7104: write it into the configuration",
    ]


def present(voters: int, *answering: int) -> PresentMembers:
    """A cluster of so many voters, of which these answer."""
    nodes = {node.node_id: node for node in local_nodes(7100, voters)}
    kinds = {number: listed(node) for number, node in nodes.items()}
    head = (0, "kvorum")
    statuses = {
        number: Status(*head, number, f"node{number}", "follower", 1, 1, 9, 9, 9, 0, 0, 1)
        for number in answering
    }
    return PresentMembers(nodes, kinds, statuses)


@pytest.mark.parametrize(
    ("cluster", "add", "remove", "restart"),
    [
        (present(1, 1), True, False, False),
        (present(2, 1, 2), True, True, False),
        (present(3, 1, 2, 3), True, True, True),
        (present(3, 1, 2), False, False, False),
        (present(5, 1, 2, 3, 4), True, True, True),
        (present(5, 2, 3, 4), False, True, True),
    ],
)
def test_a_change_that_risks_the_majority_is_refused(cluster, add, remove, restart):
    """Of etcd's: RejectUnhealthyAdd, RejectUnhealthyRemove. Node 1 is to go, node 9 to come."""
    newcomer = NODE4._replace(node_id=9)
    assert (risks.of_another_voter(cluster, newcomer) == "") is add
    assert (risks.of_removal(cluster, 1, "node1") == "") is remove
    assert (risks.of_restart(cluster, 1, "node1") == "") is restart


def test_a_node_that_answers_late_is_not_lost():
    """On a busy machine a command would be refused for no reason."""

    class Late(MembersPoller):
        def __init__(self, *seen: PresentMembers) -> None:
            self._seen = seen

        def until(self, _: float) -> Iterator[PresentMembers]:
            yield from self._seen

    risk = partial(risks.of_removal, number=1, name="node1")
    assert Late(present(3, 1, 2), present(3, 1, 2, 3)).lasting(risk) == ""
    assert "only 1 of 2 voters answer" in Late(present(3, 1, 2), present(3, 1, 2)).lasting(risk)


@pytest.mark.parametrize("told", [{"reason": "it has no data yet"}, {"leader": 0}])
def test_a_voter_that_answers_and_cannot_vote_makes_no_majority(told):
    """It has lost its disk, or is cut off. A second empty node would end the cluster for good."""
    cluster = present(3, 1, 2, 3)
    changed = {
        2: cluster.statuses[2]._replace(role="leader"),
        3: cluster.statuses[3]._replace(**told),
    }
    cluster = cluster._replace(statuses={**cluster.statuses, **changed})

    assert risks.of_restart(cluster, 1, "node1")
    assert risks.of_removal(cluster, 1, "node1")
    assert risks.of_another_voter(cluster, NODE4)


@pytest.mark.parametrize("told", [{"reason": JOINING}, {"role": "waiting"}])
def test_an_empty_voter_does_not_count_while_nobody_leads(told):
    """In its first moments it gives no reason."""
    cluster = present(3, 1, 2, 3)
    empty = cluster.statuses[3]._replace(**told)
    cluster = cluster._replace(statuses={**cluster.statuses, 3: empty})

    assert cluster.waiting == {3}
    assert "for good" in risks.of_rebuild(cluster, 1, "node1")
