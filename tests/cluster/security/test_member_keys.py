"""K7: at the port for nodes only members are believed, and each one only as itself."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from kvorum.actors.net.keys import CurveKeys, make_key
from kvorum.actors.net.member_key import create_member_key, read_member_keys
from kvorum.cli.kvorum import main as launcher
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
from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS, Cluster, stays, until
from tests.cluster.harness.raw_clerk import RawClerk

ABSURD_TERM = 2**63 - 1
A_WHILE_S = 1.0


def test_a_stranger_at_the_port_for_nodes_changes_nothing(make_cluster, tmp_path):
    """K7: without authentication, one forged message ended all elections."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    (home := tmp_path / "stranger").mkdir()
    incarnation = create_member_key(home)
    of_another_cluster = read_member_keys(home, incarnation, make_key(home))
    with_cluster_key = read_member_keys(home, incarnation, cluster.key)

    with unharmed(cluster) as connections:
        for keys in (None, of_another_cluster, with_cluster_key):
            for target in cluster.ids:
                member = target % 3 + 1
                forge(connections, cluster, keys, member, target)
                forge(connections, cluster, keys, member + incarnation * NODE_IDS, target)
        for at in cluster.ids:
            until(partial(cluster.has_logged, at, "sender does not match its key"))
            until(partial(cluster.has_logged, at, "peer messages dropped"))


def test_a_member_cannot_speak_as_another_one(make_cluster):
    """The key of node1 is stolen, and the thief speaks as node2."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    with unharmed(cluster) as connections:
        forge(connections, cluster, keys_of(cluster, 1), 2, 3)
        until(partial(cluster.has_logged, 3, "sender does not match its key"))


def test_a_renewed_key_locks_out_the_old_one(make_cluster):
    """A whole disk is stolen; the cluster keeps its data and its members."""
    cluster = make_cluster(3, **SLOW_ELECTIONS)
    assert put(cluster, b"old", b"value") == ACKNOWLEDGED
    stolen = keys_of(cluster, 1)
    options = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    assert launcher.main(["key", "rotate", *options]) == 2  # the nodes would keep the old one
    cluster.stop()
    assert launcher.main(["key", "rotate", *options]) == 0
    cluster.start()

    with unharmed(cluster) as connections:
        forge(connections, cluster, stolen, 1, 2)
    assert_agreed(cluster, b"old", b"value")


@contextmanager
def unharmed(cluster: Cluster) -> Iterator[ExitStack]:
    """The cluster keeps its leader and its term, and takes writes afterwards."""
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    leader, term = cluster.leader(), cluster.term()
    cluster.caught_up()
    with ExitStack() as connections:
        yield connections
        stays(lambda: cluster.term() == term, A_WHILE_S, "the term is what it was")
    assert cluster.leader() == leader
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"later")


def forge(
    connections: ExitStack, cluster: Cluster, keys: CurveKeys | None, source: int, target: int
) -> None:
    """Send messages that would harm the cluster if the target believed them."""
    head = (0, source, target, ABSURD_TERM)
    messages: list[Message] = [
        RequestVote(*head, 99, ABSURD_TERM, leadership_transfer=True),
        Heartbeat(*head, 0, 0),
        TimeoutNow(*head),
        AppendEntries(*head, 0, 0, 99, (Entry(ABSURD_TERM, COMMAND, b"forged"),) * 99),
    ]
    incarnations = (
        incarnation_of(source, ()) or stored_incarnation(cluster, source),
        stored_incarnation(cluster, target),
    )
    port = f"{HOST}:{cluster.nodes[target].peer_port}"
    connection = connections.enter_context(RawClerk(port, key=keys))
    connection.send_bytes(
        *pack_messages(cluster.key.cluster, source, target, incarnations, messages)
    )


def stored_incarnation(cluster: Cluster, at: int) -> int:
    """The birth number of this node's directory."""
    return int(json.loads((cluster.data(at) / "member").read_text().splitlines()[0])["incarnation"])


def keys_of(cluster: Cluster, at: int) -> CurveKeys:
    """The keys with which this node connects."""
    return read_member_keys(cluster.data(at), stored_incarnation(cluster, at), cluster.key)
