"""A gateway for etcd's clients for each node of a cluster, all in one process."""

import asyncio
import socket
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import NamedTuple

from kvorum import AsyncClerk
from kvorum.config import NodeAddress
from kvorum.gateways.etcd.services.table import TXN_OPS_MAX, serving
from kvorum.gateways.etcd.services.watch import PROGRESS_S
from kvorum.gateways.etcd.transport.port import Port
from kvorum.kv.client.login import Credentials

START_S = 60.0
"""The machine may be busy with many clusters."""


class Flags(NamedTuple):
    """What a gateway is told."""

    txn_ops_max: int = TXN_OPS_MAX
    progress_s: float = PROGRESS_S
    quota_bytes: int = 0


class Gateways:
    """One for each node."""

    def __init__(self, nodes: Sequence[NodeAddress], operator: Credentials, flags: Flags) -> None:
        self._nodes = nodes
        self._operator = operator
        self._flags = flags
        self._listeners = [listener() for _ in nodes]
        self._ports = [each.getsockname()[1] for each in self._listeners]
        self._serving: dict[int, AsyncExitStack] = {}
        self._opening: dict[int, asyncio.Future[None]] = {}  # again, when their nodes answer

    @property
    def endpoints(self) -> list[str]:
        """Where etcd's clients connect."""
        return [f"127.0.0.1:{port}" for port in self._ports]

    async def open(self, place: int) -> None:
        """Serve beside that node."""
        places = zip(self._nodes, self.endpoints, strict=True)
        urls = {node.client: f"http://{endpoint}" for node, endpoint in places}
        stack = self._serving[place] = AsyncExitStack()
        endpoints, operator = [node.client for node in self._nodes], self._operator
        clerk = await stack.enter_async_context(AsyncClerk(endpoints, login=operator))
        own = self._nodes[place].node_id
        options = self._flags._asdict()
        methods = await stack.enter_async_context(
            serving(clerk, self._nodes, lambda node: urls.get(node.client, ""), own, **options)
        )
        port = Port(methods)
        await port.open(self._listeners[place])
        stack.push_async_callback(_crash, port)

    async def close(self, place: int) -> None:
        """Serve there no more."""
        if place in self._opening:
            await self._opening.pop(place)
        if place in self._serving:
            await self._serving.pop(place).aclose()

    async def obey(self, verb: str, place: int) -> None:
        """A node was stopped or started, and so is its gateway."""
        if verb == "stop":
            await self.close(place)
        else:
            self._listeners[place] = listener(self._ports[place])
            self._opening[place] = asyncio.ensure_future(self.open(place))


async def _crash(port: Port) -> None:
    """Its clients are not told."""
    for connection in port.connections:
        connection.abort()
    await port.close()


def listener(port: int = 0) -> socket.socket:
    """A port for a gateway; by default any that is free."""
    found = socket.socket()
    found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    found.bind(("127.0.0.1", port))
    return found


def run(nodes: Sequence[NodeAddress], operator: Credentials, flags: Flags) -> None:
    """Serve until the standard input ends; its lines tell which nodes were stopped and started."""
    asyncio.run(_run(Gateways(nodes, operator, flags), nodes))


async def _run(gateways: Gateways, nodes: Sequence[NodeAddress]) -> None:
    async with AsyncClerk([node.client for node in nodes], timeout=START_S) as clerk:
        await clerk.get("ready?")
    await asyncio.gather(*map(gateways.open, range(len(nodes))))
    print(",".join(gateways.endpoints), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        verb, place = line.split()
        await gateways.obey(verb, int(place))
        print("ok", flush=True)
    await asyncio.gather(*map(gateways.close, range(len(nodes))))
