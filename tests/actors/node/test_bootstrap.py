"""The messages that explain why a node is waiting to bootstrap."""

from random import Random

import pytest

from kvorum.actors.node.bootstrap import bootstrap_wait_reason, join_names
from kvorum.actors.node.ports import config_digest
from kvorum.config import load
from kvorum.messages.hello import MemberStage, MemberState
from kvorum.raftstore.bootstrap import Bootstrap

NAMES = {1: "node1", 2: "node2", 3: "node3"}


def bootstrap(stage=MemberStage.WAITING):
    """Return node 1's state before any other node has responded."""
    return Bootstrap(1, {2, 3}, 0, MemberState(11, stage, ()), Random(1))


@pytest.mark.parametrize("stage", MemberStage)
def test_only_a_waiting_node_has_a_reason(stage):
    assert bool(bootstrap_wait_reason(bootstrap(stage), 1, NAMES)) == (stage is MemberStage.WAITING)


def test_all_missing_nodes_are_named():
    prefix = "bootstrapping a new cluster requires all nodes:"
    waiting = bootstrap()
    assert "run `kvorum bootstrap`" in bootstrap_wait_reason(waiting, 1, NAMES)
    waiting.permit()
    assert bootstrap_wait_reason(waiting, 1, NAMES) == f"{prefix} waiting for node2 and node3"


def test_a_node_that_was_never_added_says_how_to_add_it():
    expected = "node1 is not a member of the running cluster: run `kvorum member add node1`"
    assert bootstrap_wait_reason(bootstrap(), 1, NAMES, running={"node2"}) == expected


def test_a_member_that_lost_its_data_says_that_it_joins_by_itself():
    reason = bootstrap_wait_reason(bootstrap(), 1, NAMES, running={"node2"}, members={1, 2, 3})
    assert "joins by itself" in reason


def test_configuration_errors_are_reported_before_silent_nodes():
    """A node with the wrong cluster key also looks silent, but waiting for it would not help."""
    waiting = bootstrap()
    waiting.mismatched.add(3)
    assert "node3 and node1 list different nodes" in bootstrap_wait_reason(waiting, 1, NAMES)
    assert "node2 has a different cluster.key" in bootstrap_wait_reason(
        waiting, 1, NAMES, {"node3", "node2"}
    )


def test_names_are_joined_as_an_english_list():
    assert [join_names(NAMES[node] for node in range(1, end)) for end in (2, 3, 4)] == [
        "node1",
        "node1 and node2",
        "node1, node2 and node3",
    ]


def test_only_names_and_ids_distinguish_configurations():
    """Each host may reach the others at different addresses."""
    config = load(None)
    moved = tuple(node._replace(host="10.0.0.1", peer_port=1) for node in config.nodes)
    renamed = (config.nodes[0]._replace(name="other"), *config.nodes[1:])

    assert config_digest(config.with_nodes(moved[::-1])) == config_digest(config)
    assert config_digest(config.with_nodes(renamed)) != config_digest(config)
    assert config_digest(config.with_nodes(config.nodes[:2])) != config_digest(config)
