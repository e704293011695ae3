"""A proxy whose links drop, delay, duplicate and reorder ZMTP messages, or break connections.

    python -m tests.cluster.harness.proxy '[["1>2", 7202], ...]'

Each link forwards its connections to one port. Bytes cannot be dropped from a TCP stream, so the
proxy parses ZMTP: it always forwards the greeting and commands, and applies the link's fault to
each message.

On startup it prints the links' ports as JSON. It then reads one command per line from stdin,
{"links": [...], "fault": {...}}, and responds with those links' traffic counters. It exits on EOF.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, fields
from random import Random

MORE, LONG, COMMAND = 1, 2, 4
"""Flags of a ZMTP 3 frame."""

GREETING_BYTES = 64
UNSENT_BYTES_MAX = 1 << 22
"""The backpressure threshold: a link stops reading when this much is buffered."""

LISTEN_HOST = "127.0.0.1"


@dataclass(frozen=True)
class Fault:
    """What a link does to its messages. The defaults forward them unchanged."""

    state: str = "up"  # or "lossy" (drop all), "stalled" (hold all), "down" (refuse connections)
    drop: float = 0.0  # probability of dropping a message
    bytes_max: int = 0  # larger messages are dropped; 0 means no limit
    bytes_per_s: float = 0.0  # the bandwidth of each connection; 0 means no limit
    duplicate: float = 0.0  # probability of sending it twice
    delay_s_min: float = 0.0
    delay_s_max: float = 0.0
    # probability of delaying it by up to reorder_s, so that others overtake it
    reorder: float = 0.0
    reorder_s: float = 0.1
    reset_s: float = 0.0  # mean interval between connection resets; 0 disables them


class Link:
    """Listens on one port and forwards to another."""

    def __init__(self, name: str, target: int) -> None:
        self.fault = Fault()
        self._target = target
        self._random = Random(name)
        self._changed = asyncio.Event()
        self._open: set[asyncio.StreamWriter] = set()
        self.messages = 0
        self.bytes = 0

    async def listen(self) -> int:
        """Start listening and return the link's port."""
        server = await asyncio.start_server(self._on_connection, LISTEN_HOST, 0, backlog=256)
        port: int = server.sockets[0].getsockname()[1]
        return port

    def set(self, fault: Fault) -> None:
        """Replace the fault."""
        self.fault = fault
        self._changed.set()
        self._changed = asyncio.Event()
        if fault.state == "down":
            self._reset()
        if fault.reset_s:
            asyncio.get_running_loop().call_later(self._until_reset(), self._reset_again, fault)

    async def _on_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        ends = [writer]
        try:
            if self.fault.state == "down":
                return
            target_reader, target_writer = await asyncio.open_connection(LISTEN_HOST, self._target)
            ends.append(target_writer)
            self._open.update(ends)
            pumps = [
                asyncio.ensure_future(self._forward(reader, target_writer)),
                asyncio.ensure_future(self._forward(target_reader, writer)),
            ]
            _, pending = await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
            for pump in pending:
                pump.cancel()
            await asyncio.gather(*pumps, return_exceptions=True)
        except OSError:
            pass  # the target is not listening, so just close the connection
        finally:
            self._open.difference_update(ends)
            for end in ends:
                end.transport.abort()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward one direction of a connection until it closes."""
        direction = Direction(writer, self._random)
        try:
            await self._forward_greeting(reader, writer)
            while True:
                message, is_command = await read_message(reader)
                if not is_command:
                    self.messages += 1
                    self.bytes += len(message)
                await self._wait_while_stalled()
                if self.fault.state == "up" or is_command:
                    direction.forward(message, Fault() if is_command else self.fault)
                if writer.transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
                    await writer.drain()
        except asyncio.IncompleteReadError, OSError:
            return

    async def _forward_greeting(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forward the ZMTP greeting without buffering it.

        Each side sends part of its greeting and waits for the other's, so buffering would deadlock.
        """
        remaining = GREETING_BYTES
        while remaining:
            part = await reader.read(remaining)
            if not part:
                raise OSError("closed during the greeting")
            await self._wait_while_stalled()
            writer.write(part)
            remaining -= len(part)

    async def _wait_while_stalled(self) -> None:
        while self.fault.state == "stalled":
            await self._changed.wait()

    def _reset_again(self, fault: Fault) -> None:
        if self.fault is fault:
            self._reset()
            asyncio.get_running_loop().call_later(self._until_reset(), self._reset_again, fault)

    def _until_reset(self) -> float:
        return self._random.uniform(0.5, 1.5) * self.fault.reset_s

    def _reset(self) -> None:
        for writer in self._open:
            writer.transport.abort()


class Direction:
    """Schedules the messages that flow in one direction of a connection."""

    def __init__(self, writer: asyncio.StreamWriter, random: Random) -> None:
        self._writer = writer
        self._random = random
        self._last_due = 0.0
        self._waiting = 0

    def forward(self, message: bytes, fault: Fault) -> None:
        """Apply the fault to a message. Order is preserved unless the message is reordered."""
        roll = self._random.random
        if fault.drop and roll() < fault.drop:
            return
        if fault.bytes_max and len(message) > fault.bytes_max:
            return
        for _ in range(2 if fault.duplicate and roll() < fault.duplicate else 1):
            delay_s = self._random.uniform(fault.delay_s_min, fault.delay_s_max)
            loop = asyncio.get_running_loop()
            due = max(loop.time() + delay_s, self._last_due)
            if fault.bytes_per_s:
                due += len(message) / fault.bytes_per_s
            if fault.reorder and roll() < fault.reorder:
                self._schedule(due + self._random.uniform(0, fault.reorder_s), message)
            elif delay_s or fault.bytes_per_s or self._waiting:
                self._last_due = due + 1e-6  # timers with equal deadlines fire in any order
                self._schedule(due, message)
            else:
                self._writer.write(message)

    def _schedule(self, due: float, message: bytes) -> None:
        self._waiting += 1
        asyncio.get_running_loop().call_at(due, self._write_late, message)

    def _write_late(self, message: bytes) -> None:
        self._waiting -= 1
        if not self._writer.is_closing():
            self._writer.write(message)


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bool]:
    """Return the next message's raw frames, and whether it is a ZMTP command."""
    parts: list[bytes] = []
    while True:
        flags = (await reader.readexactly(1))[0]
        size = await reader.readexactly(8 if flags & LONG else 1)
        body = await reader.readexactly(int.from_bytes(size, "big"))
        parts += [bytes([flags]), size, body]
        if not flags & MORE:
            return b"".join(parts), bool(flags & COMMAND)


async def execute(links: dict[str, Link], next_line: Callable[[], Awaitable[bytes]]) -> None:
    """Execute commands until EOF."""
    fault_fields = {field.name for field in fields(Fault)}
    while line := await next_line():
        command = json.loads(line)
        chosen = {name: links[name] for name in command["links"]}
        if command["fault"] is not None:
            assert command["fault"].keys() <= fault_fields
            for link in chosen.values():
                link.set(Fault(**command["fault"]))
        counts = {name: (link.messages, link.bytes) for name, link in chosen.items()}
        print(json.dumps(counts), flush=True)


async def main(targets: list[tuple[str, int]]) -> None:
    links = {name: Link(name, target) for name, target in targets}
    print(json.dumps({name: await link.listen() for name, link in links.items()}), flush=True)
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    await execute(links, reader.readline)


if __name__ == "__main__":
    asyncio.run(main(json.loads(sys.argv[1])))
