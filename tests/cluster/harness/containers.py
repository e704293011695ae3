"""Emulates containers of deploy/Dockerfile, and their network, with Linux namespaces.

The image is not built. A container runs this checkout with the image's user, environment and entry
point, and can write only to its volumes.
"""

import ctypes
import json
import os
import re
import select
import shlex
import socket
import struct
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests import ROOT
from tests.support.waiting import until

GATEWAY = "10.78.0.1"
"""The address of the test process, which is also the DNS server."""

A, AAAA = 1, 28  # DNS record types
CLONE_NEWNET = 0x40000000
TIMEOUT_S = 90


def _final_stage() -> dict[str, str]:
    text = (ROOT / "deploy/Dockerfile").read_text().replace("\\\n", "")
    return dict(re.findall(r"^([A-Z]+) (.*)$", text.rpartition("\nFROM ")[2], re.MULTILINE))


IMAGE = _final_stage()
ENTRYPOINT: list[str] = json.loads(IMAGE["ENTRYPOINT"])
HEALTHCHECK: list[str] = json.loads(IMAGE["HEALTHCHECK"].partition(" CMD ")[2])
USER, GROUP = map(int, IMAGE["USER"].split(":"))
ENVIRONMENT = dict(word.split("=") for word in shlex.split(IMAGE["ENV"])) | {
    "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
    "PYTHONPATH": str(ROOT / "build/editable"),
}


class Mount(NamedTuple):
    source: Path
    target: str
    is_read_only: bool = False


class NameServer:
    """Answers DNS queries for the names in `records`.

    Attributes:
        records: Maps a name to its address. Queries for a name whose address is None get no
            response until that changes, as with a very slow server.
        answers: How many answers with an address each client has received for each name.
    """

    def __init__(self) -> None:
        self.records: dict[str, str | None] = {}
        self.answers: Counter[tuple[str, str]] = Counter()
        self._delayed: list[tuple[str, bytes, tuple[str, int]]] = []
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((GATEWAY, 53))

    def waiting(self) -> set[str]:
        """Return the addresses of the clients that are waiting for a response."""
        return {client[0] for *_, client in self._delayed}

    def turn(self, *, has_query: bool) -> None:
        queries = list(self._delayed)
        if has_query:
            query, client = self.socket.recvfrom(512)
            labels, end = [], 12
            while length := query[end]:
                labels.append(query[end + 1 : end + 1 + length].decode())
                end += 1 + length
            queries.append((".".join(labels), query[: end + 5], client))
        self._delayed = [query for query in queries if not self._respond(*query)]

    def _respond(self, name: str, query: bytes, client) -> bool:
        address = self.records.get(name, "")
        if address is None:
            return False
        answer = b""
        kind, family = (AAAA, socket.AF_INET6) if ":" in address else (A, socket.AF_INET)
        if address and query.endswith(struct.pack("!HH", kind, 1)):
            packed = socket.inet_pton(family, address)
            answer = struct.pack("!HHHIH", 0xC00C, kind, 1, 0, len(packed)) + packed
            self.answers[client[0], name] += 1
        flags = 0x8180 if address else 0x8183  # no error, or no such name
        header = query[:2] + struct.pack("!5H", flags, 1, bool(answer), 0, 0)
        with suppress(OSError):
            self.socket.sendto(header + query[12:] + answer, client)
        return True


class Network:
    """A bridge with a DNS server and port forwarding. Use `private_network` to create one."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.stack = stack
        _ip("link set lo up", "link add hub type bridge", *_configure("hub", GATEWAY))
        self.dns = NameServer()
        self._forwarded: dict[socket.socket, tuple[str, int]] = {}
        self._pairs: dict[socket.socket, socket.socket] = {}
        self._is_closing = False
        thread = threading.Thread(target=self._serve)
        thread.start()
        stack.callback(thread.join)
        stack.callback(setattr, self, "_is_closing", True)

    def volume(self, name: str) -> Path:
        """Return a directory that belongs to the image's user, creating it if necessary."""
        path = self.directory / name
        path.mkdir(mode=0o700, exist_ok=True)
        os.chown(path, USER, GROUP)
        return path

    def forward(self, outside: tuple[str, int], inside: tuple[str, int]) -> None:
        """Publish a container's port."""
        self._forwarded = self._forwarded | {socket.create_server(outside): inside}

    def _serve(self) -> None:
        while not self._is_closing:
            sockets = [self.dns.socket, *self._forwarded, *self._pairs]
            readable = select.select(sockets, [], [], 0.05)[0]
            self.dns.turn(has_query=self.dns.socket in readable)
            for source in readable:
                if source in self._forwarded:
                    self._accept(source)
                elif source in self._pairs:
                    self._relay(source)
        for each in (self.dns.socket, *self._forwarded, *self._pairs):
            each.close()

    def _accept(self, listener: socket.socket) -> None:
        client = listener.accept()[0]
        try:
            server = socket.create_connection(self._forwarded[listener], TIMEOUT_S)
        except OSError:
            client.close()
            return
        for each in (client, server):
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._pairs |= {client: server, server: client}

    def _relay(self, source: socket.socket) -> None:
        with suppress(OSError):
            if data := source.recv(65_536):
                self._pairs[source].sendall(data)
                return
        target = self._pairs.pop(source)
        self._pairs.pop(target).close()
        target.close()


@contextmanager
def private_network(directory: Path) -> Iterator[Network]:
    """Move the calling thread into a new network namespace while the block runs."""
    libc = ctypes.CDLL(None)
    with ExitStack() as stack:
        if sys.platform != "linux" or os.geteuid():
            pytest.skip("a network namespace needs root on Linux")
        original = stack.enter_context(Path("/proc/thread-self/ns/net").open("rb"))
        if libc.unshare(CLONE_NEWNET):
            pytest.skip("network namespaces are not available")
        stack.callback(libc.setns, original.fileno(), CLONE_NEWNET)
        yield Network(directory, stack)


class Container:
    """An address on the network, with a file system and an environment for running commands."""

    def __init__(
        self,
        network: Network,
        number: int,
        mounts: Sequence[Mount],
        environment: Mapping[str, str],
        *,
        read_only: bool = True,
    ) -> None:
        self.address = f"10.78.0.{number}"
        self._stack = network.stack
        self._environment = ENVIRONMENT | dict(environment)
        self._read_only = read_only
        self._directory = network.directory / f"container{number}"
        self._mounts = [*self._base_mounts(), *mounts]
        pipe = subprocess.PIPE
        holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=pipe, stdout=pipe
        )
        self._stack.enter_context(holder)
        assert holder.stdout and holder.stdout.readline()
        self._enter = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        link = f"link add port{number} type veth peer name eth0 netns {holder.pid}"
        _ip(link, f"link set port{number} master hub up")
        _ip("link set lo up", *_configure("eth0", self.address), prefix=self._enter)

    def move_to(self, address: str) -> None:
        """Change the address, without stopping the container's processes."""
        self.address = address
        _ip("address flush dev eth0", *_configure("eth0", address), prefix=self._enter)

    def spawn(self, *command: str, **options: Any) -> subprocess.Popen[str]:  # noqa: ANN401
        """Start a command without privileges. It is killed when the network is closed."""
        drop = f"setpriv --reuid {USER} --regid {GROUP} --clear-groups --no-new-privs"
        drop += " --bounding-set -all --pdeathsig KILL"
        spec = {
            "root": str(self._directory / "root"),
            "mounts": sorted(self._mounts, key=_mount_order),
            "read_only": self._read_only,
            "command": [*drop.split(), *command],
            "environment": self._environment,
        }
        init = [sys.executable, "-IS", str(Path(__file__).with_name("container_init.py"))]
        words = [*self._enter, "unshare", "--mount", *init, json.dumps(spec, default=str)]
        process = self._stack.enter_context(subprocess.Popen(words, text=True, **options))
        self._stack.callback(process.kill)
        return process

    def run(self, *command: str, code: int = 0) -> str:
        """Run a command, check its exit code and return its output."""
        process = self.spawn(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output = process.communicate(timeout=TIMEOUT_S)[0]
        assert process.returncode == code, (command, output)
        return output

    def _base_mounts(self) -> list[Mount]:
        (self._directory / "root").mkdir(parents=True)
        resolver = self._directory / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\noptions timeout:30 attempts:5\n")
        resolver.chmod(0o644)
        # The checkout's entries are mounted one by one, because its own mode may be 700.
        paths = {"/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", sys.prefix, sys.base_prefix}
        paths |= {str(path) for path in ROOT.iterdir() if path.name != "data"}
        return [
            Mount(resolver, "/etc/resolv.conf", is_read_only=True),
            *(Mount(Path(path), path) for path in ("/dev", "/proc")),
            *(Mount(Path(path), path, is_read_only=True) for path in paths if Path(path).exists()),
        ]


def get(host: str, port: int, path: str, body: str | None = None) -> tuple[int, str]:
    """Return the status and text of an HTTP response. The status is 0 if there is no response."""
    connection = HTTPConnection(host, port, timeout=10)
    try:
        connection.request("POST" if body else "GET", path, body)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


def wait_for(host: str, port: int, path: str, body: str | None = None) -> None:
    """Repeat an HTTP request until it succeeds."""
    until(lambda: get(host, port, path, body)[0] == 200, TIMEOUT_S, f"{host}:{port}{path}")


def _mount_order(mount: Mount) -> int:
    return len(mount.target)  # a directory comes before anything that is mounted inside it


def _configure(device: str, address: str) -> list[str]:
    # The MAC address follows the IP address, so that ARP caches stay valid when an address moves.
    mac = f"02:00:{socket.inet_aton(address).hex(':')}"
    return [f"address add {address}/24 dev {device}", f"link set {device} address {mac} up"]


def _ip(*commands: str, prefix: Sequence[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
