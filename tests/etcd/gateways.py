"""Runs an etcd gateway for each node of a cluster, all in one process."""

import asyncio
import socket
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import NamedTuple

import uvloop

from kvorum import AsyncClerk
from kvorum.config import NodeAddress
from kvorum.gateways.etcd.services.table import TXN_OPS_MAX, ServedCluster, serving
from kvorum.gateways.etcd.services.watch import PROGRESS_S
from kvorum.gateways.etcd.transport.port import Port
from kvorum.messages.access import Credentials

STARTUP_TIMEOUT_S = 60.0
"""Generous, because many clusters may be starting at once."""


class Flags(NamedTuple):
    """The gateway settings that etcd's tests can change."""

    txn_ops_max: int = TXN_OPS_MAX
    progress_s: float = PROGRESS_S


class Gateways:
    """The gateways of all nodes."""

    def __init__(self, nodes: Sequence[NodeAddress], operator: Credentials, flags: Flags) -> None:
        self._nodes = nodes
        self._operator = operator
        self._flags = flags
        self._listeners = [listener() for _ in nodes]
        self._ports = [each.getsockname()[1] for each in self._listeners]
        self._serving: dict[int, AsyncExitStack] = {}
        self._opening: dict[int, asyncio.Future[None]] = {}  # restarts that wait for their node

    @property
    def endpoints(self) -> list[str]:
        return [f"127.0.0.1:{port}" for port in self._ports]

    async def open(self, index: int) -> None:
        """Start a node's gateway."""
        pairs = zip(self._nodes, self.endpoints, strict=True)
        urls = {node.client: f"http://{endpoint}" for node, endpoint in pairs}
        stack = self._serving[index] = AsyncExitStack()
        own = self._nodes[index].node_id
        endpoints = [node.client for node in sorted(self._nodes, key=lambda n: n.node_id != own)]
        clerk = await stack.enter_async_context(AsyncClerk(endpoints, login=self._operator))
        options = self._flags._asdict()
        api = await stack.enter_async_context(
            serving(
                clerk,
                ServedCluster(self._nodes, lambda node: urls.get(node.client, ""), own, **options),
            )
        )
        port = Port(api)
        await port.open(self._listeners[index])
        stack.push_async_callback(_crash, port)

    async def close(self, index: int) -> None:
        """Stop a node's gateway."""
        if index in self._opening:
            await self._opening.pop(index)
        if index in self._serving:
            await self._serving.pop(index).aclose()

    async def on_command(self, command: str, index: int) -> None:
        """Stop or start a gateway along with its node."""
        if command == "stop":
            await self.close(index)
        else:
            self._listeners[index] = listener(self._ports[index])
            self._opening[index] = asyncio.ensure_future(self.open(index))


async def _crash(port: Port) -> None:
    """Close the port without shutting its connections down gracefully."""
    for connection in port.connections:
        connection.abort()
    await port.close()


def listener(port: int = 0) -> socket.socket:
    """Bind a socket; by default to a free port."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("127.0.0.1", port))
    return sock


def run(nodes: Sequence[NodeAddress], operator: Credentials, flags: Flags) -> None:
    """Serve until EOF, following the stop and start commands on standard input."""
    uvloop.run(_run(Gateways(nodes, operator, flags), nodes))


async def _run(gateways: Gateways, nodes: Sequence[NodeAddress]) -> None:
    async with AsyncClerk([node.client for node in nodes], timeout=STARTUP_TIMEOUT_S) as clerk:
        await clerk.get("ready?")
    await asyncio.gather(*map(gateways.open, range(len(nodes))))
    print(",".join(gateways.endpoints), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        command, index = line.split()
        await gateways.on_command(command, int(index))
        print("ok", flush=True)
    await asyncio.gather(*map(gateways.close, range(len(nodes))))
