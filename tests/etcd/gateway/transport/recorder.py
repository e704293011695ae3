"""Records what an HTTP/2 connection makes of the bytes that it receives."""

from typing import Any

from kvorum.gateways.etcd.transport.http2 import Http2Connection


class Recorder:
    """A `Receiver` that records the calls of its methods."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, int]] = []

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401
        return lambda stream, *_, **__: self.calls.append((name, stream))


def receive(connection: Http2Connection, data: bytes) -> list[tuple[str, int]]:
    """Return the name and the stream of each receiver method that `data` causes to be called."""
    connection.receive(data, receiver := Recorder())
    return receiver.calls
