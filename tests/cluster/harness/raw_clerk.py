"""A small clerk, written from docs/wire.md: one call at a time, to one node.

Most tests use the real Clerk; with this one a test decides what is sent to which node.
"""

import time
from random import SystemRandom
from typing import Any, Self

import zmq

from kvorum.actors.net.keys import CurveKeys
from kvorum.messages.client import (
    STALE,
    VERSION,
    ClientReply,
    ClientRequest,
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

PUT, APPEND, GET = 1, 2, 20
"""Opcodes, as listed in docs/wire.md."""


class RawClerk:
    """One connection to one node; a call returns the reply, or None after the timeout."""

    def __init__(
        self,
        endpoint: str,
        timeout_s: float = 5.0,
        *,
        deaf: bool = False,
        key: CurveKeys | None = None,
    ) -> None:
        """Connect; with keys, the connection is encrypted.

        A deaf clerk receives almost nothing until hear() is called.
        """
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._socket = self._context.socket(zmq.DEALER)
        self._socket.setsockopt(zmq.LINGER, 0)
        if deaf:
            self._socket.setsockopt(zmq.RCVHWM, 1)
            self._socket.setsockopt(zmq.RCVBUF, 65_536)
        if key:
            self._socket.setsockopt(zmq.CURVE_SERVERKEY, key.server)
            self._socket.setsockopt(zmq.CURVE_PUBLICKEY, key.public)
            self._socket.setsockopt(zmq.CURVE_SECRETKEY, key.secret)
        self._socket.connect(f"tcp://{endpoint}")
        self.endpoint = endpoint
        self._timeout_s = timeout_s
        self._number = 0
        self.session = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Disconnect."""
        self._context.destroy(linger=0)

    def send(self, request: ClientRequest) -> None:
        """Send a request."""
        self.send_bytes(encode(request))

    def send_bytes(self, *frames: bytes) -> None:
        """Send any frames."""
        self._socket.send_multipart(frames)

    def hear(self, timeout_s: float | None = None) -> ClientReply | None:
        """The next reply."""
        wait_s = self._timeout_s if timeout_s is None else timeout_s
        if self._socket.poll(int(wait_s * 1000)):
            return decode_reply(self._socket.recv())
        return None

    def ask(self, request: ClientRequest) -> ClientReply | None:
        """Send a request, and return the reply."""
        self.send(request)
        return self.hear()

    def hello(self, version: int = VERSION) -> ClientReply | None:
        """Say hello; returns the Welcome of this node, or its refusal."""
        return self.ask(Hello(self._next(), version))

    def open_session(self) -> bool:
        """Open a session; False if this node does not lead a majority."""
        welcome = self.hello()
        if not isinstance(welcome, Welcome):
            return False
        session = SystemRandom().randrange(1, 2**63)
        reply = self.ask(OpenSession(self._next(), session, welcome.open_before_ms))
        if isinstance(reply, SessionOpened):
            self.session = reply.session
        return isinstance(reply, SessionOpened)

    def write(self, sequence: int, *operations: Operation) -> ClientReply | None:
        """Write operations in this session, numbered from `sequence` on."""
        return self.ask(WriteRequest(self.session, sequence, sequence, operations))

    def put(self, sequence: int, key: bytes, value: bytes) -> ClientReply | None:
        """Write one value."""
        return self.write(sequence, (PUT, key, value, None))

    def read(self, *keys: bytes, level: int = STALE) -> tuple[Any, ...] | None:
        """The values on this node, by default however old; None if it does not answer."""
        number = self._next()
        reply = self.ask(ReadRequest(number, level, tuple((GET, key, 0, None) for key in keys)))
        deadline = time.monotonic() + self._timeout_s
        while reply is not None and time.monotonic() < deadline:
            if isinstance(reply, ReadResponse) and reply.request_id == number:
                return reply.values
            reply = self.hear()
        return None

    def _next(self) -> int:
        self._number += 1
        return self._number
