"""A gateway starts at its first connection, and its failures do not affect the node."""

import socket
import sys
from contextlib import ExitStack
from types import ModuleType

import pytest

from kvorum.actors.node.web_gateway import start_web_gateway
from kvorum.host.logging import EventLog
from tests.support.waiting import until

HOST = "127.0.0.1"


def greet_once(listener: socket.socket, _: socket.socket, greeting: bytes) -> None:
    """Send a greeting to the first client, then fail."""
    listener.setblocking(True)
    client, _ = listener.accept()
    with client:
        client.sendall(greeting)
    raise RuntimeError("gateway failure")


@pytest.fixture
def port() -> int:
    """A free port."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        number: int = probe.getsockname()[1]
        return number


def test_a_gateway_that_cannot_be_imported_is_logged_at_the_start(port, capsys):
    log = EventLog("node1", "info", "human")
    with ExitStack() as stack:
        start_web_gateway(stack, "no_such_gateway", (HOST, port), None, log)
        assert "No module named" in capsys.readouterr().err


def test_a_gateway_is_imported_at_the_start_and_its_failure_is_logged(port, monkeypatch, capsys):
    module = ModuleType("a_gateway")
    module.serve = greet_once  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "a_gateway", module)
    log = EventLog("node1", "info", "human")
    with ExitStack() as stack:
        start_web_gateway(stack, "a_gateway", (HOST, port), b"hello", log)
        monkeypatch.delitem(sys.modules, "a_gateway")
        with socket.create_connection((HOST, port)) as client:
            assert client.recv(9) == b"hello"

    assert "gateway failed gateway=web" in capsys.readouterr().err


def test_a_port_in_use_is_logged_and_retried(port, monkeypatch, capsys):
    monkeypatch.setattr("kvorum.actors.node.web_gateway.RETRY_S", 0.01)
    module = ModuleType("a_gateway")
    module.serve = greet_once  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "a_gateway", module)
    other = socket.create_server((HOST, port))
    log = EventLog("node1", "info", "human")
    with ExitStack() as stack:
        start_web_gateway(stack, "a_gateway", (HOST, port), b"hello", log)
        assert f"cannot listen at {HOST}:{port}" in capsys.readouterr().err
        other.close()
        assert until(lambda: read_greeting(port), what="the gateway serves") == b"hello"


def read_greeting(port: int) -> bytes:
    """Return the greeting sent on this port, or b"" if nothing is listening."""
    try:
        with socket.create_connection((HOST, port)) as client:
            return client.recv(9)
    except OSError:
        return b""
