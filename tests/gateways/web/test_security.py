"""A hostile website in the same browser cannot read keys or inject faults."""

import asyncio
from urllib.parse import parse_qsl

import pytest

from kvorum.client.clerk import AsyncClerk
from kvorum.client.errors import KvorumError, PermissionDenied
from kvorum.config import load
from kvorum.gateways.http import HttpRequest, HttpResponse
from kvorum.gateways.web.security import page_token
from kvorum.gateways.web.server import PageServer
from kvorum.gateways.web.settings import PageSettings
from kvorum.net.keys import make_key

HOST = "127.0.0.1:7301"
SAME_ORIGIN = {"host": HOST}


@pytest.fixture
def settings(tmp_path) -> PageSettings:
    """The settings of node1 in a local cluster."""
    make_key(tmp_path)
    config = load(None, data=tmp_path)
    return PageSettings(config, config.nodes[0], None)


@pytest.fixture
def page(tmp_path) -> dict[str, str]:
    """The headers that the page itself sends."""
    return SAME_ORIGIN | {"x-kvorum-token": page_token(make_key(tmp_path).secret, "node1")}


def send(
    settings: PageSettings, path: str, headers: dict[str, str], method: str = "GET"
) -> HttpResponse:
    """Send one request to a new server and return the response."""

    async def run() -> HttpResponse:
        server = PageServer(settings)
        try:
            route, _, query = path.partition("?")
            request = HttpRequest(method, route, dict(parse_qsl(query)), headers, b"")
            return await server.handle(request)
        finally:
            server.close()

    return asyncio.run(run())


def test_foreign_origins_hosts_and_tokens_are_rejected(settings, page):
    kill = "/api/nodes/node1/kill"
    assert send(settings, "/", SAME_ORIGIN).status == 200
    assert send(settings, "/api/live", page).status == 200
    for hostile in (
        SAME_ORIGIN,
        SAME_ORIGIN | {"x-kvorum-token": page_token(b"guessed", "node1")},
        page | {"origin": "http://evil.example"},
        page | {"origin": "null"},
        page | {"host": "evil.example:7301"},
        page | {"host": "127.0.0.1:80"},
    ):
        assert send(settings, "/api/live", hostile).status == 403
        assert send(settings, kill, hostile, "POST").status == 403
    assert send(settings, "/", {"host": "evil.example:7301"}).status == 403
    assert send(settings, kill, page, "POST").status == 409  # there is no supervisor
    assert send(settings, kill, page).status == 404  # GET never runs an action


def test_keys_and_actions_are_denied_when_authentication_is_enabled(settings, page, monkeypatch):

    async def refuse(*_: object) -> None:
        raise PermissionDenied("log in first")

    monkeypatch.setattr(AsyncClerk, "call", refuse)
    supervised = settings._replace(supervisor=lambda *_: None)
    assert send(supervised, "/api/leases", page).status == 403
    assert send(supervised, "/api/nodes/node1/kill", page, "POST").status == 403


def test_disruptive_actions_fail_closed_when_no_node_responds(settings, page, monkeypatch):

    async def fail(*_: object) -> None:
        raise KvorumError("no node responded")

    monkeypatch.setattr(AsyncClerk, "call", fail)
    supervised = settings._replace(supervisor=lambda *_: None)
    assert send(supervised, "/api/nodes/node1/kill", page, "POST").status == 503


@pytest.mark.parametrize(
    "path", ["watch?prefix64=A", "watch?prefix64=!!!!", "key?key=YQ!==", "queue?id=a b c d"]
)
def test_a_key_that_is_not_base64_is_refused_before_the_response_starts(settings, page, path):
    assert send(settings, f"/api/{path}", page).status == 400


def test_security_headers_forbid_framing_and_inline_scripts(settings):
    headers = dict(send(settings, "/", SAME_ORIGIN).headers)
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert "script-src 'self';" in headers["Content-Security-Policy"]
    assert headers["X-Content-Type-Options"] == "nosniff"


@pytest.mark.parametrize("path", ["/../server.py", "/..%2fserver.py", "//etc/passwd", "/%00"])
def test_path_traversal_is_rejected(settings, path):
    assert send(settings, path, SAME_ORIGIN).status == 404
