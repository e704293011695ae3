"""A client that floods a node: `python -m tests.cluster.harness.flooder HOST PORT FILE SECONDS`.

It sends the file's content repeatedly, each copy as one message or, with a fifth argument, as
frames of a message that never ends. A plain socket keeps its own CPU use low. It ignores all
responses and reconnects whenever it is disconnected.
"""

import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from select import select

GREETING = (b"\xff" + bytes(7) + b"\x01\x7f\x03\x01NULL").ljust(64, b"\0")
READY = b"\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"
BLOCK_BYTES = 1 << 20
RECEIVE_BYTES = 1 << 16


def encode_frame(body: bytes, *, is_last: bool) -> bytes:
    """Encode a ZMTP frame."""
    return (b"\x02" if is_last else b"\x03") + len(body).to_bytes(8, "big") + body


def flood(host: str, port: int, block: bytes, deadline: float) -> None:
    """Send the block repeatedly until the connection closes or the deadline passes."""
    with socket.create_connection((host, port), timeout=1.0) as connection:
        connection.sendall(GREETING + bytes([4, len(READY)]) + READY)
        received = connection.recv(RECEIVE_BYTES)
        while READY[:6] not in received:  # libzmq drops clients that send before READY
            more = connection.recv(RECEIVE_BYTES)
            if not more:
                return
            received += more
        connection.settimeout(0)
        unsent = memoryview(block)
        while time.monotonic() < deadline:
            select([connection], [connection], [], 0.1)
            with suppress(BlockingIOError):
                if not connection.recv(RECEIVE_BYTES):
                    return
            with suppress(BlockingIOError):
                unsent = unsent[connection.send(unsent) :] or memoryview(block)


def flood_until(host: str, port: int, frames: bytes, deadline: float) -> None:
    """Send the frames repeatedly until the deadline, and reconnect after a disconnection."""
    block = frames * max(1, BLOCK_BYTES // len(frames))
    while time.monotonic() < deadline:
        with suppress(OSError):
            flood(host, port, block, deadline)


def main() -> None:
    host, port, file, seconds, *endless = sys.argv[1:]
    frame = encode_frame(Path(file).read_bytes(), is_last=not endless)
    flood_until(host, int(port), frame, time.monotonic() + float(seconds))


if __name__ == "__main__":
    main()
