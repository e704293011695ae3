"""What the page asks of all nodes once, when somebody opens it: the past, sessions and watches."""

from asyncio import gather
from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, TypeVar

from ...client import AsyncAdmin, AsyncClerk, ClientList, Encryption, NotApplied, Target
from ...config import NodeAddress
from .live import now_us
from .picture.cluster import LEADER, ClusterPicture
from .picture.history import history

T = TypeVar("T")


class NodeLists:
    """Asks the nodes of a picture; one that does not answer in time is left out."""

    def __init__(self, picture: ClusterPicture, encryption: Encryption) -> None:
        self._picture = picture
        self._encryption = encryption

    async def history(self) -> dict[str, Any]:
        """The figures of the last ten minutes."""
        samples = await self._ask(AsyncAdmin.samples)
        return {"rows": history(samples, self._picture.names, self._picture.time(now_us()))}

    async def sessions(self) -> dict[str, Any]:
        """The sessions used last. Every node knows all, but only the leader knows the time."""
        found = await self._clients()
        told = max(found, key=lambda name: self._picture.role(name) == LEADER, default="")
        return {
            "items": [
                {"session": f"{number:04x}", "idle_ms": idle_ms, "writes": writes}
                for number, idle_ms, writes in (found[told].sessions if told else ())
            ]
        }

    async def watches(self) -> dict[str, Any]:
        """Which keys are watched at which node, those of most clients first."""
        items = [
            {
                "node": name,
                "space": _text(watched.space),
                "first": _text(watched.start),
                "last": _text(watched.end),
                "clients": watched.clients,
            }
            for name, told in (await self._clients()).items()
            for watched in told.watches
        ]
        return {"items": sorted(items, key=lambda item: -int(item["clients"]))}

    async def _clients(self) -> dict[str, ClientList]:
        return await self._ask(AsyncAdmin.clients)

    async def _ask(self, request: Callable[[AsyncAdmin, str], Awaitable[T]]) -> dict[str, T]:
        nodes = list(self._picture.nodes)
        results: dict[str, T] = {}

        async def ask(admin: AsyncAdmin, node: NodeAddress) -> None:
            with suppress(NotApplied):
                results[node.name] = await request(admin, node.client)

        async with AsyncClerk(Target([nodes[0].client], None, self._encryption)) as clerk:
            await gather(*(ask(clerk.admin, node) for node in nodes if node.client))
        return {node.name: results[node.name] for node in nodes if node.name in results}


def _text(value: bytes) -> str:
    return b64encode(value).decode()
