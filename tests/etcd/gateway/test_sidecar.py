"""Restarting the gateway process."""

import socket
import sys
import threading

import pytest

from kvorum.gateways.etcd import sidecar

SERVE_ONCE = """
import select, socket, sys
listener, stopping = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
if stopping in select.select([listener, stopping], [], [])[0]:
    sys.exit()
listener.setblocking(True)
client, _ = listener.accept()
client.sendall(b"hello")
sys.exit({code})
"""


@pytest.mark.parametrize(("code", "runs"), [(1, 2), (sidecar.EXIT_BAD_CONFIG, 1)])
def test_the_gateway_is_restarted_unless_its_configuration_is_invalid(
    code: int, runs: int, monkeypatch
):
    monkeypatch.setattr(sidecar, "RESTART_DELAY_S", 0.01)
    command = [sys.executable, "-c", SERVE_ONCE.format(code=code)]
    stopping, stop = socket.socketpair()
    with socket.create_server(("127.0.0.1", 0)) as listener, stopping:
        arguments = (listener, stopping, command)
        serving = threading.Thread(target=sidecar.serve, args=arguments)
        serving.start()
        for _ in range(runs):
            with socket.create_connection(listener.getsockname(), timeout=20) as client:
                assert client.recv(9) == b"hello"
        if code != sidecar.EXIT_BAD_CONFIG:
            stop.close()
        serving.join(20)
        stop.close()
        assert not serving.is_alive()
