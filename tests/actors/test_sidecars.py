"""actors/host/sidecars.py: a gateway wakes with its first visitor, and its faults are its own."""

import socket
import sys
from types import ModuleType

import pytest

from kvorum.actors.host.logging import EventLog
from kvorum.actors.host.sidecars import Gateway, beside
from tests.cluster.harness.cluster import until

HOST = "127.0.0.1"


def answer_once(listener: socket.socket, _: socket.socket, word: bytes) -> None:
    """Say a word to the first visitor."""
    listener.setblocking(True)
    visitor, _ = listener.accept()
    with visitor:
        visitor.sendall(word)
    raise RuntimeError("a fault after that")


@pytest.fixture
def port() -> int:
    """A port that is free."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        number: int = probe.getsockname()[1]
        return number


def test_a_gateway_is_loaded_for_its_first_visitor(port, monkeypatch, capsys):
    """What happens in it is logged, and the block goes on."""
    module = ModuleType("a_gateway")
    log = EventLog("node1", "info", "human")
    with beside([Gateway("web", HOST, port, "a_gateway", b"hello")], log):
        monkeypatch.setitem(sys.modules, "a_gateway", module)
        module.serve = answer_once  # type: ignore[attr-defined]
        with socket.create_connection((HOST, port)) as visitor:
            assert visitor.recv(9) == b"hello"

    assert "gateway failed gateway=web" in capsys.readouterr().err


def test_a_port_that_is_taken_is_told(port, monkeypatch, capsys):
    """The node runs without that gateway until the port is free."""
    monkeypatch.setattr("kvorum.actors.host.sidecars.RETRY_S", 0.01)
    module = ModuleType("a_gateway")
    module.serve = answer_once  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "a_gateway", module)
    other = socket.create_server((HOST, port))
    with beside(
        [Gateway("web", HOST, port, "a_gateway", b"hello")], EventLog("a", "info", "human")
    ):
        assert f"cannot listen at {HOST}:{port}" in capsys.readouterr().err
        other.close()
        assert until(lambda: word_at(port), what="the gateway serves") == b"hello"


def word_at(port: int) -> bytes:
    """What is said there; nothing if nobody listens."""
    try:
        with socket.create_connection((HOST, port)) as visitor:
            return visitor.recv(9)
    except OSError:
        return b""
