"""Supervising the gateway process."""

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from kvorum.gateways.etcd import sidecar
from kvorum.host.logging import EventLog
from kvorum.messages.gateway_health import GatewayState
from tests.cluster.harness.cluster import Ports
from tests.support.waiting import DEADLINE_S, until

Address = tuple[str, int]

SERVE_ONCE = """
import os, select, signal, socket, sys
listener, channel = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
channel.sendall(b"[0]\\n")
if channel in select.select([listener, channel], [], [])[0]:
    sys.exit()
client, _ = listener.accept()
client.sendall(b"%d" % os.getpid())
"""


@pytest.fixture
def address(monkeypatch) -> Iterator[Address]:
    monkeypatch.setattr(sidecar, "RESTART_DELAY_S", 0.01)
    with closing(Ports()) as ports:
        yield "127.0.0.1", ports.take()


def supervise(address: Address, script: str) -> sidecar.Sidecar:
    return sidecar.Sidecar(address, [sys.executable, "-c", script], EventLog("a", "info", "human"))


def state_of(gateway: sidecar.Sidecar) -> int:
    return dict(gateway.counters())["etcd_gateway_state"]


def serving_pid(address: Address) -> int:
    with socket.create_connection(address, DEADLINE_S) as client:
        return int(client.recv(20))


def is_refused(address: Address) -> bool:
    with socket.socket() as client:
        return client.connect_ex(address) != 0


def test_clients_wait_for_the_replacement_of_a_gateway_that_exits(address):
    gateway = supervise(address, SERVE_ONCE)
    with gateway.running():
        assert serving_pid(address) != serving_pid(address)
        until(lambda: dict(gateway.counters())["etcd_gateway_outages"] == 2)


def test_clients_are_refused_while_the_gateway_cannot_start(address):
    gateway = supervise(address, "raise SystemExit(1)")
    with gateway.running():
        until(lambda: is_refused(address))
        assert state_of(gateway) == GatewayState.EXITED


def test_a_port_in_use_is_reported_and_retried(address):
    gateway = supervise(address, SERVE_ONCE)
    with socket.create_server(address) as other, gateway.running():
        assert state_of(gateway) == GatewayState.PORT_UNAVAILABLE
        other.close()
        until(lambda: state_of(gateway) == GatewayState.SERVING)


@pytest.mark.exhaustive
def test_a_hung_gateway_does_not_outlive_its_node(address):
    with supervise(address, SERVE_ONCE + "signal.pause()").running():
        pid = serving_pid(address)
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
