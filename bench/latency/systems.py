"""Starts the compared systems on a testbed. The ports are fixed, because its network is private."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from ...client.clerk import AsyncClerk
from ...cluster.embedded import api
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.operations.processes import shut_down
from ...net.keys import install_key, make_key
from ..support.processes import CHECKOUT, run_command, until
from ..support.systems.etcd import PROGRAMS
from ..support.turns import supervisor_of
from .testbed import REMOTE_HOST, Testbed

NODES = (1, 2, 3)
TIMEOUT_S = 30.0

# A node's port is one of these plus its ID.
ETCD_CLIENT_PORT = 2380
ETCD_PEER_PORT = 2480
CLIENT_PORT = 3000
PEER_PORT = 3100
GATEWAY_PORT = 3300

_TOOLS = ("gcc", "pkg-config", "ip", "unshare", "mkfs.ext4", "redis-server")
_LIBRARIES = ("aetcd", "redis")
_DEVICES = ("/dev/fuse", "/dev/net/tun", "/dev/loop-control")

Put = Callable[[bytes, bytes], object]


def install_hint() -> str:
    """Return what is missing to run the benchmark, or an empty string."""
    if os.geteuid() != 0 or not all(Path(device).exists() for device in _DEVICES):
        return f"the benchmark must run as root on Linux, with {', '.join(_DEVICES)}"
    if tools := [name for name in _TOOLS if not shutil.which(name)]:
        return f"install {', '.join(tools)}"
    if libraries := [name for name in _LIBRARIES if not find_spec(name)]:
        return f"run: pip install {' '.join(libraries)}"
    if not _succeeds("pkg-config", "--exists", "fuse3"):
        return "libfuse is not installed; run: apt-get install libfuse3-dev"
    if not (PROGRAMS / "etcdctl").exists():
        return "etcd is not built; run: make etcd-reference"
    return ""


class EtcdApi:
    """A cluster that is used through `aetcd`: etcd itself, or Kvorum's gateways."""

    def __init__(self, base_port: int) -> None:
        self._base_port = base_port

    def leader(self) -> int:
        """Wait for a leader, and return its node's ID."""
        return until(lambda: next(filter(self._is_leader, NODES), None), "a node is the leader")

    def connect(self, node: int) -> Any:  # noqa: ANN401 - aetcd is optional
        """Return a client that reaches a node through the slow link."""
        return import_module("aetcd").Client(REMOTE_HOST, self._base_port + node)

    def _is_leader(self, node: int) -> bool:
        options = f"--endpoints=127.0.0.1:{self._base_port + node}", "--write-out=json"
        try:
            output = run_command(str(PROGRAMS / "etcdctl"), "endpoint", "status", *options)
        except subprocess.CalledProcessError:
            return False
        status = json.loads(output)[0]["Status"]
        return bool(status.get("leader") == status["header"]["member_id"])


class KvorumApi:
    """A Kvorum cluster that is used through `AsyncClerk`."""

    def __init__(self, public_key: str) -> None:
        self.gateway = EtcdApi(GATEWAY_PORT)
        self._public_key = public_key

    def leader(self) -> int:
        """Wait for a leader, and return its node's ID."""
        return self.gateway.leader()

    def connect(self, node: int) -> AsyncClerk[bytes]:
        """Return a client that reaches a node through the slow link."""
        endpoint = f"{REMOTE_HOST}:{CLIENT_PORT + node}"
        return AsyncClerk(endpoint, public_key=self._public_key, timeout=TIMEOUT_S)


def start_etcd(testbed: Testbed, disks: dict[int, Path]) -> EtcdApi:
    """Start an etcd member on each disk, without TLS."""
    peers = {node: f"http://{REMOTE_HOST}:{ETCD_PEER_PORT + node}" for node in NODES}
    members = ",".join(f"node{node}={url}" for node, url in peers.items())
    pids = []
    for node in NODES:
        pid = testbed.start(
            str(PROGRAMS / "etcd"),
            f"--name=node{node}",
            f"--data-dir={disks[node] / 'etcd'}",
            f"--initial-cluster={members}",
            f"--initial-advertise-peer-urls={peers[node]}",
            f"--listen-peer-urls=http://0.0.0.0:{ETCD_PEER_PORT + node}",
            f"--advertise-client-urls=http://{REMOTE_HOST}:{ETCD_CLIENT_PORT + node}",
            f"--listen-client-urls=http://0.0.0.0:{ETCD_CLIENT_PORT + node}",
            "--log-level=error",
        )
        pids.append(pid)
    testbed.turns.add("etcd", pids)
    return EtcdApi(ETCD_CLIENT_PORT)


def start_kvorum(testbed: Testbed, disks: dict[int, Path]) -> KvorumApi:
    """Start a node and its gateway on each disk, with the default encryption."""
    config = testbed.directory / "kvorum.yaml"
    config.write_text(json.dumps(_kvorum_config()))

    def command(node: int, *words: str) -> list[str]:
        options = f"--config={config}", f"--data={disks[node] / 'kvorum'}"
        return [sys.executable, str(CHECKOUT / "launcher.py"), *words, *options]

    key = make_key(testbed.directory)
    pids = []
    for node in NODES:
        (disks[node] / "kvorum").mkdir()
        install_key(disks[node] / "kvorum", key)
        pids.append(testbed.start(*command(node, "node", "run", f"node{node}")))
    testbed.turns.add("kvorum", pids)
    run_command(*command(1, "bootstrap"))
    return KvorumApi(run_command(*command(1, "key", "show")))


def start_embedded(testbed: Testbed, disk: Path) -> Put:
    """Open an embedded node with the default settings, and return its client's `put`."""
    data = disk / "embedded"
    db = api.open(data, timeout=TIMEOUT_S)
    testbed.cleanup.callback(shut_down, ClusterHandle.select(Selector(data=data)))
    testbed.turns.add("embedded", [supervisor_of(data)])
    return testbed.cleanup.enter_context(db).put


def start_redis(testbed: Testbed, disk: Path) -> Put:
    """Start a Redis server that syncs every write, and return its client's `set`."""
    options = "--save", "", "--appendonly", "yes", "--appendfsync", "always"
    testbed.turns.add("redis", [testbed.start("redis-server", "--dir", str(disk), *options)])
    until(lambda: _succeeds("redis-cli", "ping"), "Redis starts")
    put: Put = testbed.cleanup.enter_context(import_module("redis").Redis("127.0.0.1")).set
    return put


def _kvorum_config() -> dict[str, object]:
    nodes = [
        {
            "name": f"node{node}",
            "id": node,
            "host": REMOTE_HOST,
            "client_port": CLIENT_PORT + node,
            "peer_port": PEER_PORT + node,
        }
        for node in NODES
    ]
    gateway_ports = {f"node{node}": GATEWAY_PORT + node for node in NODES}
    return {
        "nodes": nodes,
        "host": {"listen_address": "0.0.0.0"},  # noqa: S104 - in a private network
        "etcd": {"port": GATEWAY_PORT + 1, "node_ports": gateway_ports},
    }


def _succeeds(*command: str) -> bool:
    try:
        run_command(*command)
    except subprocess.CalledProcessError:
        return False
    return True
