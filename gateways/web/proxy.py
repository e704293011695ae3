"""The server of `kvorum web`, which shows a cluster's page with one user's permissions.

The token is the first segment of every path. The page's URLs are relative, so each request carries
it without a cookie, which the browser would also send to other ports.
"""

import asyncio
import hmac
import secrets
import socket
from collections.abc import Callable
from contextlib import closing
from functools import partial

from ...client import AsyncClerk, Target, Unavailable
from ...client.admin.monitor import identify, monitor_of
from ...config import Config, WebSettings, join_endpoint
from ...kv.clerk.addresses import Origin
from ...platforms.signals import stop_signals
from ..http import HttpRequest, HttpResponse, HttpServer
from .security import SECURITY_HEADERS, allowed_hosts, check_origin
from .server import BODY_BYTES_MAX, Page, message
from .settings import PageSettings

BAD_TOKEN = "missing or invalid token; open the link that `kvorum web` printed"  # noqa: S105


async def serve(listener: socket.socket, target: Target, on_ready: Callable[[str], None]) -> None:
    """Log in, call `on_ready` with the page's link, and serve it until a stop signal.

    Raises:
        KvorumError: No node responded, or the login failed.
    """
    async with AsyncClerk(target) as clerk:
        await clerk.spaces(consistency="stale")  # needs a login, but no permission and no quorum
        config, cluster_id, origin = await asyncio.to_thread(_discover, target)
        login = clerk._credentials  # noqa: SLF001 - not for applications
        given = Target(target.endpoints, login, target.encryption)
        target = given.starting_at((node.client for node in config.nodes), origin)
    host, port, *_ = listener.getsockname()
    token, stopped = secrets.token_urlsafe(), asyncio.Event()
    for number in stop_signals():
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    with closing(Page(PageSettings(config, None, None), cluster_id, target, lambda: token)) as page:
        handle = partial(_handle, page, token, allowed_hosts(host, port))
        await asyncio.start_server(HttpServer(handle, BODY_BYTES_MAX).serve, sock=listener)
        on_ready(f"http://{join_endpoint(host, port)}/{token}/")
        await stopped.wait()


def _discover(target: Target) -> tuple[Config, str, Origin | None]:
    """Return the cluster's name and members as a configuration, its ID, and the origin."""
    with monitor_of(identify(target.endpoints, target.encryption), target.encryption) as monitor:
        status = monitor.read()
    nodes = tuple(node.address for node in status.members)
    if not nodes:
        raise Unavailable("no node reported its status in time: try again")
    config = Config(status.name, nodes=nodes, web=WebSettings(access="none"))
    return config, monitor.known.cluster_id, status.origin


async def _handle(
    page: Page, token: str, hosts: frozenset[str], request: HttpRequest
) -> HttpResponse:
    sent, slash, path = request.path.removeprefix("/").partition("/")
    if problem := check_origin(request, hosts):
        response = message(403, problem)
    elif not hmac.compare_digest(sent.encode(), token.encode()):
        response = message(403, BAD_TOKEN)
    elif not slash:  # relative URLs would lose the token
        response = HttpResponse(307, "text/plain", b"", (("Location", f"/{token}/"),))
    else:
        response = await page.handle(request._replace(path=f"/{path}"))
    return response._replace(headers=(*response.headers, *SECURITY_HEADERS))
