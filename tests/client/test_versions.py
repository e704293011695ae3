"""Clients and commands name both versions when they cannot talk to a node."""

import json
import threading
from collections.abc import Iterator

import pytest
import zmq

from kvorum import Clerk, WrongVersion, __version__
from kvorum.actors.clerk import connections
from kvorum.cli.kvorum.main import main
from kvorum.kv.clerk import session
from kvorum.messages.client import (
    VERSION,
    Counters,
    CountersRequest,
    ErrorResponse,
    Hello,
    Status,
    StatusRequest,
)
from kvorum.messages.client_codec import decode_request, encode
from kvorum.messages.errors import ErrorCode
from kvorum.messages.packing import pack

OWN = f"Kvorum {__version__} (protocol {VERSION})"
BOTH = f"runs Kvorum 9.8.7 (protocol 99), but this is {OWN}"


@pytest.fixture(params=["responses", "requests", "all but the status"])
def future_node(request) -> Iterator[str]:
    """The address of a node of another version. The parameter says which messages differ."""
    stopping = threading.Event()

    def respond(message):
        if isinstance(message, CountersRequest):
            return encode(Counters(message.request_id, (("version_9.8.7", 1), ("protocol", 99))))
        if isinstance(message, Hello):
            return encode(ErrorResponse(0, message.request_id, ErrorCode.BAD_VERSION, ""))
        if isinstance(message, StatusRequest) and request.param == "all but the status":
            return encode(
                Status(message.request_id, "kvorum", 1, "a", "leader", 1, 1, 1, 1, 1, 0, 0, 1)
            )
        if request.param != "responses":
            return encode(ErrorResponse(0, 0, ErrorCode.BAD_REQUEST, ""))
        return pack((127, "unknown"))

    def serve():
        while not stopping.is_set():
            if router.poll(20):
                sender, frame = router.recv_multipart()
                router.send_multipart([sender, respond(decode_request(frame))])

    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.LINGER, 0)
        port = router.bind_to_random_port("tcp://127.0.0.1")
        thread = threading.Thread(target=serve)
        thread.start()
        yield f"127.0.0.1:{port}"
        stopping.set()
        thread.join()


@pytest.mark.parametrize("future_node", ["responses", "requests"], indirect=True)
def test_clerk_names_both_versions(future_node):
    with Clerk(future_node, timeout=30) as clerk:
        for call in (lambda: clerk.put("k", ""), lambda: clerk.admin.statuses(timeout=30)):
            with pytest.raises(WrongVersion) as raised:
                call()
            assert f"{future_node} {BOTH}" in str(raised.value)


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", ["status", "doctor", "member list"])
def test_command_names_both_versions(future_node, command, tmp_path, capsys):
    host, port = future_node.split(":")
    file = tmp_path / "config.yaml"
    file.write_text(f"nodes: [{{name: a, id: 1, host: {host}, client_port: {port}, peer_port: 1}}]")

    for options in (["--endpoints", future_node], ["--config", str(file)]):
        assert main([*command.split(), *options]) == 1

        output = " ".join("".join(capsys.readouterr()).split())
        assert BOTH in output
        assert "firewall" not in output


@pytest.mark.exhaustive
def test_command_finds_a_cluster_that_another_version_started(future_node, tmp_path, capsys):
    """That version's record of its options has a field that this one lacks, and lacks others."""
    base_port = int(future_node.split(":")[1]) - 1
    record = {"pid": 0, "endpoint": "", "config": None, "nodes": 1, "base_port": base_port}
    (tmp_path / "launcher.json").write_text(json.dumps(record))

    assert main(["status", "--data", str(tmp_path)]) == 1

    assert f"{future_node} {BOTH}" in " ".join(capsys.readouterr().out.split())


def test_node_tells_a_client_of_another_protocol_its_version(cluster, monkeypatch):
    monkeypatch.setattr(session, "VERSION", 99)
    monkeypatch.setattr(connections, "OWN_VERSION", "Kvorum 9.8.7")

    with Clerk(cluster.endpoints, timeout=30) as clerk:
        for _ in range(3):
            with pytest.raises(WrongVersion) as raised:
                clerk.get("k")
            assert f"runs {OWN}, but this is Kvorum 9.8.7" in str(raised.value)
