"""What the page asks of all nodes once, when somebody opens it: the past, sessions and watches."""

from asyncio import gather
from base64 import b64encode
from typing import Any

from ...actors.net.curve import Encryption
from ...client.questions import MakeQuestion, Questions
from ...messages.client import ClientList, ClientReply, ClientsRequest, Samples, SamplesRequest
from .live import now_us
from .picture.cluster import LEADER, ClusterPicture
from .picture.history import history

ANSWER_S = 1.0


class NodeLists:
    """Asks the nodes of a picture; one that does not answer in time is left out."""

    def __init__(self, picture: ClusterPicture, encryption: Encryption) -> None:
        self._picture = picture
        self._encryption = encryption

    async def history(self) -> dict[str, Any]:
        """The figures of the last ten minutes."""
        answers = await self._ask(SamplesRequest)
        samples = {name: told.rows for name, told in answers.items() if isinstance(told, Samples)}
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
        answers = await self._ask(ClientsRequest)
        return {name: told for name, told in answers.items() if isinstance(told, ClientList)}

    async def _ask(self, question: MakeQuestion) -> dict[str, ClientReply | None]:
        questions, names = Questions(self._encryption), [node.name for node in self._picture.nodes]
        try:
            for node in self._picture.nodes:
                questions.add(node.name, node.client)
            answers = await gather(*(questions.ask(name, question, ANSWER_S) for name in names))
        finally:
            questions.close()
        return dict(zip(names, answers, strict=True))


def _text(value: bytes) -> str:
    return b64encode(value).decode()
