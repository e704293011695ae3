"""Encryption between hosts, emulated with network namespaces. See decision 0019 for the keys."""

import json
import shlex
import shutil
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

import pytest

from kvorum.cluster.handle import LAUNCHER
from kvorum.gateways.web.security import page_token
from kvorum.net.keys import read_key

pytestmark = pytest.mark.exhaustive

VALUE = "a value that nobody else may read"

CLERK = (sys.executable, "-m", "kvorum.cli.clerk.main")
KVORUM = (sys.executable, str(LAUNCHER))

SERVERS, CLIENTS = "10.77.0.1", "10.77.0.2"

CONFIG = f"""
etcd:
  port: 2379
  node_ports:
    node2: 2380
    node3: 2381
    node4: 2382
web:
  access: network
nodes:
  - {{name: node1, id: 1, host: {SERVERS}, client_port: 7101, peer_port: 7201}}
  - {{name: node2, id: 2, host: {SERVERS}, client_port: 7102, peer_port: 7202}}
  - {{name: node3, id: 3, host: {SERVERS}, client_port: 7103, peer_port: 7203}}
"""

SNIFFER = """
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
tap.bind(("wire", 0))
print("listening", flush=True)
with open(sys.argv[1], "wb", buffering=0) as file:
    while True:
        file.write(tap.recv(65536))
"""


FIND = """
import sys, time, urllib.request
url, expected, *body = sys.argv[1:]
while True:
    try:
        response = urllib.request.urlopen(url, *map(str.encode, body))
        break
    except urllib.error.HTTPError as error:
        if not (url.endswith("/readyz") and error.code == 503):  # `up` waits only for a majority
            raise
        time.sleep(0.05)
sys.exit(not any(expected in line.decode() for line in response))
"""
"""Requests a URL (with POST if there is a body) and succeeds if a line contains the given text."""


class Host:
    """A network namespace that lives no longer than this process."""

    def __init__(self) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        assert self._process.stdout is not None
        if self._process.stdout.readline() != "ready\n":
            pytest.skip("a network namespace needs root")
        self.pid = self._process.pid

    def command(self, *words: str) -> list[str]:
        """Return a command line that runs `words` in the namespace."""
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net", *words]

    def run(self, *words: str, code: int = 0) -> str:
        """Run a command in the namespace, check its exit code and return its output."""
        done = subprocess.run(
            self.command(*words),
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == code, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr

    def close(self) -> None:
        """Delete the namespace. Its processes must have exited."""
        self._process.communicate()


@pytest.fixture
def machines() -> Iterator[tuple[Host, Host]]:
    """A server host and a client host, connected by a veth pair."""
    if not all(map(shutil.which, ("unshare", "nsenter", "ip"))):
        pytest.skip("needs Linux's unshare, nsenter and ip")
    with ExitStack() as stack:
        servers, clients = Host(), Host()
        stack.callback(servers.close)
        stack.callback(clients.close)
        wire = "ip link add wire type veth peer name wire netns"
        servers.run(*shlex.split(wire), str(clients.pid))
        for machine, address in ((servers, SERVERS), (clients, CLIENTS)):
            machine.run("ip", "address", "add", f"{address}/24", "dev", "wire")
            machine.run("ip", "link", "set", "wire", "up")
            machine.run("ip", "link", "set", "lo", "up")
        yield servers, clients


class RemoteCluster:
    """Three nodes on one host, and clients without the cluster key on another."""

    def __init__(self, directory: Path, machines: tuple[Host, Host]) -> None:
        self._servers, self._clients = machines
        config = directory / "config.yaml"
        config.write_text(CONFIG)
        self.data = directory / "data"
        self._options = ("--config", str(config), "--data", str(self.data))
        self.endpoints = ",".join(f"{SERVERS}:{port}" for port in (7101, 7102, 7103))

    def kvorum(self, command: str, *words: str) -> str:
        """Run `kvorum` on the server host and return its output."""
        return self._servers.run(*KVORUM, command, *self._options, *words)

    def clerk(self, *words: str, code: int = 0) -> str:
        """Run `clerk` on the client host and return its output."""
        return self._clients.run(*CLERK, *words, code=code)

    def find(self, url: str, expected: str, *body: str) -> None:
        """Check from the client host that an HTTP response contains this text."""
        self._clients.run(sys.executable, "-c", FIND, url, expected, *body)

    def __enter__(self) -> Self:
        self.kvorum("up", "--detach")
        self.kvorum("bootstrap")
        return self

    def __exit__(self, *_: object) -> None:
        self.kvorum("down")


@contextmanager
def sniffed(machine: Host, file: Path) -> Iterator[None]:
    """Capture all packets on the link to a file while the block runs."""
    command = machine.command(sys.executable, "-c", SNIFFER, str(file))
    with subprocess.Popen(command, stdout=subprocess.PIPE) as sniffer:
        assert sniffer.stdout is not None
        assert sniffer.stdout.readline() == b"listening\n"
        try:
            yield
        finally:
            sniffer.kill()


@pytest.mark.slow
def test_client_traffic_is_encrypted(tmp_path, machines):
    """A user needs only their key file. Other clients need the cluster's public key."""
    login, capture = tmp_path / "shop.key", tmp_path / "seen"
    with RemoteCluster(tmp_path, machines) as cluster:
        endpoints = ("--endpoints", cluster.endpoints)
        cluster.kvorum("user", "add", "shop", "--key", str(login))
        public_key = cluster.kvorum("key", "show").strip()
        with sniffed(machines[0], capture):
            cluster.clerk("put", "secret", VALUE, *endpoints, "--login", str(login))
            assert VALUE in cluster.clerk("get", "secret", *endpoints, "--public-key", public_key)
        config = tmp_path / "elsewhere.yaml"
        config.write_text(f"data_directory: none\nsecurity:\n  public_key: {public_key}\n{CONFIG}")
        assert VALUE in cluster.clerk("get", "secret", "--config", str(config))

        output = cluster.clerk("get", "secret", *endpoints, code=2)
        assert "run `kvorum key show`" in output
        output = cluster.clerk("get", "secret", *endpoints, "--public-key", "none", code=1)
        assert "public_key" in output
        output = cluster.clerk("get", "secret", *endpoints, "--public-key", 64 * "7", code=1)
        assert "public_key is wrong" in output
    assert b"CURVE" in capture.read_bytes()
    assert VALUE.encode() not in capture.read_bytes()


def test_admin_commands_need_only_the_cluster_key(tmp_path, machines):
    with RemoteCluster(tmp_path, machines) as cluster:
        assert all(
            node["alive"] for node in json.loads(cluster.kvorum("status", "--json"))["nodes"]
        )
        assert "node4 is a voter" in cluster.kvorum("member", "add", "node4")
        assert "node4 is the leader" in cluster.kvorum("member", "transfer", "node4")
        assert "removed node1" in cluster.kvorum("member", "remove", "node1")
        cluster.kvorum("node", "restart", "node2")
        assert "backed up" in cluster.kvorum("backup", "create", str(tmp_path / "all.backup"))
        assert "authentication is disabled" in cluster.kvorum("auth", "status")


@pytest.mark.exhaustive
def test_gateways_work_with_encrypted_nodes(tmp_path, machines):
    with RemoteCluster(tmp_path, machines) as cluster:
        for port in (7301, 7302, 7303):
            cluster.find(f"http://{SERVERS}:{port}/readyz", "ok")
        cluster.find(f"http://{SERVERS}:7301/metrics", "kvorum_")
        etcd = f"http://{SERVERS}:2379/v3"
        cluster.find(f"{etcd}/kv/put", "revision", '{"key": "YQ==", "value": "Yg=="}')
        cluster.find(f"{etcd}/kv/range", '"Yg=="', '{"key": "YQ=="}')
        cluster.find(f"{etcd}/maintenance/status", "dbSize", "{}")

        token = page_token(read_key(cluster.data).secret, "node3")
        page = f"http://{SERVERS}:7303/api"
        cluster.find(f"{page}/keys?token={token}", b64encode(b"a").decode())
        cluster.find(f"{page}/live?token={token}", '"role":"leader"')
        cluster.find(f"{page}/top?token={token}", '"client":')
