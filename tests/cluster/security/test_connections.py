"""More idle connections than a node has file descriptors."""

import resource
import socket
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from kvorum.platforms.descriptors import DESCRIPTORS_RESERVED
from tests.cluster.harness.clients import ACKNOWLEDGED, put
from tests.cluster.harness.cluster import HOST
from tests.support.needs import needs_prlimit
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

DESCRIPTORS = 2 * DESCRIPTORS_RESERVED


@needs_prlimit
def test_silent_connections_do_not_crash_a_node(make_cluster):
    """Each one holds a descriptor for up to 2 s, while libzmq waits for its handshake."""
    cluster = make_cluster(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    for node in cluster.nodes.values():
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    with ExitStack() as attackers:

        def flood(node_id: int) -> bool:
            has_noticed = partial(cluster.has_logged, node_id, "flooded by clients")
            # On a busy machine, the first connections may time out before the last are accepted.
            if has_noticed():
                return True
            for _ in range(DESCRIPTORS):
                attacker = attackers.enter_context(socket.socket())
                attacker.setblocking(False)
                with suppress(BlockingIOError):
                    attacker.connect((HOST, cluster.nodes[node_id].client_port))
            return bool(until(has_noticed, 5.0, ok=True))

        for node_id in cluster.ids:
            until(partial(flood, node_id))
        assert put(cluster, b"key", b"meanwhile") == ACKNOWLEDGED
    cluster.caught_up()
