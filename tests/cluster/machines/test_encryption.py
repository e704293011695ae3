"""Real nodes on several machines, which are network namespaces: what travels, and who is let in.

Decision 0035 says who needs which key.
"""

import json
import shlex
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

import pytest

from kvorum.actors.net.keys import read_key
from kvorum.cluster.testing import LAUNCHER
from kvorum.gateways.web.security import page_token
from tests import ROOT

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
url, wanted, *body = sys.argv[1:]
while True:
    try:
        answer = urllib.request.urlopen(url, *map(str.encode, body))
        break
    except urllib.error.HTTPError as error:
        if not (url.endswith("/ready") and error.code == 503):  # `up` waits only for a majority
            raise
        time.sleep(0.05)
sys.exit(not any(wanted in line.decode() for line in answer))
"""
"""Reads what a web server answers, to a POST if there is a body, until a line has that text."""


class Host:
    """A network of its own; it ends with this process."""

    def __init__(self) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        assert self._process.stdout is not None
        if self._process.stdout.readline() != "ready\n":
            pytest.skip("a network namespace needs root")
        self.pid = self._process.pid

    def command(self, *words: str) -> list[str]:
        """The command line that runs this there."""
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net", *words]

    def run(self, *words: str, code: int = 0) -> str:
        """What a command prints there; it must end with this code."""
        done = subprocess.run(
            self.command(*words),
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=90,
            check=False,
        )
        assert done.returncode == code, (words, done.stdout, done.stderr)
        return done.stdout + done.stderr

    def close(self) -> None:
        """End it; processes in it must have ended."""
        self._process.communicate()


@pytest.fixture
def machines() -> Iterator[tuple[Host, Host]]:
    """One for nodes and one for clients, joined by a wire."""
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


class ServedCluster:
    """Three nodes on one machine, and clients on another that have not the cluster's key."""

    def __init__(self, directory: Path, machines: tuple[Host, Host]) -> None:
        self._servers, self._clients = machines
        config = directory / "config.yaml"
        config.write_text(CONFIG)
        self.data = directory / "data"
        self._options = ("--config", str(config), "--data", str(self.data))
        self.endpoints = ",".join(f"{SERVERS}:{port}" for port in (7101, 7102, 7103))

    def kvorum(self, verb: str, *words: str) -> str:
        """What an operator's command prints where the nodes are."""
        return self._servers.run(*KVORUM, verb, *self._options, *words)

    def clerk(self, *words: str, code: int = 0) -> str:
        """What a client's command prints on the other machine."""
        return self._clients.run(*CLERK, *words, code=code)

    def find(self, url: str, wanted: str, *body: str) -> None:
        """Check that a web server tells this to a client on the other machine."""
        self._clients.run(sys.executable, "-c", FIND, url, wanted, *body)

    def __enter__(self) -> Self:
        self.kvorum("up", "--detach")
        return self

    def __exit__(self, *_: object) -> None:
        self.kvorum("down")


@contextmanager
def sniffed(machine: Host, file: Path) -> Iterator[None]:
    """Write to a file all that passes the wire while the block runs."""
    command = machine.command(sys.executable, "-c", SNIFFER, str(file))
    with subprocess.Popen(command, stdout=subprocess.PIPE) as sniffer:
        assert sniffer.stdout is not None
        assert sniffer.stdout.readline() == b"listening\n"
        try:
            yield
        finally:
            sniffer.kill()


def test_nobody_on_the_way_can_read_what_clients_say(tmp_path, machines):
    """A user needs only the file of its key; others need the public key."""
    login, seen = tmp_path / "shop.key", tmp_path / "seen"
    with ServedCluster(tmp_path, machines) as cluster:
        at = ("--endpoints", cluster.endpoints)
        cluster.kvorum("user", "add", "shop", "--key", str(login))
        public_key = cluster.kvorum("key", "show").strip()
        with sniffed(machines[0], seen):
            cluster.clerk("put", "secret", VALUE, *at, "--login", str(login))
            assert VALUE in cluster.clerk("get", "secret", *at, "--public-key", public_key)
        config = tmp_path / "elsewhere.yaml"
        config.write_text(f"data_directory: none\nsecurity:\n  public_key: {public_key}\n{CONFIG}")
        assert VALUE in cluster.clerk("get", "secret", "--config", str(config))

        told = cluster.clerk("get", "secret", *at, code=2)
        assert "`kvorum key show` prints it" in told
        told = cluster.clerk("get", "secret", *at, "--public-key", "none", code=1)
        assert "public_key" in told
        told = cluster.clerk("get", "secret", *at, "--public-key", 64 * "7", code=1)
        assert "public_key is not theirs" in told
    assert b"CURVE" in seen.read_bytes()
    assert VALUE.encode() not in seen.read_bytes()


def test_operators_need_no_key_but_the_clusters_own(tmp_path, machines):
    """Whatever asks a node: status, members, backups, gateways, and the nodes themselves."""
    with ServedCluster(tmp_path, machines) as cluster:
        assert all(
            node["alive"] for node in json.loads(cluster.kvorum("status", "--json"))["nodes"]
        )
        assert "node4 is a voter" in cluster.kvorum("member", "add", "node4")
        assert "node4 is the leader" in cluster.kvorum("member", "transfer", "node4")
        assert "removed node1" in cluster.kvorum("member", "remove", "node1")
        cluster.kvorum("node", "restart", "node2")
        assert "backed up" in cluster.kvorum("backup", "create", str(tmp_path / "all.backup"))
        assert "authentication is disabled" in cluster.kvorum("auth", "status")


def test_gateways_serve_what_encrypted_nodes_have(tmp_path, machines):
    """They stand beside the nodes, and have other clients."""
    with ServedCluster(tmp_path, machines) as cluster:
        for port in (7301, 7302, 7303):
            cluster.find(f"http://{SERVERS}:{port}/ready", "ok")
        cluster.find(f"http://{SERVERS}:7301/metrics", "kvorum_")
        etcd = f"http://{SERVERS}:2379/v3"
        cluster.find(f"{etcd}/kv/put", "revision", '{"key": "YQ==", "value": "Yg=="}')
        cluster.find(f"{etcd}/kv/range", '"Yg=="', '{"key": "YQ=="}')
        cluster.find(f"{etcd}/maintenance/status", "dbSize", "{}")

        token = page_token(read_key(cluster.data).secret, "node3")
        page = f"http://{SERVERS}:7303/api"
        cluster.find(f"{page}/keys?token={token}", b64encode(b"a").decode())
        cluster.find(f"{page}/live?token={token}", '"role":"leader"')
        cluster.find(f"{page}/sessions?token={token}", '"session":')
