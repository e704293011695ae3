"""More connections than a node has descriptors for, all from strangers who say nothing."""

import socket
from contextlib import ExitStack, suppress
from functools import partial
from resource import RLIMIT_NOFILE, prlimit

from kvorum.actors.host.resources import DESCRIPTORS_RESERVED, raise_descriptor_limit
from tests.cluster.harness.clients import ACKNOWLEDGED, put
from tests.cluster.harness.cluster import HOST, until

DESCRIPTORS = 2 * DESCRIPTORS_RESERVED


def test_silent_connections_do_not_end_a_node(make_cluster):
    """O3: libzmq waits 2 s for a handshake, and holds a descriptor meanwhile."""
    raise_descriptor_limit()
    cluster = make_cluster(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    for node in cluster.nodes.values():
        prlimit(node.pid, RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    with ExitStack() as strangers:
        for node in cluster.nodes.values():
            for _ in range(DESCRIPTORS):
                stranger = strangers.enter_context(socket.socket())
                stranger.setblocking(False)
                with suppress(BlockingIOError):
                    stranger.connect((HOST, node.client_port))
        for at in cluster.ids:
            until(partial(cluster.has_logged, at, "flooded by clients"))
        assert put(cluster, b"key", b"meanwhile") == ACKNOWLEDGED
    cluster.caught_up()
