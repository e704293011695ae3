"""A hostile website in the same browser cannot read keys or press buttons."""

import asyncio

import pytest

from kvorum.actors.net.keys import make_key
from kvorum.client.async_clerk import AsyncClerk
from kvorum.client.errors import KvorumError, PermissionDenied
from kvorum.config import load
from kvorum.gateways.http import HttpRequest, HttpResponse
from kvorum.gateways.web.guard import token_of
from kvorum.gateways.web.server import PageServer
from kvorum.gateways.web.settings import PageSettings

HOST = "127.0.0.1:7301"
HERE = {"host": HOST}


@pytest.fixture
def settings(tmp_path) -> PageSettings:
    """The page of node1 in a cluster on this machine."""
    make_key(tmp_path)
    config = load(None, data=tmp_path)
    return PageSettings(config, config.nodes[0], None)


@pytest.fixture
def page(tmp_path) -> dict[str, str]:
    """The headers of the page's own requests."""
    return HERE | {"x-kvorum-token": token_of(make_key(tmp_path).secret, "node1")}


def answer(
    settings: PageSettings, path: str, headers: dict[str, str], method: str = "GET"
) -> HttpResponse:
    """The answer to one request."""

    async def run() -> HttpResponse:
        server = PageServer(settings)
        try:
            return await server.answer(HttpRequest(method, path, {}, headers, b""))
        finally:
            server.close()

    return asyncio.run(run())


def test_another_website_reaches_nothing(settings, page):
    """Not by a request of its own, not by DNS rebinding, and not without the token."""
    kill = "/api/nodes/node1/kill"
    assert answer(settings, "/", HERE).status == 200
    assert answer(settings, "/api/live", page).status == 200
    for hostile in (
        HERE,
        HERE | {"x-kvorum-token": token_of(b"guessed", "node1")},
        page | {"origin": "http://evil.example"},
        page | {"origin": "null"},
        page | {"host": "evil.example:7301"},
        page | {"host": "127.0.0.1:80"},
    ):
        assert answer(settings, "/api/live", hostile).status == 403
        assert answer(settings, kill, hostile, "POST").status == 403
    assert answer(settings, "/", {"host": "evil.example:7301"}).status == 403
    assert answer(settings, kill, page, "POST").status == 409  # nobody supervises it
    assert answer(settings, kill, page).status == 404  # a link presses no button


def test_a_cluster_of_known_users_shows_no_keys_and_obeys_no_button(settings, page, monkeypatch):
    """The page has no user: it must not become a way around their rights."""

    async def refuse(*_: object) -> None:
        raise PermissionDenied("log in first")

    monkeypatch.setattr(AsyncClerk, "call", refuse)
    supervised = settings._replace(supervisor=lambda *_: None)
    assert answer(supervised, "/api/leases", page).status == 403
    assert answer(supervised, "/api/nodes/node1/kill", page, "POST").status == 403


def test_no_button_harms_a_cluster_that_does_not_answer(settings, page, monkeypatch):
    """It may serve only users, and be busy."""

    async def fail(*_: object) -> None:
        raise KvorumError("nobody answers")

    monkeypatch.setattr(AsyncClerk, "call", fail)
    supervised = settings._replace(supervisor=lambda *_: None)
    assert answer(supervised, "/api/nodes/node1/kill", page, "POST").status == 503


def test_a_page_cannot_be_framed_or_given_a_script(settings):
    """Where a key's name is HTML, it stays text even if the page had a fault."""
    headers = dict(answer(settings, "/", HERE).headers)
    assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    assert "script-src 'self';" in headers["Content-Security-Policy"]
    assert headers["X-Content-Type-Options"] == "nosniff"


@pytest.mark.parametrize("path", ["/../server.py", "/..%2fserver.py", "//etc/passwd", "/%00"])
def test_only_files_of_the_page_are_served(settings, path):
    """No path leads out of the page's folder."""
    assert answer(settings, path, HERE).status == 404
