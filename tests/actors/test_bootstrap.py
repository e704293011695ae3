"""actors/bootstrap.py: the sentences that tell people why a node does not take part."""

from random import Random

import pytest

from kvorum.actors.bootstrap import digest_of, listed, why_waiting
from kvorum.config import load
from kvorum.messages.hello import MemberStage, MemberState
from kvorum.raftstore.bootstrap import Bootstrap

NAMES = {1: "node1", 2: "node2", 3: "node3"}


def bootstrap(stage=MemberStage.WAITING):
    """Node 1, before another node has answered."""
    return Bootstrap(1, {2, 3}, 0, MemberState(11, stage, ()), Random(1))


@pytest.mark.parametrize("stage", MemberStage)
def test_who_waits_says_why(stage):
    """A node that knows whether its cluster exists has nothing to wait for."""
    assert bool(why_waiting(bootstrap(stage), 1, NAMES)) == (stage is MemberStage.WAITING)


def test_all_missing_nodes_are_named():
    """People who start nodes by hand see which are left."""
    begins = "a new cluster begins when all its nodes have met:"
    assert why_waiting(bootstrap(), 1, NAMES) == f"{begins} node2 and node3 do not answer yet"


def test_a_node_that_nobody_has_added_says_so():
    """The node was started before `kvorum member add`, so the members do not know it."""
    added = "the cluster runs without node1: `kvorum member add node1` lets it join"
    assert why_waiting(bootstrap(), 1, NAMES, members={"node2"}) == added


def test_a_fault_of_the_setup_comes_before_silent_nodes():
    """A node with another key is silent too, but waiting for it does not help."""
    waiting = bootstrap()
    waiting.mismatched.add(3)
    assert "node3 has other nodes in its config.yaml" in why_waiting(waiting, 1, NAMES)
    assert "node2 has another cluster.key" in why_waiting(waiting, 1, NAMES, {"node3", "node2"})


def test_a_list_of_names_is_a_phrase():
    """With commas and an `and`."""
    assert [listed(NAMES[node] for node in range(1, end)) for end in (2, 3, 4)] == [
        "node1",
        "node1 and node2",
        "node1, node2 and node3",
    ]


def test_only_names_and_ids_distinguish_configurations():
    """Each host may know the others by different addresses."""
    config = load(None)
    moved = tuple(node._replace(host="10.0.0.1", peer_port=1) for node in config.nodes)
    renamed = (config.nodes[0]._replace(name="other"), *config.nodes[1:])

    assert digest_of(config.with_nodes(moved[::-1])) == digest_of(config)
    assert digest_of(config.with_nodes(renamed)) != digest_of(config)
    assert digest_of(config.with_nodes(config.nodes[:2])) != digest_of(config)
