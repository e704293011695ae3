"""Sends a million malformed frames to a cluster's ports while legitimate clients keep working.

    python -m tests.cluster.stress.hostile [--frames 1000000] [--seed 0]

No node may crash or grow much, the leader must not change, and no acknowledged write may be lost.
The same seed sends the same bytes.
"""

import argparse
import socket
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import NamedTuple

from kvorum.cluster.testing import Cluster
from kvorum.config import local_nodes
from kvorum.net.addresses import is_free
from tests.cluster.harness.turnover import TurnoverLoad
from tests.cluster.stress.hostile_bytes import (
    ZMTP_READY,
    browsers,
    clerks,
    etcd_clients,
    handshakes,
)
from tests.cluster.stress.witness import Witness

NODES = 3
CLERKS = 2
SPACE = "honest"
"""The legitimate clients' space. Without authentication, attackers can delete any key they name."""

PAUSE_S_MAX = 10.0
"""The longest that legitimate clients may go without a response."""

SOCKET_TIMEOUT_S = 0.5
"""How long to wait on a port that neither reads nor responds."""

READ_BYTES = 1 << 20
REPORT_S = 10.0
SHOWN_CHARACTERS = 4_000

Generator = Callable[[Random], Iterator[bytes]]


class AttackedPort(NamedTuple):
    """A port and the generator of the bytes to send to it."""

    name: str
    number: int
    generate: Generator


def attack(port: AttackedPort, random: Random) -> int:
    """Attack over one connection and return the number of frames sent."""
    sent = 0
    with (
        suppress(OSError),
        socket.create_connection(("127.0.0.1", port.number), SOCKET_TIMEOUT_S) as connection,
    ):
        for piece in port.generate(random):
            connection.sendall(piece)
            sent += 1
            if piece is ZMTP_READY and not _wait_for_bytes(connection, b"READY"):
                break  # libzmq drops clients that send before READY
            if sent % 16 == 0:
                with suppress(BlockingIOError):
                    connection.recv(READ_BYTES, socket.MSG_DONTWAIT)
    return sent


def _wait_for_bytes(connection: socket.socket, expected: bytes) -> bool:
    """Return whether the expected bytes arrive before the connection closes."""
    received = b""
    while expected not in received:
        more = connection.recv(READ_BYTES)
        if not more:
            return False
        received += more
    return True


def run(frames: int, seed: int, *, allow_elections: bool = False) -> list[str]:
    """Send `frames` frames to a new cluster and return the problems found."""
    with tempfile.TemporaryDirectory(prefix="kvorum-hostile-") as directory:
        config = Path(directory) / "config.yaml"
        etcd_port = next(port for port in range(32_001, 32_600, 10) if is_free(port))
        config.write_text(f"etcd:\n  port: {etcd_port}\n")
        with Cluster(NODES, config=config) as cluster:
            witness = Witness(cluster, allow_elections=allow_elections)
            faults = _run(cluster, witness, _ports(cluster, etcd_port), frames, seed)
            for name in cluster.names:
                log = cluster.log(name)
                if (offset := log.find("Traceback")) >= 0:
                    faults.append(
                        f"{name} logged a traceback: {log[offset : offset + SHOWN_CHARACTERS]}"
                    )
            return faults


def _run(
    cluster: Cluster, witness: Witness, ports: list[AttackedPort], frames: int, seed: int
) -> list[str]:
    with cluster.clerk() as clerk:
        clerk.create_space(SPACE)
    loads = [TurnoverLoad(number, cluster.endpoints[0], SPACE) for number in range(CLERKS)]
    sent: Counter[str] = Counter()
    started = reported = time.monotonic()
    for number in range(sys.maxsize):
        port = ports[number % len(ports)]
        sent[port.name] += attack(port, Random(f"{seed}/{number}"))
        if time.monotonic() - reported > REPORT_S:
            reported = time.monotonic()
            witness.sample_memory()
            print(
                f"{sent.total():,} frames, {sum(load.written for load in loads):,} keys", flush=True
            )
        if sent.total() >= frames or any(load.failure for load in loads):
            break
    took_s = time.monotonic() - started
    faults = witness.faults() + [fault for load in loads for fault in load.end()]
    times = sorted(when for load in loads for when in load.written_at)
    pause_s = max(later - before for before, later in pairwise(times))
    if pause_s > PAUSE_S_MAX:
        faults.append(f"legitimate clients got no response for {pause_s:.1f} s")
    print(
        f"{sent.total():,} frames in {took_s:.0f} s over {number + 1:,} connections: {dict(sent)}"
    )
    print(
        f"{sum(load.written for load in loads):,} legitimate keys, longest pause {pause_s:.2f} s;"
        f" memory grew by {witness.growth >> 20} MiB"
    )
    return faults


def _ports(cluster: Cluster, etcd_port: int) -> list[AttackedPort]:
    base = int(cluster.endpoints[0].rpartition(":")[2]) - 1
    ports = []
    for node in local_nodes(base, NODES):
        index = node.client_port - base - 1
        ports += [
            AttackedPort("clients", node.client_port, clerks),
            AttackedPort("nodes", node.peer_port, handshakes),
            AttackedPort("clients", node.client_port, handshakes),
            AttackedPort("web", node.client_port + 200, browsers),
            AttackedPort("etcd", etcd_port + index, etcd_clients),
            AttackedPort("etcd", etcd_port + index, browsers),
        ]
    return ports


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.hostile")
    parser.add_argument("--frames", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    faults = run(arguments.frames, arguments.seed)
    for fault in faults:
        print(fault)
    if not faults:
        print("passed: no crashes, elections, excess memory use or lost writes")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
