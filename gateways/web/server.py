"""The web gateway's routes: static files and the JSON API.

In the API, keys and values are base64, and times are Unix milliseconds on this node's clock. An
error has the body `{"text": "message"}`.
"""

import asyncio
import json
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, closing
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from ...client import KvorumError, PermissionDenied, Target, follow_key, operator_target
from ...host.logging import EventLog
from ..http import HttpRequest, HttpResponse, HttpServer
from .jobs import JobBrowser
from .keys import KeyBrowser, Query
from .live import LiveCluster
from .monitoring import Monitoring
from .security import SECURITY_HEADERS, allowed_hosts, check_origin, has_token, page_token
from .settings import PageSettings

BODY_BYTES_MAX = 65_536
SUPERVISOR_TIMEOUT_S = 5.0
REGION_MAX = 2**32 - 1

PAGE_DIRECTORY = Path(__file__).with_name("page")
INDEX = "index.html"
TOKEN_PLACEHOLDER = b"{{token}}"

CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
"""Maps a file extension to its content type.

This replaces the `mimetypes` module, which is slow to load and would delay the first response.
"""

JSON, EVENT_STREAM = "application/json", "text/event-stream"
NOT_FOUND = "not found"
AUTH_ENABLED = "authentication is enabled; use `kvorum web` or the other commands, with a login"

Route = Callable[[Query], Awaitable[dict[str, Any] | None]]
"""A JSON API handler. It returns the response body, or None for status 404."""


class NodeAction(NamedTuple):
    """Describes a button on the web page that disrupts or restores a node."""

    command: str  # the action sent to the supervisor
    confirmation: str
    is_disruptive: bool = False  # refused unless a node confirms that authentication is disabled


NODE_ACTIONS = {
    "kill": NodeAction("crash", "{} was killed", is_disruptive=True),
    "pause": NodeAction("pause", "{} was paused", is_disruptive=True),
    "partition": NodeAction("partition", "{} was partitioned", is_disruptive=True),
    "start": NodeAction("start", "{} is starting"),
    "resume": NodeAction("resume", "{} was resumed"),
    "heal": NodeAction("heal", "{} was reconnected"),
}


def serve(listener: socket.socket, stopping: socket.socket, settings: PageSettings) -> None:
    """Run the web gateway on `listener` until `stopping` becomes readable."""

    async def run() -> None:
        stopped = asyncio.Event()
        with closing(PageServer(settings)) as page:
            asyncio.get_running_loop().add_reader(stopping, stopped.set)
            await asyncio.start_server(HttpServer(page.handle, BODY_BYTES_MAX).serve, sock=listener)
            await stopped.wait()

    asyncio.run(run())


class PageServer:
    """Handles the HTTP requests on one node's web port."""

    def __init__(self, settings: PageSettings) -> None:
        config, node, _ = settings
        assert node is not None
        key = follow_key(config.data_directory)
        self._token: Callable[[], str] = lambda: page_token(key.current().secret, node.name)
        self._hosts = allowed_hosts(node.host, config.ports(node)["web"])
        self._hosts |= allowed_hosts(*config.listen_address(node, "web"))
        self._has_page = config.has_page(node)
        # The page has no login, so it must never act with the operator's credentials.
        local = operator_target(config)._replace(endpoints=[node.client], credentials=None)
        others = (other.client for other in config.nodes if other is not node)
        target = local._replace(endpoints=[node.client, *others], name="web page")
        self._page = Page(settings, key.current().cluster, target, self._token)
        log = EventLog(node.name, config.logging.level, config.logging.format)
        self._monitoring = Monitoring(local, log)

    def close(self) -> None:
        """Close the connections to the nodes."""
        self._page.close()
        self._monitoring.close()

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Return the response to a request, with the security headers added."""
        response = await self._monitoring.handle(request) or await self._handle_page(request)
        return response._replace(headers=(*response.headers, *SECURITY_HEADERS))

    async def _handle_page(self, request: HttpRequest) -> HttpResponse:
        if not self._has_page:
            return message(403, "the page is disabled on this node; see web.access in config.yaml")
        if problem := check_origin(request, self._hosts):
            return message(403, problem)
        if not (_is_static(request) or has_token(request, self._token())):
            return message(403, "missing or invalid token; reload the page")
        return await self._page.handle(request)


class Page:
    """Serves the page's files and its API, with the permissions of `target`.

    The caller must check each request's origin and token.
    """

    def __init__(
        self, settings: PageSettings, cluster_id: str, target: Target, token: Callable[[], str]
    ) -> None:
        self._supervisor = settings.supervisor
        self._token = token
        self._has_login = target.credentials is not None
        self._new_live = partial(LiveCluster, settings, cluster_id, target)
        self._live = self._new_live()
        self._live_regions: dict[int, LiveCluster] = {}  # those that someone is viewing
        self._browser = KeyBrowser(target)
        self._jobs = JobBrowser(target)
        self._routes: dict[str, Route] = {
            "history": lambda _: self._live.history(),
            "replay": self._replay,
            "spaces": lambda _: self._browser.spaces(),
            "keys": self._browser.keys,
            "key": self._browser.key,
            "jobs": self._jobs.overview,
            "queue": self._jobs.queue,
            "leases": lambda _: self._browser.leases(),
            "top": lambda _: self._live.top(),
            "watches": lambda _: self._live.watches(),
        }

    def close(self) -> None:
        """Close the connections to the nodes."""
        self._browser.close()
        self._jobs.close()

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Return the response to a request."""
        if _is_static(request):
            return self._static_file(request.path.removeprefix("/") or INDEX)
        try:
            return await self._handle_api(request)
        except PermissionDenied as error:
            return message(403, str(error) if self._has_login else AUTH_ENABLED)
        except KvorumError as error:
            return message(503, str(error))
        except (ValueError, KeyError) as error:
            return message(400, f"invalid request: {error}")

    async def _handle_api(self, request: HttpRequest) -> HttpResponse:
        match request.method, request.path.split("/")[2:]:
            case "POST", ["nodes", node, action] if action in NODE_ACTIONS:
                return await self._run_action(node, NODE_ACTIONS[action])
            case "GET" | "HEAD", ["live"]:
                region = _region_parameter(request.query)
                frames = self._region_frames(region) if region else self._live.frames()
                return HttpResponse(200, EVENT_STREAM, frames)
            case "GET" | "HEAD", ["watch"]:
                return HttpResponse(200, EVENT_STREAM, self._browser.watch(request.query))
            case "GET" | "HEAD", [name] if name in self._routes:
                if (body := await self._routes[name](request.query)) is not None:
                    return HttpResponse(200, JSON, json.dumps(body).encode())
        return message(404, NOT_FOUND)

    async def _run_action(self, node: str, action: NodeAction) -> HttpResponse:
        if not self._supervisor:
            return message(
                409, "this page has no supervisor; use the one that `kvorum up` links to"
            )
        await self._browser.check_auth_disabled(fail_closed=action.is_disruptive)
        report = await asyncio.to_thread(
            self._supervisor, action.command, node, SUPERVISOR_TIMEOUT_S
        )
        if report is None:
            return message(409, "the supervisor did not respond")
        if report.error:
            return message(409, report.error)
        return message(200, action.confirmation.format(node))

    async def _region_frames(self, region: int) -> AsyncGenerator[bytes]:
        if region not in self._live_regions:
            self._live_regions[region] = self._new_live(region)
        live = self._live_regions[region]
        try:
            async with aclosing(live.frames()) as frames:
                async for frame in frames:
                    yield frame
        finally:
            if not live.has_viewers and self._live_regions.get(region) is live:
                del self._live_regions[region]

    async def _replay(self, query: Query) -> dict[str, Any] | None:
        event_id, region = query.get("event"), _region_parameter(query)
        live = self._live_regions.get(region) if region else self._live
        return live.replay(int(event_id) if event_id else None) if live else None

    def _static_file(self, name: str) -> HttpResponse:
        if name not in _static_files():  # an allowlist, which rules out path traversal
            return message(404, NOT_FOUND)
        content = (PAGE_DIRECTORY / name).read_bytes()
        if name == INDEX:
            content = content.replace(TOKEN_PLACEHOLDER, self._token().encode())
        content_type = CONTENT_TYPES.get(Path(name).suffix, "application/octet-stream")
        return HttpResponse(200, content_type, content)


def _is_static(request: HttpRequest) -> bool:
    return request.method in ("GET", "HEAD") and not request.path.startswith("/api/")


def _region_parameter(query: Query) -> int:
    region = int(query.get("region", "0"))
    if not 0 <= region <= REGION_MAX:
        raise ValueError(f"{region} is not a region ID")
    return region


@cache
def _static_files() -> frozenset[str]:
    files = [file for file in PAGE_DIRECTORY.rglob("*") if file.is_file()]
    return frozenset(file.relative_to(PAGE_DIRECTORY).as_posix() for file in files)


def message(status: int, text: str) -> HttpResponse:
    """Return a response with a text for the page to show."""
    return HttpResponse(status, JSON, json.dumps({"text": text}).encode())
