"""The peer port accepts messages only from members, each authenticated by its own key."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import pytest
import zmq

from kvorum.actors.connections.member_key import create_member_key, read_member_keys
from kvorum.messages.envelope import pack_messages
from kvorum.messages.hello import NODE_IDS, incarnation_of
from kvorum.messages.peer import (
    COMMAND,
    AppendEntries,
    Entry,
    Heartbeat,
    Message,
    RequestVote,
    TimeoutNow,
)
from kvorum.messages.regions import peer_id
from kvorum.net.keys import CurveKeys, make_key
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS, Cluster
from tests.cluster.harness.raw_clerk import RawClerk
from tests.cluster.harness.regions import ShardedSpace
from tests.support.waiting import stays, until

pytestmark = pytest.mark.exhaustive

ABSURD_TERM = 2**63 - 1
OBSERVE_S = 1.0


def test_forged_messages_from_a_non_member_have_no_effect(make_cluster, tmp_path):
    """Without authentication, one message with the maximum term would block all elections."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    (directory := tmp_path / "attacker").mkdir()
    incarnation = create_member_key(directory)
    foreign_keys = read_member_keys(directory, incarnation, make_key(directory))
    with_cluster_key = read_member_keys(directory, incarnation, cluster.key)

    with assert_undisturbed(cluster) as connections:
        for keys in (None, foreign_keys, with_cluster_key):
            for target in cluster.ids:
                member = target % 3 + 1
                forge(connections, cluster, keys, member, target)
                forge(connections, cluster, keys, member + incarnation * NODE_IDS, target)
        for node_id in cluster.ids:
            until(partial(cluster.has_logged, node_id, "peer is impersonating another node"))
            until(partial(cluster.has_logged, node_id, "peer messages dropped"))


def test_a_non_member_cannot_impersonate_the_peer_of_a_region(make_cluster, tmp_path):
    """The attacker has `cluster.key`, and claims to be a new incarnation of the leader's node."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    (directory := tmp_path / "attacker").mkdir()
    incarnation = create_member_key(directory)
    keys = read_member_keys(directory, incarnation, cluster.key)

    with ShardedSpace(cluster) as space, ExitStack() as connections:
        (region,) = space.settled()
        # The first region's replicas have the first serial numbers.
        peers = {peer.node: peer_id(peer.node, n) for n, peer in enumerate(region.peers, 1)}
        leader = peers.pop(region.leader)
        attacker = region.leader + incarnation * NODE_IDS
        for node_id, peer in peers.items():
            heartbeat = Heartbeat(region.id, leader, peer, ABSURD_TERM, 0, 0)
            send(connections, cluster, keys, attacker, node_id, [heartbeat])
        for node_id in peers:
            until(partial(cluster.has_logged, node_id, "region message is from a non-member"))

        space.clerk.put("key", "value")
        assert all(peer.term < ABSURD_TERM for peer in space.settled()[0].peers)


@pytest.mark.slow
def test_a_member_cannot_impersonate_another(make_cluster):
    """The attacker has node1's key and claims to be node2."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    with assert_undisturbed(cluster) as connections:
        forge(connections, cluster, member_keys(cluster, 1), 2, 3)
        until(partial(cluster.has_logged, 3, "peer is impersonating another node"))


@contextmanager
def assert_undisturbed(cluster: Cluster) -> Iterator[ExitStack]:
    """Check that the cluster keeps its leader and term, and accepts writes after the block."""
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    leader, term = cluster.leader(), cluster.term()
    cluster.caught_up()
    with ExitStack() as connections:
        yield connections
        stays(lambda: cluster.term() == term, OBSERVE_S, "the term is unchanged")
    assert cluster.leader() == leader
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"later")


def forge(
    connections: ExitStack, cluster: Cluster, keys: CurveKeys | None, source: int, target: int
) -> None:
    """Send messages that would disrupt the cluster if the target accepted them."""
    head = (0, source, target, ABSURD_TERM)
    messages: list[Message] = [
        RequestVote(*head, 99, ABSURD_TERM, leadership_transfer=True),
        Heartbeat(*head, 0, 0),
        TimeoutNow(*head),
        AppendEntries(*head, 0, 0, 99, (Entry(ABSURD_TERM, COMMAND, b"forged"),) * 99),
    ]
    send(connections, cluster, keys, source, target, messages)


def send(
    connections: ExitStack,
    cluster: Cluster,
    keys: CurveKeys | None,
    source: int,
    target: int,
    messages: list[Message],
) -> None:
    """Send messages to the peer port of node `target`, claiming to be the server `source`."""
    incarnations = (
        incarnation_of(source, ()) or stored_incarnation(cluster, source),
        stored_incarnation(cluster, target),
    )
    port = f"{HOST}:{cluster.nodes[target].peer_port}"
    connection = connections.enter_context(RawClerk(port, key=keys))
    with suppress(zmq.Again):  # the node has already refused the handshake
        connection.send_bytes(
            *pack_messages(cluster.key.cluster, source, target, incarnations, messages)
        )


def stored_incarnation(cluster: Cluster, node_id: int) -> int:
    return int(
        json.loads((cluster.data(node_id) / "member").read_text().splitlines()[0])["incarnation"]
    )


def member_keys(cluster: Cluster, node_id: int) -> CurveKeys:
    """Return the keys that this node uses to connect to the other nodes."""
    return read_member_keys(
        cluster.data(node_id), stored_incarnation(cluster, node_id), cluster.key
    )
