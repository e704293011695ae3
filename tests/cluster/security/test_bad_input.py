"""Bad input on the client and peer ports must not crash a node or grow its memory."""

import os
import socket
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from random import Random
from zlib import crc32

import msgpack
import pytest

from kvorum import Clerk, TooLarge, op
from kvorum.messages.client import (
    LINEARIZABLE,
    VERSION,
    ClientRequest,
    ErrorResponse,
    Hello,
    ReadRequest,
    StatusRequest,
    Welcome,
    WriteRequest,
)
from kvorum.messages.client_codec import encode
from kvorum.messages.envelope import pack_messages
from kvorum.messages.errors import ErrorCode
from kvorum.messages.peer import Heartbeat, RequestVote
from kvorum.net.keys import peer_port_keys
from tests.cluster.harness.clients import ACKNOWLEDGED, Client, Workload, assert_agreed, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS, Cluster, resident_bytes
from tests.cluster.harness.raw_clerk import GET, PUT, RawClerk
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

GROWTH_BYTES_MAX = 64 << 20
CONNECTIONS = 200
FLOOD_S = 5
LOW_MEMORY_LIMITS = {
    "pending_bytes_max": 4 << 20,
    "unapplied_bytes_max": 8 << 20,
    "log_trailing_entries": 10,
    "log_behind_bytes_max": 0,
    "flush_bytes": 4 << 20,
    "flush_ms": 100,
    **SLOW_ELECTIONS,
}
SIGNATURE = b"\xff" + bytes(7) + b"\x01\x7f"
GREETING = (SIGNATURE + b"\x03\x01NULL").ljust(64, b"\0")
FORGED_TERM = 1 << 40


@pytest.fixture
def cluster(make_cluster):
    """Three nodes that must still work after the test, without having grown much."""
    cluster: Cluster = make_cluster(3)
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED
    cluster.caught_up()
    pids = {node_id: cluster.nodes[node_id].pid for node_id in cluster.ids}
    before = {node_id: resident_bytes(pid) for node_id, pid in pids.items()}
    yield cluster
    assert put(cluster, b"key", b"later") == ACKNOWLEDGED
    assert_agreed(cluster, b"key", b"later")
    assert cluster.term() < FORGED_TERM
    grown = {node_id: resident_bytes(pid) - before[node_id] for node_id, pid in pids.items()}
    print("RSS grown by", {node_id: f"{size >> 20} MiB" for node_id, size in grown.items()})
    assert max(grown.values()) < GROWTH_BYTES_MAX
    assert cluster.failures() == []


def invalid_streams(rng: Random) -> list[bytes]:
    """Return byte streams that are invalid or truncated ZMTP."""
    long_frame = b"\x02" + (1 << 62).to_bytes(8, "big")
    ready = b"\x04\x1c\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"
    return [
        b"",
        b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n",
        rng.randbytes(rng.randrange(1, 2000)),
        SIGNATURE,
        GREETING,
        GREETING + rng.randbytes(500),
        GREETING + b"\x04\xff" + rng.randbytes(255),
        GREETING + ready + long_frame + bytes(10_000),
        GREETING + ready + b"\x00\x05short"[: rng.randrange(7)],
        GREETING.replace(b"\x03\x01", b"\x09\x09") + rng.randbytes(100),
        (SIGNATURE + b"\x03\x01PLAIN").ljust(64, b"\0") + rng.randbytes(100),
    ]


@pytest.mark.parametrize("port", ["client_port", "peer_port"])
def test_other_protocols_are_ignored(cluster, port):
    """Covers random bytes, HTTP, malformed and endless frames, and early disconnects."""
    rng = Random(1)
    for _ in range(CONNECTIONS // 10):
        for stream in invalid_streams(rng):
            for node in cluster.nodes.values():
                with (
                    suppress(OSError),
                    socket.create_connection((HOST, getattr(node, port))) as connection,
                ):
                    connection.sendall(stream)


def test_idle_connections_do_not_block_other_clients(cluster):
    idle = []
    for node in cluster.nodes.values():
        for port in (node.client_port, node.peer_port):
            idle += [socket.create_connection((HOST, port)) for _ in range(CONNECTIONS // 3)]
    assert put(cluster, b"key", b"meanwhile") == ACKNOWLEDGED
    for connection in idle:
        connection.close()


def invalid_requests(rng: Random) -> list[bytes]:
    """Return malformed client frames."""
    valid_frame = encode(WriteRequest(1, 1, 1, ((PUT, b"key", b"broken", None),)))
    deep = b"\x91" * 5000
    return [
        b"",
        rng.randbytes(rng.randrange(1, 1000)),
        valid_frame[: rng.randrange(len(valid_frame))],
        valid_frame + b"\0",
        bytes([valid_frame[0] ^ 1 << rng.randrange(8)]) + valid_frame[1:],
        msgpack.packb((99, 1, 2, 3)),
        msgpack.packb((-1,)),
        msgpack.packb((True, 1, 1)),
        msgpack.packb({1: 2}),
        msgpack.packb((5, -1)),
        msgpack.packb((5, 1 << 63)),
        msgpack.packb((5, "one")),
        msgpack.packb((5, 1, 1)),
        msgpack.packb((3, 1, 1, 1, ((),))),
        msgpack.packb((3, 1, 1, 1, ((99, b"k", b"v", None),))),
        msgpack.packb((3, 1, 1, 1, ((1, b"", b"v", None),))),
        msgpack.packb((3, 1, 1, 1, ((1, bytes(501), b"v", None),))),
        msgpack.packb((65, 1, 1, "kvorum", 1, "", 500, 500)),
        b"\xdd\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        deep,
    ]


@pytest.mark.slow
def test_malformed_requests_are_refused(cluster):
    """The node executes none of them, and still serves a valid request afterwards."""
    rng = Random(2)
    for node in cluster.nodes.values():
        with RawClerk(node.endpoint) as clerk:
            for _ in range(20):
                for request in invalid_requests(rng):
                    clerk.send_bytes(request)
            clerk.send_bytes(b"two", b"frames")
            clerk.send_bytes(b"", encode(StatusRequest(1)))
            replies = []
            clerk.send(Hello(4711, VERSION))
            while not (isinstance(reply := clerk.receive(), Welcome) and reply.request_id == 4711):
                assert reply is not None
                replies.append(reply)
            codes = {reply.code for reply in replies if isinstance(reply, ErrorResponse)}
            assert ErrorCode.BAD_REQUEST in codes
    for node_id in cluster.ids:
        until(partial(cluster.has_logged, node_id, "refused from clients"))
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        assert clerk.get("key") == b"value"


def test_an_unsupported_protocol_version_is_refused(cluster):
    with RawClerk(cluster.nodes[1].endpoint) as clerk:
        reply = clerk.hello(VERSION + 1)
        assert isinstance(reply, ErrorResponse)
        assert reply.code == ErrorCode.BAD_VERSION


def invalid_envelopes(rng: Random, cluster: str, target: int) -> list[bytes]:
    """Return peer frames that are malformed or come from another cluster."""
    vote = RequestVote(0, 2, target, FORGED_TERM, 1 << 30, FORGED_TERM, False)
    heartbeat = Heartbeat._make([0, 2, target, FORGED_TERM, *[1] * (len(Heartbeat._fields) - 4)])
    incarnations = (1, 1)
    valid_frame = next(iter(pack_messages(cluster, 2, target, incarnations, [vote])))
    foreign = [
        *pack_messages("another", 2, target, incarnations, [vote, heartbeat]),
        *pack_messages(cluster, 2, target + 1, incarnations, [vote]),
        *pack_messages(cluster, 9, target, incarnations, [vote]),
        *pack_messages(cluster, target, target, incarnations, [vote]),
        *pack_messages(
            cluster, target % 3 + 1, target, incarnations, [vote._replace(source=target % 3 + 1)]
        ),
    ]
    flipped = bytearray(valid_frame)
    flipped[rng.randrange(len(valid_frame))] ^= 1 << rng.randrange(8)
    old = (99, cluster, 2, target, ())
    return [
        b"",
        b"1234",
        rng.randbytes(rng.randrange(1, 1000)),
        valid_frame[: rng.randrange(len(valid_frame))],
        bytes(flipped),
        with_checksum(msgpack.packb(old)),
        with_checksum(msgpack.packb((1, cluster, 2, target, incarnations, (b"no message",)))),
        with_checksum(
            msgpack.packb((1, cluster, 2, target, incarnations, (msgpack.packb((250, 1)),)))
        ),
        with_checksum(msgpack.packb((1, cluster, 2, target, incarnations, ("text",)))),
        with_checksum(b"\x91" * 5000),
        with_checksum(b"\xdd\xff\xff\xff\xff"),
        *foreign,
    ]


def with_checksum(body: bytes) -> bytes:
    """Prefix the body with a valid checksum."""
    return crc32(body).to_bytes(4, "big") + body


def test_malformed_and_foreign_envelopes_are_dropped(cluster):
    """No node adopts their terms, and each logs that it refused them."""
    rng = Random(3)
    for node_id, node in cluster.nodes.items():
        with RawClerk(f"{HOST}:{node.peer_port}", key=peer_port_keys(cluster.key)) as attacker:
            for _ in range(50):
                for envelope in invalid_envelopes(rng, cluster.key.cluster, node_id):
                    attacker.send_bytes(envelope)
            attacker.send_bytes(b"two", b"frames")
            until(partial(cluster.has_logged, node_id, "peer frames refused"))


def test_oversized_input_is_refused(cluster):
    """A node drops oversized frames, and a clerk rejects oversized keys and values."""
    for node in cluster.nodes.values():
        for port, key in ((node.client_port, None), (node.peer_port, peer_port_keys(cluster.key))):
            with RawClerk(f"{HOST}:{port}", key=key) as clerk:
                clerk.send_bytes(bytes(64 << 20))
                assert clerk.receive(timeout_s=0.2) is None
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        with pytest.raises(TooLarge, match="16384 bytes"):
            clerk.put(bytes(16_385), b"")
        with pytest.raises(TooLarge, match="1572864"):
            clerk.put(b"key", bytes(1_572_865))
        with pytest.raises(ValueError, match="empty"):
            clerk.put(b"", b"")
        clerk.put(bytes(16_384), bytes(1 << 20))
        assert clerk.get(bytes(16_384)) == bytes(1 << 20)


def test_excess_writes_are_refused_with_bounded_memory(make_cluster):
    """Each clerk has up to 1 MiB in flight, so 42 clerks send ten times the pending limit."""
    cluster = make_cluster(3, **LOW_MEMORY_LIMITS)
    leader = cluster.nodes[cluster.leader()]
    baseline = resident_bytes(leader.pid)
    value = os.urandom(100_000)

    def put_many(client: Client, number: int, _: Random) -> None:
        client.append_together(b"many/%d/%d" % (number, len(client.attempts)), [value] * 20)
        client.attempts.clear()

    workload = Workload(cluster.endpoints(), 42, put_many)
    peak, codes = baseline, set()
    deadline = time.monotonic() + 5
    with RawClerk(leader.endpoint, timeout_s=0.05) as probe:
        while time.monotonic() < deadline and workload.acknowledged < 3000:
            reply = probe.call(WriteRequest(1, 1 << 40, 1, ((PUT, b"k", value, None),)))
            codes.add(getattr(reply, "code", None))
            peak = max(peak, resident_bytes(leader.pid))
    workload.stop()
    print(
        f"{workload.acknowledged} writes of 100 kB; RSS {baseline >> 20}, at most {peak >> 20} MiB"
    )
    assert ErrorCode.OVERLOADED in codes
    assert peak - baseline < 320 << 20
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


LARGE = WriteRequest(1, 1 << 40, 1, ((PUT, b"key", bytes(100_000), None),))
FLOODS: dict[str, ClientRequest] = {
    "tiny": ReadRequest(1, LINEARIZABLE, ((GET, b"key", 0, 0, None),)),
    "large": LARGE,
    "endless": LARGE,  # sent as frames of a single message
}


@pytest.mark.parametrize("kind", FLOODS)
def test_a_flooding_client_cannot_starve_others_or_exhaust_memory(make_cluster, tmp_path, kind):
    cluster = make_cluster(1, **LOW_MEMORY_LIMITS)
    leader = cluster.nodes[cluster.leader()]
    baseline = peak = resident_bytes(leader.pid)
    (tmp_path / "frame").write_bytes(encode(FLOODS[kind]))
    command = [sys.executable, "-m", "tests.cluster.harness.flooder", HOST, str(leader.client_port)]
    command += [str(tmp_path / "frame"), str(FLOOD_S), *(["endless"] if kind == "endless" else [])]
    flooders = [subprocess.Popen(command) for _ in range(2)]
    served = 0
    with RawClerk(leader.endpoint, timeout_s=0.2) as probe:
        while any(flooder.poll() is None for flooder in flooders):
            served += isinstance(probe.hello(), Welcome)
            peak = max(peak, resident_bytes(leader.pid))
    print(f"RSS {baseline >> 20} MiB, at most {peak >> 20} MiB; {served} others served")
    assert [flooder.wait() for flooder in flooders] == [0, 0]
    assert peak - baseline < 768 << 20
    assert served
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


def test_a_client_that_never_reads_costs_bounded_memory(make_cluster):
    """It stops getting large responses, while other clients still get all of theirs."""
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.put("long", bytes(1 << 20))
        node = cluster.nodes[1]
        baseline = peak = resident_bytes(node.pid)
        stalled_clerk = RawClerk(node.endpoint, tiny_buffers=True)
        with stalled_clerk as stalled, RawClerk(node.endpoint, timeout_s=60) as probe:
            for number in range(100):
                stalled.send(ReadRequest(number, LINEARIZABLE, ((GET, b"long", 0, 0, None),) * 15))
            for _ in range(50):
                assert isinstance(probe.hello(), Welcome)
                peak = max(peak, resident_bytes(node.pid))
            refusal = probe.call(ReadRequest(1, LINEARIZABLE, ((GET, b"long", 0, 0, None),) * 100))
            assert isinstance(refusal, ErrorResponse)
            assert refusal.code == ErrorCode.TOO_LARGE
        print(f"RSS {baseline >> 20} MiB, at most {peak >> 20} MiB for 1500 MiB of responses")
        assert peak - baseline < 256 << 20
        with clerk.pipeline() as pipeline:
            futures = [pipeline.submit(op.get("long")) for _ in range(100)]
        assert {len(future.result() or b"") for future in futures} == {1 << 20}
