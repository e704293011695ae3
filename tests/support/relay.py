"""A TCP proxy whose connections can get stuck, as when it loses its own ones unnoticed."""

import socket
import threading
from contextlib import suppress
from itertools import cycle
from typing import Self

from kvorum.config import split_endpoint

FOREIGN_GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"OTHER".ljust(52, b"\0")
"""Names an unknown ZMTP mechanism. An HTTP error would fail only an encrypted handshake."""


class Relay:
    """Forwards the connections to a loopback port to `target`. Use it as a context manager.

    With a list of targets, it is a load balancer that takes them in turn.

    Attributes:
        endpoint: Where it listens.
        accepted: How many connections it has accepted.
        has_route: While this is false, the handshake of each new connection fails.
    """

    def __init__(self, target: str | list[str], port: int = 0) -> None:
        self._targets = cycle([target] if isinstance(target, str) else target)
        self._listener = socket.create_server(("127.0.0.1", port))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.accepted = 0
        self.has_route = True
        self._stuck_through = 0  # the connections up to this number forward nothing
        self._sockets: list[socket.socket] = []
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def get_stuck(self) -> None:
        """Keep the existing connections open, but drop their data. New connections work."""
        self._stuck_through = self.accepted

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        _close(self._listener)
        self._acceptor.join()
        for each in self._sockets:
            _close(each)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                has_route = self.has_route
                self.accepted += 1
                if has_route:
                    self._connect(near, self.accepted)
                else:
                    self._refuse(near)

    def _refuse(self, near: socket.socket) -> None:
        self._sockets.append(near)  # libzmq would reconnect if it noticed a reset first
        with suppress(OSError):
            near.sendall(FOREIGN_GREETING)

    def _connect(self, near: socket.socket, number: int) -> None:
        host, port = split_endpoint(next(self._targets))
        try:
            far = socket.create_connection((host, int(port)))
        except OSError:
            near.close()
            return
        self._sockets += near, far
        for source, sink in (near, far), (far, near):
            threading.Thread(target=self._copy, args=(source, sink, number), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket, number: int) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                if number > self._stuck_through:
                    sink.sendall(data)
        if number > self._stuck_through:
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)


def _close(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)  # wakes the thread that is blocked on it
    connection.close()
