"""A clerk that needs only pyzmq and msgpack, for a local cluster without authentication.

python wire_clerk.py [HOST:PORT ...]

docs/internals/wire.md describes the messages. The program sends one append twice, as a clerk does
after a lost response, and shows that it is executed once.
"""

import itertools
import secrets
import sys
import time
from typing import Any

import msgpack
import zmq

HELLO, OPEN_SESSION, WRITE, READ, ERROR, BUSY = 1, 2, 3, 4, 70, 77  # message tags
PUT, APPEND, GET = 1, 2, 20  # opcodes
NOT_LEADER, OVERLOADED, STOPPING, LEADERSHIP_LOST = 1, 2, 10, 11  # the errors to retry
VERSION, REGION, LINEARIZABLE = 4, 0, 0


class WireClerk:
    """Makes one call at a time, and retries it until the cluster responds."""

    def __init__(self, endpoints: list[str]) -> None:
        self.endpoints = itertools.cycle(endpoints)
        self.socket = self.connect(next(self.endpoints))
        self.request_ids = itertools.count(1)
        self.session = 1 + secrets.randbits(62)  # the lab's ClientId
        self.sequence = 0  # the lab's RequestId
        welcome = self.call([HELLO, next(self.request_ids), VERSION, REGION])
        open_before_ms = welcome[8]
        self.call([OPEN_SESSION, next(self.request_ids), self.session, open_before_ms, REGION])

    def get(self, key: bytes) -> bytes:
        operations = [[GET, key, 0, 0, None]]
        request = [READ, next(self.request_ids), LINEARIZABLE, operations, REGION]
        values = self.call(request)[4]
        return values[0] or b""

    def write(self, opcode: int, key: bytes, value: bytes) -> None:
        self.sequence += 1
        self.send_write(opcode, key, value)

    def send_write(self, opcode: int, key: bytes, value: bytes) -> None:
        """Send the write with the current sequence number, which acknowledges all earlier ones."""
        operations = [[opcode, key, value, None]]
        request = [WRITE, self.session, self.sequence, self.sequence, operations, REGION]
        batches = self.call(request)[4]
        _sequence, _revision, results, *_ = batches[-1]  # a later version may append fields
        for _revision, code, *_ in results:
            if code:
                raise RuntimeError(f"the write failed with error code {code}")

    def call(self, request: list[Any]) -> list[Any]:
        while True:
            self.socket.send(msgpack.packb(request))
            response = self.receive()
            if response and response[0] != ERROR:
                return response
            code, leader = response[3:5] if response else (NOT_LEADER, "")
            if code not in (NOT_LEADER, OVERLOADED, STOPPING, LEADERSHIP_LOST):
                raise RuntimeError(f"the request failed with error code {code}")
            time.sleep(0.05)
            self.socket.close(linger=0)  # a late response must not be taken for the next one
            self.socket = self.connect(leader or next(self.endpoints))

    def receive(self) -> list[Any] | None:
        """Return the node's response, or None after a second of silence."""
        while self.socket.poll(1_000):
            response: list[Any] = msgpack.unpackb(self.socket.recv())
            if response[0] != BUSY:
                return response
        return None

    def connect(self, endpoint: str) -> zmq.Socket[bytes]:
        socket: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.DEALER)
        socket.connect(f"tcp://{endpoint}")
        return socket


if __name__ == "__main__":
    clerk = WireClerk(sys.argv[1:] or ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"])
    clerk.write(PUT, b"wire", b"a")
    clerk.write(APPEND, b"wire", b"b")
    clerk.send_write(APPEND, b"wire", b"b")  # the duplicate
    print(clerk.get(b"wire").decode())
