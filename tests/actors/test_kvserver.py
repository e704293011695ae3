"""The KVServer actor's accounting of large responses and slow frames, and its timing of writes."""

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import zmq

from kvorum.actors.connections.inbox import Inbox
from kvorum.actors.connections.large_responses import LargeResponses
from kvorum.actors.kvserver.actor import TIMED_FRAME_BYTES_MIN, KVServerActor
from kvorum.host.audit import AuditLog
from kvorum.host.logging import EventLog
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Bound, Key
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.scan import PAGE_KEYS, Scan
from kvorum.kv.region.shared import LARGE_BYTES, UNSENT_BYTES_MAX
from kvorum.kv.server.server import Server
from kvorum.messages import local_codec
from kvorum.messages.client import KEY_BYTES_LIMIT, STALE, ReadRequest
from kvorum.messages.client_codec import OPERATIONS_MAX, encode
from kvorum.messages.local import Committed, RoleChanged
from kvorum.net.keys import ClusterKey
from tests.kv.conftest import Node, fill

KEY = ClusterKey("cluster", b"secret")


@contextmanager
def actor_of(server: Server, directory: Path) -> Iterator[KVServerActor]:
    context, log = zmq.Context(), EventLog("node1", "error", "human")
    audit = AuditLog(directory, "node1", 4_096, log, server.audit)
    try:
        with closing(
            KVServerActor(context, server, ("127.0.0.1", 0), lambda: KEY, 1, log, audit)
        ) as actor:
            yield actor
    finally:
        context.destroy(linger=0)


@pytest.mark.parametrize("value_bytes", [1, 30, 100])
def test_a_response_is_refunded_even_if_it_is_smaller_than_estimated(value_bytes, tmp_path):
    node = Node()
    fill(node.store, {b"%d" % number: bytes(value_bytes) for number in range(PAGE_KEYS)})
    scan = encode_operation(Scan(Bound(b""), Bound(b""), 0, PAGE_KEYS, 0))
    with actor_of(node.server, tmp_path) as actor:
        node.server.on_frame(b"gone", encode(ReadRequest(1, STALE, (scan,))))
        actor.flush()
        actor.flush()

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


@pytest.mark.parametrize(
    ("last_key", "counts"),
    [(b"key", []), (bytes(KEY_BYTES_LIMIT + 1), ["slow"]), (7, ["malformed", "slow"])],
    ids=["admitted", "refused", "malformed"],
)
def test_a_large_read_counts_against_its_connection_unless_it_is_admitted(
    tmp_path, monkeypatch, last_key, counts
):
    counted: list[str] = []
    monkeypatch.setattr(Inbox, "on_decoded", lambda *_: counted.append("slow"))
    monkeypatch.setattr(Inbox, "on_malformed", lambda *_: counted.append("malformed"))
    keys = [b"user%06d/profile" % number for number in range(OPERATIONS_MAX - 1)]
    gets = tuple(encode_operation(Get(Key(key))) for key in [*keys, last_key])
    frame = encode(ReadRequest(1, STALE, gets))
    assert len(frame) >= TIMED_FRAME_BYTES_MIN

    with actor_of(Node().server, tmp_path) as actor:
        *_, on_client = actor.sockets().values()
        on_client([b"reader", frame])

    assert counted == counts


def test_a_batch_is_timed_by_the_messages_of_its_own_region(tmp_path):
    server = Node().server
    with actor_of(server, tmp_path) as actor:
        on_raft, *_ = actor.sockets().values()
        server.metrics.on_proposed(0, region=5)

        on_raft([local_codec.encode([RoleChanged(6, "follower", 0, 2), Committed(6, 2, ())])])
        actor.flush()
        assert server.metrics.timed_region == 5
        on_raft([local_codec.encode([Committed(5, 2, ())])])
        actor.flush()
        assert server.metrics.timed_region is None
