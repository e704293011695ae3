"""Measures how much one misbehaving connection slows down another client of the same etcd gateway.

    python -m tests.cluster.stress.etcd_isolation [--seconds 6] [--nodes 3] [ATTACK ...]

For each attack, it prints the other client's latency next to its idle latency. The p90 must stay
within 20 times its idle value, or 100 ms if that is more.
"""

import multiprocessing
import socket
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection

import ngh2

from kvorum.cluster.testing import Cluster
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import PutRequest, RangeRequest
from kvorum.gateways.etcd.transport.grpc import framed, length_prefix
from tests.cluster.stress.isolation import WARM_UP_S, Progress, is_isolated, main, measure_calls
from tests.etcd.gateway.process import free_port, standalone

PUT = framed(PutRequest(key=b"greedy", value=bytes(100)))
LARGE_PUT = framed(PutRequest(key=b"large", value=bytes(2**20)))
GET = framed(RangeRequest(key=b"greedy"))
UNDECODABLE = length_prefix(2_000_001) + b"\x18\x01" * 1_000_000 + b"\xff"


class Connection:
    """A blocking gRPC connection that discards responses."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self._http2.initiate_connection()

    def close(self) -> None:
        self.socket.close()

    def call(self, method: bytes, body: bytes, count: int = 1) -> int:
        """Start `count` calls, wait until any call has ended, and return how many have."""
        headers = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"x")]
        headers += [
            (b":path", b"/etcdserverpb.KV/" + method),
            (b"content-type", b"application/grpc"),
        ]
        for _ in range(count):
            self._http2.send_data(self._http2.send_request(headers), body, end_stream=True)
        while True:
            while data := self._http2.data_to_send():
                self.socket.sendall(data)
            if ended := sum(isinstance(each, ngh2.StreamClosed) for each in self._http2.events()):
                return ended
            if not (data := self.socket.recv(262_144)):
                raise ConnectionResetError
            self._http2.receive_data(data)


def pipeline(method: bytes, body: bytes, in_flight: int, port: int, done: Progress) -> None:
    with closing(Connection(port)) as connection:
        ended = in_flight
        while True:
            ended = connection.call(method, body, ended)
            done.value += ended


def junk_frames(port: int, _: Progress) -> None:
    """Send empty frames of an unknown type, which HTTP/2 requires the server to ignore."""
    with closing(Connection(port)) as connection:
        connection.call(b"Range", GET)
        while True:
            connection.socket.sendall(b"\0\0\0\xf0\0\0\0\0\0" * 100_000)


def invalid_json(port: int, done: Progress) -> None:
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        while True:
            connection.request("POST", "/v3/kv/put", b"[" + b"1," * 1_000_000)
            connection.getresponse().read()
            done.value += 1


ATTACKS: dict[str, Callable[[int, Progress], None]] = {
    "puts": partial(pipeline, b"Put", PUT, 4_096),
    "large-puts": partial(pipeline, b"Put", LARGE_PUT, 8),
    "ranges": partial(pipeline, b"Range", GET, 4_096),
    "malformed": partial(pipeline, b"Put", UNDECODABLE, 4),
    "junk-frames": junk_frames,
    "invalid-json": invalid_json,
}


def attack(name: str, port: int, done: Progress) -> None:
    """Run an attack until the process is killed, and reconnect whenever the connection closes."""
    while True:
        with suppress(OSError, ngh2.NGH2Error):
            ATTACKS[name](port, done)


def run(name: str, nodes: int, seconds: float) -> bool:
    """Run one attack on a new cluster, print the results, and return whether they are in bounds."""
    spawn, port = multiprocessing.get_context("spawn"), free_port()
    with (
        Cluster(nodes) as cluster,
        standalone(",".join(cluster.endpoints), port),
        closing(Connection(port)) as modest,
    ):
        calls = {
            "put": partial(modest.call, b"Put", PUT),
            "get": partial(modest.call, b"Range", GET),
        }
        modest.call(b"Put", PUT)
        idle, done = measure_calls(calls, seconds / 2), spawn.Value("q")
        attacker = spawn.Process(target=attack, args=(name, port, done))
        attacker.start()
        try:
            measure_calls(calls, 2 * WARM_UP_S)
            done_before, started = done.value, time.monotonic()
            attacked = measure_calls(calls, seconds)
            rate = (done.value - done_before) / (time.monotonic() - started)
        finally:
            attacker.kill()
            attacker.join()
    columns = [f"{call} {each.next_to(idle[call])}" for call, each in attacked.items()]
    print(f"{name:12}", *columns, f"attacker {rate:,.0f}/s", sep=" | ")
    return is_isolated(idle, attacked)


if __name__ == "__main__":
    sys.exit(main("etcd_isolation", ATTACKS, run))
