"""A minimal client written from docs/internals/wire.md, which makes one call at a time to one node.

Most tests use the real Clerk. This one lets a test control exactly what is sent to which node.
"""

import time
from random import SystemRandom
from typing import Any, Self

import zmq

from kvorum.messages.client import (
    STALE,
    VERSION,
    Busy,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    OpenSession,
    Operation,
    ReadRequest,
    ReadResponse,
    SessionOpened,
    Welcome,
    WriteRequest,
)
from kvorum.messages.client_codec import decode_reply, encode
from kvorum.messages.errors import ErrorCode
from kvorum.net.keys import CurveKeys
from tests.support.waiting import until

PUT, APPEND, GET = 1, 2, 20
"""Opcodes, as listed in docs/internals/wire.md."""


class RawClerk:
    """One connection to one node. Calls return the reply, or None on timeout."""

    def __init__(
        self,
        endpoint: str,
        timeout_s: float = 5.0,
        *,
        tiny_buffers: bool = False,
        key: CurveKeys | None = None,
    ) -> None:
        """Connect, with encryption if `key` is given.

        With `tiny_buffers`, almost nothing is read from the socket until receive() is called.
        """
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._socket = self._context.socket(zmq.DEALER)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.setsockopt(zmq.SNDTIMEO, int(timeout_s * 1000))
        if tiny_buffers:
            self._socket.setsockopt(zmq.RCVHWM, 1)
            self._socket.setsockopt(zmq.RCVBUF, 65_536)
        if key:
            self._socket.setsockopt(zmq.CURVE_SERVERKEY, key.server)
            self._socket.setsockopt(zmq.CURVE_PUBLICKEY, key.public)
            self._socket.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
        self._socket.connect(f"tcp://{endpoint}")
        self.endpoint = endpoint
        self._timeout_s = timeout_s
        self._request_id = 0
        self.session = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._context.destroy(linger=0)

    def send(self, request: ClientRequest) -> None:
        self.send_bytes(encode(request))

    def send_bytes(self, *frames: bytes) -> None:
        """Send arbitrary frames as one message."""
        self._socket.send_multipart(frames)

    def receive(self, timeout_s: float | None = None) -> ClientReply | None:
        """Return the next reply that is not a progress report."""
        while (frame := self.receive_bytes(timeout_s)) is not None:
            if type(reply := decode_reply(frame)) is not Busy:
                return reply
        return None

    def receive_bytes(self, timeout_s: float | None = None) -> bytes | None:
        """Return the next reply without decoding it."""
        wait_s = self._timeout_s if timeout_s is None else timeout_s
        return self._socket.recv() if self._socket.poll(int(wait_s * 1000)) else None

    def call(self, request: ClientRequest) -> ClientReply | None:
        """Send a request and return the next reply."""
        self.send(request)
        return self.receive()

    def hello(self, version: int = VERSION) -> ClientReply | None:
        """Send Hello and return the node's Welcome or error."""
        return self.call(Hello(self._next_request_id(), version))

    def open_session(self) -> bool:
        """Open a session. Return False unless the node is a leader with a quorum."""
        welcome = self.hello()
        if not isinstance(welcome, Welcome):
            return False
        session = SystemRandom().randrange(1, 2**63)
        reply = self.call(OpenSession(self._next_request_id(), session, welcome.open_before_ms))
        if isinstance(reply, SessionOpened):
            self.session = reply.session
        return isinstance(reply, SessionOpened)

    def write(self, sequence: int, *operations: Operation) -> ClientReply | None:
        """Send operations in this session, with sequence numbers starting at `sequence`."""
        return self.call(WriteRequest(self.session, sequence, sequence, operations))

    def put(self, sequence: int, key: bytes, value: bytes) -> ClientReply | None:
        return self.write(sequence, (PUT, key, value, None))

    def read(self, *keys: bytes, consistency: int = STALE) -> tuple[Any, ...] | None:
        """Read keys from this node (a stale read by default). Return None on timeout."""
        request_id = self._next_request_id()
        reply = self.call(
            ReadRequest(request_id, consistency, tuple((GET, key, 0, 0, None) for key in keys))
        )
        deadline = time.monotonic() + self._timeout_s
        while reply is not None and time.monotonic() < deadline:
            if isinstance(reply, ReadResponse) and reply.request_id == request_id:
                return reply.values
            reply = self.receive()
        return None

    def read_when_ready(self, key: bytes) -> bytes | None:
        """Return a key's value from the first stale read that this node serves.

        A node sends clients away while it is joining or replaying its log.
        """

        def attempt() -> ReadResponse | None:
            request = ReadRequest(self._next_request_id(), STALE, ((GET, key, 0, 0, None),))
            reply = self.call(request)
            if isinstance(reply, ErrorResponse) and reply.code == ErrorCode.NOT_LEADER:
                return None
            assert isinstance(reply, ReadResponse), f"{self.endpoint} replied with {reply}"
            return reply

        response = until(attempt)
        assert response
        value: bytes | None = response.values[0]
        return value

    def _next_request_id(self) -> int:
        self._request_id += 1
        return self._request_id
