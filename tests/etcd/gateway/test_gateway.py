"""The gateway process, as a sidecar and standalone: startup, shutdown and connection limits."""

import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import ngh2
import pytest

from kvorum import Cluster
from kvorum.config import SOCKETS
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchRequest
from kvorum.gateways.etcd.transport.grpc import framed
from kvorum.net.local import listen_locally
from kvorum.platforms.descriptors import raise_descriptor_limit
from tests.etcd.certificates import AUTHORITY_PEM, YEAR, server_pem
from tests.etcd.gateway.process import COMMAND, call, free_port, standalone
from tests.support.needs import needs_proc
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

TIMEOUT_S = 30


PORT = free_port()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A single node with a sidecar gateway."""
    config = tmp_path_factory.mktemp("gateway") / "config.yaml"
    config.write_text(f"etcd:\n  port: {PORT}\n  txn_ops_max: 1024\n")
    with Cluster(nodes=1, config=config) as cluster:
        yield cluster


def stop(process: subprocess.Popen[str], number: int | None = signal.SIGTERM) -> str:
    """Send a signal, if any, check that the process exits cleanly, and return its log."""
    if number is not None:
        process.send_signal(number)
    _, log = process.communicate(timeout=TIMEOUT_S)
    assert process.returncode == 0, log
    assert "Traceback" not in log
    assert "CancelledError" not in log
    return log


@pytest.mark.slow
def test_a_sidecar_starts_and_stops_with_its_node(cluster: Cluster):
    assert "header" in call(PORT, "/v3/kv/put", key="YQ==", value="Yg==")
    cluster.kill("node1")
    until(lambda: not call(PORT, "/version"), what="the gateway stops")
    cluster.start("node1")
    response = until(lambda: call(PORT, "/v3/kv/range", key="YQ=="), what="the gateway restarts")
    assert response["count"] == "1"


@needs_proc
def test_a_sidecar_reaches_its_node_through_a_unix_socket(cluster: Cluster):
    until(lambda: "header" in call(PORT, "/v3/kv/range", key="YQ=="))
    (path,) = cluster.directory.glob("*/node1.ipc")
    # A connection that was accepted has the name of the listening socket.
    assert Path("/proc/net/unix").read_text().count(f" {path}\n") >= 2


@pytest.mark.slow
def test_a_sidecar_serves_health_checks_and_its_nodes_metrics(cluster: Cluster):  # noqa: ARG001
    def get(path: str) -> str:
        with closing(HTTPConnection("127.0.0.1", PORT, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    until(lambda: get("/readyz") == "ok\n", what="the gateway is ready")
    assert get("/livez") == "ok\n"
    assert {"kvorum_raft_is_leader 1.0", "kvorum_spaces 1.0"} <= set(get("/metrics").splitlines())


def test_the_size_limit_for_transactions_is_a_setting(cluster: Cluster):
    def txn(port: int, size: int) -> dict[str, Any]:
        return call(port, "/v3/kv/txn", success=[{"request_range": {"key": "eg=="}}] * size)

    assert len(until(lambda: txn(PORT, 1_024), what="the gateway responds")["responses"]) == 1_024
    assert "too many operations" in txn(PORT, 1_025)["error"]
    port = free_port()
    with standalone(cluster.endpoints[0], port, None, "--txn-ops-max", "2"):
        assert txn(port, 2)["succeeded"]
        assert "too many operations" in txn(port, 3)["error"]


def test_serializable_transactions_and_health_checks_need_no_quorum():
    port, read = free_port(), {"request_range": {"key": "YQ==", "serializable": True}}
    with Cluster(nodes=2) as cluster, standalone(",".join(cluster.endpoints), port):
        assert "header" in call(port, "/v3/kv/put", key="YQ==", value="Yg==")
        leader = call(port, "/v3/maintenance/status")["leader"]
        cluster.kill("node2" if leader == "1" else "node1")
        until(lambda: call(port, "/v3/maintenance/status").get("code"), what="the leader resigns")

        (response,) = call(port, "/v3/kv/txn", success=[read])["responses"]
        assert response["response_range"]["kvs"][0]["value"] == "Yg=="
        assert call(port, "/health?serializable=true")["health"] == "true"
        assert call(port, "/health")["reason"] == "RAFT NO LEADER"


@pytest.mark.slow
def test_a_standalone_gateway_advertises_its_own_url(cluster: Cluster):
    port = free_port()
    with standalone(cluster.endpoints[0], port) as process:
        members = call(port, "/v3/cluster/member/list")["members"]
        assert [member["clientURLs"] for member in members] == [[f"http://127.0.0.1:{port}"]]
        stop(process)


def test_a_standalone_gateway_renews_its_certificate_and_keeps_connections(cluster, tmp_path):
    def reported_expiry(connection: HTTPSConnection) -> float:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
        (line,) = (each for each in lines if each.startswith("kvorum_etcd_certificate_expiry"))
        return float(line.split()[1])

    port, file = free_port(), tmp_path / "etcd.pem"
    file.write_text(server_pem())
    context = ssl.create_default_context(cadata=AUTHORITY_PEM)
    with (
        standalone(cluster.endpoints[0], port, None, "--cert", str(file)),
        closing(HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT_S, context=context)) as old,
        closing(HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT_S, context=context)) as new,
    ):
        first_expiry = reported_expiry(old)
        file.write_text(server_pem(2 * YEAR))
        new.connect()
        served: Any = new.sock.getpeercert()
        served_expiry = ssl.cert_time_to_seconds(served["notAfter"])
        assert first_expiry < served_expiry == reported_expiry(old)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_during_node_discovery_stops_the_gateway_cleanly(number: int):
    with standalone(f"127.0.0.1:{free_port()}", free_port()) as process:
        stop(process, number)


@pytest.mark.parametrize(
    ("is_serving", "number"),
    [
        pytest.param(False, None, id="node exits at once"),
        pytest.param(False, signal.SIGTERM, id="SIGTERM while waiting for a leader"),
        pytest.param(True, None, id="node exits while serving"),
        pytest.param(True, signal.SIGINT, id="SIGINT while serving"),
    ],
)
def test_a_sidecar_stops_cleanly_before_it_has_registered(
    tmp_path: Path, is_serving: bool, number: int | None
):
    """The node never responds, so the gateway's registration never completes."""
    with ExitStack() as stack:
        node = stack.enter_context(listen_locally(tmp_path / SOCKETS / "node1.ipc"))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        stopping, parent = map(stack.enter_context, socket.socketpair())
        config = tmp_path / "config.yaml"
        config.write_text("data_directory: .\nnodes: [{name: node1, id: 1}]")
        inherited = (listener.fileno(), stopping.fileno())
        options = ["sidecar", "--config", str(config), "node1", *map(str, inherited)]
        process = stack.enter_context(
            subprocess.Popen(
                [*COMMAND, *options], pass_fds=inherited, stderr=subprocess.PIPE, text=True
            )
        )
        stack.callback(process.kill)
        if is_serving:  # the keep-alive connection is still open at shutdown
            client = HTTPConnection("127.0.0.1", listener.getsockname()[1], timeout=TIMEOUT_S)
            stack.callback(client.close)
            client.request("GET", "/unknown")
            assert client.getresponse().status == 404
        elif number is not None:
            node.settimeout(TIMEOUT_S)
            stack.enter_context(node.accept()[0])
        if number is None:
            parent.close()
        stop(process, number)


def grpc_watch() -> tuple[bytes, bytes, bytes]:
    """Return a request to watch the key "w", and markers for its creation and for an event."""
    http2 = ngh2.Connection(ngh2.Role.CLIENT)
    http2.initiate_connection()
    headers = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"x")]
    headers += [(b":path", b"/etcdserverpb.Watch/Watch"), (b"content-type", b"application/grpc")]
    request = WatchRequest(create_request=WatchCreateRequest(key=b"w", watch_id=77))
    http2.send_data(http2.send_request(headers), framed(request))
    return http2.data_to_send(), b"\x10\x4d\x18\x01", b"changed"  # watch_id: 77, created: true


def json_watch() -> tuple[bytes, bytes, bytes]:
    """Like `grpc_watch`, for the JSON API."""
    body = b'{"create_request": {"key": "dw=="}}'
    head = b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)
    return head + body, b'"created":true', b"Y2hhbmdlZA=="


def connect(stack: ExitStack, port: int, request: bytes) -> socket.socket:
    client = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
    with suppress(ConnectionError):
        client.sendall(request)
    return client


def receives(client: socket.socket, marker: bytes) -> bool:
    """Return whether `marker` arrives before the gateway closes the connection."""
    received = b""
    with suppress(ConnectionError):
        while marker not in received and (data := client.recv(4096)):
            received += data
    return marker in received


@pytest.mark.parametrize("watch", [grpc_watch, json_watch])
def test_thousands_of_connections_can_each_hold_a_watch(cluster: Cluster, watch):
    """Kubernetes opens one connection per resource type, usually under a soft limit of 1,024."""
    raise_descriptor_limit()
    port, (request, created, event) = free_port(), watch()
    with standalone(cluster.endpoints[0], port, (1024, 4096)) as process, ExitStack() as stack:
        assert call(port, "/version")
        clients = [connect(stack, port, request) for _ in range(2500)]
        assert sum(receives(client, created) for client in clients) == len(clients)
        assert "header" in call(port, "/v3/kv/put", key="dw==", value="Y2hhbmdlZA==")
        assert sum(receives(client, event) for client in clients) == len(clients)
        assert "refused" not in stop(process)


@pytest.mark.parametrize("watch", [grpc_watch, json_watch])
def test_a_low_hard_limit_refuses_new_connections_and_keeps_open_watches(cluster: Cluster, watch):
    port, (request, created, event) = free_port(), watch()
    with standalone(cluster.endpoints[0], port, (256, 256)) as process, ExitStack() as stack:
        watchers = []
        while receives(client := connect(stack, port, request), created):
            watchers.append(client)
        assert 128 <= len(watchers) < 256
        burst = [connect(stack, port, request) for _ in range(400)]
        assert not any(receives(client, created) for client in burst)

        assert "header" in call(PORT, "/v3/kv/put", key="dw==", value="Y2hhbmdlZA==")
        assert all(receives(client, event) for client in watchers)
        watchers[0].close()
        until(lambda: call(port, "/version"), what="the freed slot is reused")
        assert stop(process).count("connections refused") == 1  # the log is rate-limited
