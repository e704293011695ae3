"""The KVServer actor's accounting of large responses, and its timing of writes."""

import time
from contextlib import closing

import pytest
import zmq

from kvorum.actors.connections.large_responses import LargeResponses
from kvorum.actors.kvserver.actor import KVServerActor
from kvorum.host.audit import AuditLog
from kvorum.host.logging import EventLog
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Bound
from kvorum.kv.commands.scan import PAGE_KEYS, Scan
from kvorum.kv.region.shared import LARGE_BYTES, UNSENT_BYTES_MAX
from kvorum.messages import local_codec
from kvorum.messages.client import STALE, ReadRequest
from kvorum.messages.client_codec import encode
from kvorum.messages.local import Committed, RoleChanged
from kvorum.net.keys import ClusterKey
from tests.kv.conftest import Node, fill

KEY = ClusterKey("cluster", b"secret")


@pytest.mark.parametrize("value_bytes", [1, 30, 100])
def test_a_response_is_refunded_even_if_it_is_smaller_than_estimated(value_bytes, tmp_path):
    node = Node()
    fill(node.store, {b"%d" % number: bytes(value_bytes) for number in range(PAGE_KEYS)})
    scan = encode_operation(Scan(Bound(b""), Bound(b""), 0, PAGE_KEYS, 0))
    context, log = zmq.Context(), EventLog("node1", "error", "human")
    audit = AuditLog(tmp_path, "node1", 4_096, log, node.server.audit)
    try:
        with closing(
            KVServerActor(context, node.server, ("127.0.0.1", 0), lambda: KEY, 1, log, audit)
        ) as actor:
            node.server.on_frame(b"gone", encode(ReadRequest(1, STALE, (scan,))))
            actor.flush()
            actor.flush()
    finally:
        context.destroy(linger=0)

    assert node.region.reads.operations_served == 1
    assert node.server.budgets.responses.has_capacity(b"gone", UNSENT_BYTES_MAX)


def test_medium_responses_are_dropped_until_their_client_reads_again(monkeypatch):
    monkeypatch.setattr("kvorum.kv.region.shared.UNSENT_BYTES_MAX", 2 * LARGE_BYTES)
    server, frame = Node().server, bytes(LARGE_BYTES // 4)
    responses = LargeResponses(server.budgets.responses, server.timers)
    with (
        zmq.Context() as context,
        context.socket(zmq.PAIR) as node,
        context.socket(zmq.PAIR) as client,
    ):
        node.bind("inproc://client")
        client.connect("inproc://client")

        for _ in range(100):
            responses.send_unreserved(node, b"client", frame)
            responses.release_sent()
        received = 0
        while client.poll(0):
            received += len(client.recv_multipart()[1])
        assert 2 * LARGE_BYTES <= received < 3 * LARGE_BYTES

        deadline = time.monotonic() + 30
        while not client.poll(1):
            assert time.monotonic() < deadline
            responses.release_sent()
            responses.send_unreserved(node, b"client", frame)


def test_a_batch_is_timed_by_the_messages_of_its_own_region(tmp_path):
    server = Node().server
    context, log = zmq.Context(), EventLog("node1", "error", "human")
    audit = AuditLog(tmp_path, "node1", 4_096, log, server.audit)
    try:
        with closing(
            KVServerActor(context, server, ("127.0.0.1", 0), lambda: KEY, 1, log, audit)
        ) as actor:
            on_raft, *_ = actor.sockets().values()
            server.metrics.on_proposed(0, region=5)

            on_raft([local_codec.encode([RoleChanged(6, "follower", 0, 2), Committed(6, 2, ())])])
            actor.flush()
            assert server.metrics.timed_region == 5
            on_raft([local_codec.encode([Committed(5, 2, ())])])
            actor.flush()
            assert server.metrics.timed_region is None
    finally:
        context.destroy(linger=0)
