"""gateways/etcd/sidecar.py: the process of a gateway and its node."""

import socket
import sys
import threading

import pytest

from kvorum.gateways.etcd import sidecar as beside_node

ANSWER_AND_END = """
import select, socket, sys
listener, stopping = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
if stopping in select.select([listener, stopping], [], [])[0]:
    sys.exit()
listener.setblocking(True)
visitor, _ = listener.accept()
visitor.sendall(b"hello")
sys.exit({code})
"""


@pytest.mark.parametrize(("code", "answers"), [(1, 2), (beside_node.REFUSED, 1)])
def test_a_gateway_that_ends_is_started_again(code: int, answers: int, monkeypatch):
    """Unless it refuses its configuration; all that time clients find the port."""
    monkeypatch.setattr(beside_node, "RETRY_S", 0.01)
    command = [sys.executable, "-c", ANSWER_AND_END.format(code=code)]
    stopping, stop = socket.socketpair()
    with socket.create_server(("127.0.0.1", 0)) as listener, stopping:
        arguments = (listener, stopping, command)
        serving = threading.Thread(target=beside_node.serve, args=arguments)
        serving.start()
        for _ in range(answers):
            with socket.create_connection(listener.getsockname(), timeout=20) as visitor:
                assert visitor.recv(9) == b"hello"
        if code != beside_node.REFUSED:
            stop.close()
        serving.join(20)
        stop.close()
        assert not serving.is_alive()
