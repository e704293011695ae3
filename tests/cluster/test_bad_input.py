"""Bad input at both ports: a node logs it, does not crash, and needs no more memory."""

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
from kvorum.actors.net.keys import peer_port_keys
from kvorum.messages.client import (
    LINEARIZABLE,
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
from tests import ROOT
from tests.cluster.harness.clients import ACKNOWLEDGED, Client, Crowd, assert_agreed, put
from tests.cluster.harness.cluster import HOST, SLOW_ELECTIONS, Cluster, resident_bytes, until
from tests.cluster.harness.raw_clerk import GET, PUT, RawClerk

GROWTH_BYTES_MAX = 64 << 20
CONNECTIONS = 200
FLOOD_S = 5
LITTLE_MEMORY = {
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
NO_SUCH_TERM = 1 << 40


@pytest.fixture
def cluster(make_cluster):
    """Three nodes; after the test they must still work, without much more memory."""
    made: Cluster = make_cluster(3)
    assert put(made, b"key", b"value") == ACKNOWLEDGED
    made.caught_up()
    pids = {at: made.nodes[at].pid for at in made.ids}
    before = {at: resident_bytes(pid) for at, pid in pids.items()}
    yield made
    assert put(made, b"key", b"later") == ACKNOWLEDGED
    assert_agreed(made, b"key", b"later")
    assert made.term() < NO_SUCH_TERM
    grown = {at: resident_bytes(pid) - before[at] for at, pid in pids.items()}
    print("RSS grown by", {at: f"{size >> 20} MiB" for at, size in grown.items()})
    assert max(grown.values()) < GROWTH_BYTES_MAX
    assert made.failures() == []


def streams(chance: Random) -> list[bytes]:
    """Bytes that are no valid ZMTP, or only its beginning."""
    long_frame = b"\x02" + (1 << 62).to_bytes(8, "big")
    ready = b"\x04\x1c\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"
    return [
        b"",
        b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n",
        chance.randbytes(chance.randrange(1, 2000)),
        SIGNATURE,
        GREETING,
        GREETING + chance.randbytes(500),
        GREETING + b"\x04\xff" + chance.randbytes(255),
        GREETING + ready + long_frame + bytes(10_000),
        GREETING + ready + b"\x00\x05short"[: chance.randrange(7)],
        GREETING.replace(b"\x03\x01", b"\x09\x09") + chance.randbytes(100),
        (SIGNATURE + b"\x03\x01PLAIN").ljust(64, b"\0") + chance.randbytes(100),
    ]


@pytest.mark.parametrize("port", ["client_port", "peer_port"])
def test_bytes_of_other_protocols_are_ignored(cluster, port):
    """Random bytes, HTTP, broken and endless frames, connections closed at any point."""
    chance = Random(1)
    for _ in range(CONNECTIONS // 10):
        for stream in streams(chance):
            for node in cluster.nodes.values():
                with suppress(OSError), socket.create_connection((HOST, getattr(node, port))) as to:
                    to.sendall(stream)


def test_idle_connections_cost_little(cluster):
    """Many connections that send nothing do not disturb other clients."""
    idle = []
    for node in cluster.nodes.values():
        for port in (node.client_port, node.peer_port):
            idle += [socket.create_connection((HOST, port)) for _ in range(CONNECTIONS // 3)]
    assert put(cluster, b"key", b"meanwhile") == ACKNOWLEDGED
    for connection in idle:
        connection.close()


def requests(chance: Random) -> list[bytes]:
    """Frames that a broken clerk may send."""
    good = encode(WriteRequest(1, 1, 1, ((PUT, b"key", b"broken", None),)))
    deep = b"\x91" * 5000
    return [
        b"",
        chance.randbytes(chance.randrange(1, 1000)),
        good[: chance.randrange(len(good))],
        good + b"\0",
        bytes([good[0] ^ 1 << chance.randrange(8)]) + good[1:],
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


def test_broken_requests_are_refused(cluster):
    """The node refuses or ignores them, executes none, and then executes a valid one."""
    chance = Random(2)
    for node in cluster.nodes.values():
        with RawClerk(node.endpoint) as clerk:
            for _ in range(20):
                for request in requests(chance):
                    clerk.send_bytes(request)
            clerk.send_bytes(b"two", b"frames")
            clerk.send_bytes(b"", encode(StatusRequest(1)))
            answers = []
            clerk.send(Hello(4711, 1))
            while not (isinstance(found := clerk.hear(), Welcome) and found.request_id == 4711):
                assert found is not None
                answers.append(found)
            reasons = {found.code for found in answers if isinstance(found, ErrorResponse)}
            assert ErrorCode.BAD_REQUEST in reasons
    for at in cluster.ids:
        until(partial(cluster.has_logged, at, "refused from clients"))
    with Clerk(cluster.endpoints(), timeout=30) as whole:
        assert whole.get("key") == b"value"


def test_another_version_is_refused(cluster):
    """A clerk gets a reason."""
    with RawClerk(cluster.nodes[1].endpoint) as clerk:
        reply = clerk.hello(version=2)
        assert isinstance(reply, ErrorResponse)
        assert reply.code == ErrorCode.BAD_VERSION


def envelopes(chance: Random, cluster: str, target: int) -> list[bytes]:
    """Frames that a broken node, or a node of another cluster, may send."""
    vote = RequestVote(0, 2, target, NO_SUCH_TERM, 1 << 30, NO_SUCH_TERM, False)
    heartbeat = Heartbeat._make([0, 2, target, NO_SUCH_TERM, *[1] * (len(Heartbeat._fields) - 4)])
    incarnations = (1, 1)
    good = next(iter(pack_messages(cluster, 2, target, incarnations, [vote])))
    foreign = [
        *pack_messages("another", 2, target, incarnations, [vote, heartbeat]),
        *pack_messages(cluster, 2, target + 1, incarnations, [vote]),
        *pack_messages(cluster, 9, target, incarnations, [vote]),
        *pack_messages(cluster, target, target, incarnations, [vote]),
        *pack_messages(
            cluster, target % 3 + 1, target, incarnations, [vote._replace(source=target % 3 + 1)]
        ),
    ]
    flipped = bytearray(good)
    flipped[chance.randrange(len(good))] ^= 1 << chance.randrange(8)
    old = (99, cluster, 2, target, ())
    return [
        b"",
        b"1234",
        chance.randbytes(chance.randrange(1, 1000)),
        good[: chance.randrange(len(good))],
        bytes(flipped),
        checked(msgpack.packb(old)),
        checked(msgpack.packb((1, cluster, 2, target, incarnations, (b"no message",)))),
        checked(msgpack.packb((1, cluster, 2, target, incarnations, (msgpack.packb((250, 1)),)))),
        checked(msgpack.packb((1, cluster, 2, target, incarnations, ("text",)))),
        checked(b"\x91" * 5000),
        checked(b"\xdd\xff\xff\xff\xff"),
        *foreign,
    ]


def checked(body: bytes) -> bytes:
    """The body with a valid checksum."""
    return crc32(body).to_bytes(4, "big") + body


def test_broken_and_foreign_envelopes_are_dropped(cluster):
    """No node adopts their terms, and the log says what was wrong."""
    chance = Random(3)
    for at, node in cluster.nodes.items():
        with RawClerk(f"{HOST}:{node.peer_port}", key=peer_port_keys(cluster.key)) as stranger:
            for _ in range(50):
                for envelope in envelopes(chance, cluster.key.cluster, at):
                    stranger.send_bytes(envelope)
            stranger.send_bytes(b"two", b"frames")
            until(partial(cluster.has_logged, at, "peer frames refused"))


def test_oversized_frames_end_their_connection(cluster):
    """A node never receives such a frame; a clerk refuses keys and values that are too long."""
    for node in cluster.nodes.values():
        for port, key in ((node.client_port, None), (node.peer_port, peer_port_keys(cluster.key))):
            with RawClerk(f"{HOST}:{port}", key=key) as clerk:
                clerk.send_bytes(bytes(64 << 20))
                assert clerk.hear(timeout_s=0.2) is None
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        with pytest.raises(TooLarge, match="500 bytes"):
            clerk.put(bytes(501), b"")
        with pytest.raises(TooLarge, match="1572864"):
            clerk.put(b"key", bytes(1_572_865))
        with pytest.raises(ValueError, match="empty"):
            clerk.put(b"", b"")
        clerk.put(bytes(500), bytes(1 << 20))
        assert clerk.get(bytes(500)) == bytes(1 << 20)


def test_too_many_writes_are_refused_and_use_no_memory(make_cluster):
    """O3: ten times the allowed writes lead to Overloaded, and memory stays bounded.

    Each clerk sends up to 1 MiB at a time, so 42 clerks send ten times what may wait.
    """
    cluster = make_cluster(3, **LITTLE_MEMORY)
    leader = cluster.nodes[cluster.leader()]
    early = resident_bytes(leader.pid)
    value = os.urandom(100_000)

    def put_many(client: Client, number: int, _: Random) -> None:
        client.append_together(b"many/%d/%d" % (number, len(client.attempts)), [value] * 20)
        client.attempts.clear()

    crowd = Crowd(cluster.endpoints(), 42, put_many)
    peak, reasons = early, set()
    deadline = time.monotonic() + 5
    with RawClerk(leader.endpoint, timeout_s=0.05) as asker:
        while time.monotonic() < deadline and crowd.acknowledged < 3000:
            reply = asker.ask(WriteRequest(1, 1 << 40, 1, ((PUT, b"k", value, None),)))
            reasons.add(getattr(reply, "code", None))
            peak = max(peak, resident_bytes(leader.pid))
    crowd.stop()
    print(f"{crowd.acknowledged} writes of 100 kB; RSS {early >> 20}, at most {peak >> 20} MiB")
    assert ErrorCode.OVERLOADED in reasons
    assert peak - early < 320 << 20
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


LARGE = WriteRequest(1, 1 << 40, 1, ((PUT, b"key", bytes(100_000), None),))
FLOODS: dict[str, ClientRequest] = {
    "tiny": ReadRequest(1, LINEARIZABLE, ((GET, b"key", 0, None),)),
    "large": LARGE,
    "endless": LARGE,  # all of them are parts of one message
}


@pytest.mark.parametrize("kind", FLOODS)
def test_a_client_that_never_waits_is_disconnected(make_cluster, tmp_path, kind):
    """O3: clients send as fast as they can; others are served, and memory stays bounded."""
    cluster = make_cluster(1, **LITTLE_MEMORY)
    leader = cluster.nodes[cluster.leader()]
    early = peak = resident_bytes(leader.pid)
    (tmp_path / "frame").write_bytes(encode(FLOODS[kind]))
    command = [sys.executable, "-m", "tests.cluster.harness.flooder", HOST, str(leader.client_port)]
    command += [str(tmp_path / "frame"), str(FLOOD_S), *(["endless"] if kind == "endless" else [])]
    flooders = [subprocess.Popen(command, cwd=ROOT) for _ in range(2)]
    served = 0
    with RawClerk(leader.endpoint, timeout_s=0.2) as asker:
        while any(flooder.poll() is None for flooder in flooders):
            served += isinstance(asker.hello(), Welcome)
            peak = max(peak, resident_bytes(leader.pid))
    print(f"RSS {early >> 20} MiB, at most {peak >> 20} MiB; {served} others served")
    assert [flooder.wait() for flooder in flooders] == [0, 0]
    assert peak - early < 768 << 20
    assert served
    assert put(cluster, b"key", b"value") == ACKNOWLEDGED


def test_a_client_that_receives_nothing_costs_bounded_memory(make_cluster):
    """It gets no more long answers; other clients get all of theirs."""
    cluster = make_cluster(1)
    with Clerk(cluster.endpoints(), timeout=30) as clerk:
        clerk.put("long", bytes(1 << 20))
        node = cluster.nodes[1]
        early = peak = resident_bytes(node.pid)
        deaf_clerk = RawClerk(node.endpoint, deaf=True)
        with deaf_clerk as deaf, RawClerk(node.endpoint, timeout_s=60) as asker:
            for number in range(100):
                deaf.send(ReadRequest(number, LINEARIZABLE, ((GET, b"long", 0, None),) * 15))
            for _ in range(50):
                assert isinstance(asker.hello(), Welcome)
                peak = max(peak, resident_bytes(node.pid))
            refusal = asker.ask(ReadRequest(1, LINEARIZABLE, ((GET, b"long", 0, None),) * 100))
            assert isinstance(refusal, ErrorResponse)
            assert refusal.code == ErrorCode.TOO_LARGE
        print(f"RSS {early >> 20} MiB, at most {peak >> 20} MiB for 1500 MiB of answers")
        assert peak - early < 256 << 20
        with clerk.pipeline() as pipeline:
            found = [pipeline.submit(op.get("long")) for _ in range(100)]
        assert {len(future.result() or b"") for future in found} == {1 << 20}
