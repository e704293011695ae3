"""Calls the gateway's services directly, without a transport, on a real single-node cluster."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial, wraps
from pathlib import Path
from typing import Any

import pytest
import uvloop
from google.protobuf.message import Message

from kvorum import AsyncClerk, Cluster
from kvorum.config import local_nodes
from kvorum.gateways.etcd.calls import Api, CallFailed, Context, StreamMethod, UnaryMethod
from kvorum.gateways.etcd.composite import parsed
from kvorum.gateways.etcd.services.table import ServedCluster, serving
from kvorum.gateways.etcd.transport.json_api import JsonApi
from kvorum.gateways.http import HttpRequest, HttpResponse
from kvorum.net.keys import follow_key

TIMEOUT_S = 60


class Gateway:
    """The methods of one gateway, and a native clerk for the same cluster."""

    def __init__(self, api: Api, clerk: AsyncClerk, directory: Path) -> None:
        self.api, self.clerk, self.directory = api, clerk, directory
        self._methods = {(type(method), method.request): method.handler for method in api.methods}

    async def call(self, request: Message, token: str = "", common_name: str = "") -> Any:  # noqa: ANN401
        """Make a unary call. `common_name` stands in for a client certificate."""
        context = Context({b"token": token.encode()}, "", common_name)
        handler: Any = self._methods[UnaryMethod, type(request)]
        return parsed(await handler(request, context))

    async def error(self, request: Message, token: str = "", common_name: str = "") -> str:
        """Make a unary call that must fail, and return the error message."""
        with pytest.raises(CallFailed) as failure:
            await self.call(request, token, common_name)
        return failure.value.message.removeprefix("etcdserver: ")

    @asynccontextmanager
    async def stream(
        self, request_type: type[Message], common_name: str = "", token: str = ""
    ) -> AsyncIterator[tuple[Callable[[Message], None], AsyncIterator[Any]]]:
        """Open a stream. Yield a function that sends a request, and the responses."""
        queue = asyncio.Queue[Message]()

        async def requests() -> AsyncIterator[Message]:
            while True:
                yield await queue.get()

        async def parse(responses: AsyncIterator[Any]) -> AsyncIterator[Any]:
            async for response in responses:
                response = parsed(response)  # noqa: PLW2901 - releases its spooled data
                yield response

        handler: Any = self._methods[StreamMethod, request_type]
        context = Context({b"token": token.encode()}, "", common_name)
        async with aclosing(handler(requests(), context)) as responses:
            yield queue.put_nowait, parse(responses)


def run(
    scenario: Callable[[Gateway], Awaitable[None]],
    progress_s: float = 60,
    config: Path | None = None,
    timeout_s: float | None = TIMEOUT_S,
) -> None:
    """Run a scenario against a gateway for a new cluster."""

    async def main(cluster: Cluster) -> None:
        (node,) = local_nodes(int(cluster.endpoints[0].rpartition(":")[2]) - 1, 1)
        operator = follow_key(cluster.directory).operator()
        async with (
            AsyncClerk(cluster.endpoints, login=operator) as clerk,
            serving(clerk, ServedCluster([node], lambda _: "", None, progress_s=progress_s)) as api,
            asyncio.timeout(timeout_s),
        ):
            await scenario(Gateway(api, clerk, cluster.directory))

    with Cluster(1, config=config) as cluster:
        uvloop.run(main(cluster))


def with_gateway(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Decorate a test that takes a `Gateway` before its fixtures.

    A test that patches something before the gateway starts calls `run` instead.
    """

    @wraps(test)
    def run_test(**fixtures: object) -> None:
        run(partial(test, **fixtures))

    _, *parameters = inspect.signature(test).parameters.values()
    run_test.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return run_test


async def fetch(request: HttpRequest, api: JsonApi) -> tuple[int, str]:
    """Return the response's status and complete body."""
    response: HttpResponse = await api.handle(request)
    if isinstance(response.body, bytes):
        return response.status, response.body.decode()
    return response.status, b"".join([part async for part in response.body]).decode()
