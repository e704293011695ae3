"""Serves the page's files, and what it asks for; docs/web.md has all paths."""

import asyncio
import json
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import cache
from pathlib import Path
from typing import Any

from ...actors.net.keys import read_key
from ...client.errors import KvorumError, PermissionDenied
from ...client.target import operator_target
from ..http import HttpRequest, HttpResponse, serve_until
from .controls import HARMLESS, press
from .guard import SECURITY_HEADERS, fault_of, has_token, hosts_of, token_of
from .keys import KeyBrowser
from .live import LiveCluster, now_us
from .monitoring import Monitoring
from .node_lists import NodeLists
from .picture.replay import replay
from .settings import PageSettings

BODY_BYTES_MAX = 65_536

PAGE = Path(__file__).with_name("page")
INDEX = "index.html"
TOKEN_PLACE = b"{{token}}"
"""The placeholder for the token in index.html; the page's scripts read the token there."""

KINDS = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
"""The content types of files; reading the system's table would delay the first answer."""

JSON, STREAM = "application/json", "text/event-stream"
NOTHING_HERE = "there is nothing here"
ONLY_USERS = "this cluster serves only known users: use the commands `clerk` and `kvorum`"

Route = Callable[[HttpRequest], Awaitable[Any]]
"""Returns an object for JSON, an HttpResponse, or None where there is nothing."""


def serve(listener: socket.socket, stopping: socket.socket, settings: PageSettings) -> None:
    """Serve the page until `stopping` becomes readable."""

    async def run() -> None:
        server = PageServer(settings)
        try:
            await serve_until(stopping, listener, server.answer, BODY_BYTES_MAX)
        finally:
            server.close()

    asyncio.run(run())


class PageServer:
    """Answers the requests of one node's page."""

    def __init__(self, settings: PageSettings) -> None:
        config, node, self._supervisor = settings
        key = read_key(config.data_directory)
        self._token = token_of(key.secret, node.name)
        self._hosts = hosts_of(node.host, config.web_port(node) or 0)
        self._live = LiveCluster(settings, key.cluster)
        others = (other.client for other in config.nodes if other is not node)
        cluster = operator_target(config)._replace(endpoints=[node.client, *others])
        self._lists = NodeLists(self._live.picture, cluster.encryption)
        self._browser = KeyBrowser(cluster)
        self._monitoring = Monitoring(node, cluster.encryption)
        self._has_page = config.has_page(node)
        self._routes: dict[str, Route] = {
            "live": self._stream_frames,
            "history": lambda _: self._lists.history(),
            "replay": self._replay,
            "keys": lambda request: self._browser.keys(request.query),
            "key": lambda request: self._browser.key(request.query),
            "watch": self._stream_changes,
            "leases": lambda _: self._browser.leases(),
            "sessions": lambda _: self._lists.sessions(),
            "watches": lambda _: self._lists.watches(),
        }

    def close(self) -> None:
        """End the connections to nodes."""
        self._browser.close()
        self._monitoring.close()

    async def answer(self, request: HttpRequest) -> HttpResponse:
        """The answer to any request."""
        found = await self._answer(request)
        return found._replace(headers=(*found.headers, *SECURITY_HEADERS))

    async def _answer(self, request: HttpRequest) -> HttpResponse:
        if found := await self._monitoring.answer(request):
            return found
        if not self._has_page:
            return refusal(403, "this node has no page: see web.access in its config.yaml")
        if fault := fault_of(request, self._hosts):
            return refusal(403, fault)
        path, is_read = request.path, request.method in ("GET", "HEAD")
        if is_read and not path.startswith("/api/"):
            return self._file(path.removeprefix("/") or INDEX)
        if not has_token(request, self._token):
            return refusal(403, "the token is missing or wrong: load the page again")
        try:
            return await self._route(request)
        except PermissionDenied:
            return refusal(403, ONLY_USERS)
        except KvorumError as error:
            return refusal(503, str(error))
        except (ValueError, KeyError) as error:
            return refusal(400, f"this request cannot be read: {error}")

    async def _route(self, request: HttpRequest) -> HttpResponse:
        match request.method, request.path.split("/")[2:]:
            case "POST", ["nodes", node, action]:
                if self._supervisor:
                    await self._browser.check_open(needs_answer=action not in HARMLESS)
                is_done, sentence = await press(self._supervisor, node, action)
                return refusal(200 if is_done else 409, sentence)
            case "GET" | "HEAD", [name] if name in self._routes:
                return _response(await self._routes[name](request))
        return refusal(404, NOTHING_HERE)

    def _file(self, name: str) -> HttpResponse:
        """A file of the page; only names that exist are opened."""
        if name not in names_of_files():
            return refusal(404, NOTHING_HERE)
        content = (PAGE / name).read_bytes()
        if name == INDEX:
            content = content.replace(TOKEN_PLACE, self._token.encode())
        kind = KINDS.get(Path(name).suffix, "application/octet-stream")
        return HttpResponse(200, kind, content)

    async def _stream_frames(self, _: HttpRequest) -> HttpResponse:
        return HttpResponse(200, STREAM, self._live.frames())

    async def _stream_changes(self, request: HttpRequest) -> HttpResponse:
        return HttpResponse(200, STREAM, _until_failure(self._browser.changes(request.query)))

    async def _replay(self, request: HttpRequest) -> dict[str, Any] | None:
        around = request.query.get("around")
        return replay(self._live.picture, int(around) if around else None, now_us())


async def _until_failure(stream: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    """A stream that ends where it cannot go on: the page asks for another one."""
    try:
        async for event in stream:
            yield event
    except KvorumError:
        return


def _response(found: Any) -> HttpResponse:  # noqa: ANN401 - as a Route returns it
    if isinstance(found, HttpResponse):
        return found
    if found is None:
        return refusal(404, NOTHING_HERE)
    return HttpResponse(200, JSON, json.dumps(found).encode())


@cache
def names_of_files() -> frozenset[str]:
    """All files of the page. To look for them with each request would take a node's time."""
    files = [file for file in PAGE.rglob("*") if file.is_file()]
    return frozenset(file.relative_to(PAGE).as_posix() for file in files)


def refusal(status: int, sentence: str) -> HttpResponse:
    """An answer of one sentence."""
    return HttpResponse(status, JSON, json.dumps({"text": sentence}).encode())
