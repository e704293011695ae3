"""Strangers send a million hostile frames to every port of a cluster, while honest clients go on.

    python -m tests.cluster.stress.hostile [--frames 1000000] [--seed 0]

No node may end, elect another leader or need much more memory, and honest clients must have all
that was acknowledged. The same seed sends the same bytes.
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

from kvorum.cluster.network import is_free
from kvorum.cluster.testing import Cluster
from kvorum.config import local_nodes
from tests.cluster.stress.hostile_bytes import (
    ZMTP_READY,
    browsers,
    clerks,
    etcd_clients,
    handshakes,
)
from tests.cluster.stress.turnover import TurnoverLoad
from tests.cluster.stress.witness import Witness

NODES = 3
CLERKS = 2
SPACE = "honest"
"""Where the honest keys are: on an open cluster, strangers may delete all that they can name."""

PAUSE_S_MAX = 10.0
"""The longest time that honest clients may go without an answer."""

PATIENCE_S = 0.5
"""A port that takes no more, or says nothing, is left after so long."""

READ_BYTES = 1 << 20
REPORT_S = 10.0
SHOWN_CHARACTERS = 4_000

Drawn = Callable[[Random], Iterator[bytes]]


class AttackedPort(NamedTuple):
    """Where to attack, and with what."""

    name: str
    number: int
    drawn: Drawn


def attack(port: AttackedPort, random: Random) -> int:
    """One connection; returns how many frames were sent over it."""
    sent = 0
    with (
        suppress(OSError),
        socket.create_connection(("127.0.0.1", port.number), PATIENCE_S) as connection,
    ):
        for piece in port.drawn(random):
            connection.sendall(piece)
            sent += 1
            if piece is ZMTP_READY and not _is_heard(connection, b"READY"):
                break  # libzmq disconnects a client that goes on before it is ready
            if sent % 16 == 0:
                with suppress(BlockingIOError):
                    connection.recv(READ_BYTES, socket.MSG_DONTWAIT)
    return sent


def _is_heard(connection: socket.socket, expected: bytes) -> bool:
    """Whether the expected bytes arrive before the connection is closed."""
    heard = b""
    while expected not in heard:
        more = connection.recv(READ_BYTES)
        if not more:
            return False
        heard += more
    return True


def run(frames: int, seed: int, *, may_elect: bool = False) -> list[str]:
    """Attack a new cluster until so many frames are sent; returns what was wrong."""
    with tempfile.TemporaryDirectory(prefix="kvorum-hostile-") as directory:
        config = Path(directory) / "config.yaml"
        etcd_port = next(port for port in range(32_001, 32_600, 10) if is_free(port))
        config.write_text(f"etcd:\n  port: {etcd_port}\n")
        with Cluster(NODES, config=config) as cluster:
            witness = Witness(cluster, may_elect=may_elect)
            faults = _run(cluster, witness, _ports(cluster, etcd_port), frames, seed)
            for name in cluster.names:
                log = cluster.log(name)
                if (at := log.find("Traceback")) >= 0:
                    faults.append(f"{name} has logged this: {log[at : at + SHOWN_CHARACTERS]}")
            return faults


def _run(
    cluster: Cluster, witness: Witness, ports: list[AttackedPort], frames: int, seed: int
) -> list[str]:
    with cluster.clerk() as clerk:
        clerk.create_space(SPACE)
    loads = [TurnoverLoad(number, cluster.endpoints[0], SPACE) for number in range(CLERKS)]
    sent: Counter[str] = Counter()
    began = reported = time.monotonic()
    for number in range(sys.maxsize):
        port = ports[number % len(ports)]
        sent[port.name] += attack(port, Random(f"{seed}/{number}"))
        if time.monotonic() - reported > REPORT_S:
            reported = time.monotonic()
            witness.look()
            print(
                f"{sent.total():,} frames, {sum(load.written for load in loads):,} keys", flush=True
            )
        if sent.total() >= frames or any(load.failure for load in loads):
            break
    took_s = time.monotonic() - began
    faults = witness.faults() + [fault for load in loads for fault in load.end()]
    times = sorted(at for load in loads for at in load.written_at)
    pause_s = max(later - before for before, later in pairwise(times))
    if pause_s > PAUSE_S_MAX:
        faults.append(f"honest clients had no answer for {pause_s:.1f} s")
    print(
        f"{sent.total():,} frames in {took_s:.0f} s over {number + 1:,} connections: {dict(sent)}"
    )
    print(
        f"{sum(load.written for load in loads):,} honest keys, longest pause {pause_s:.2f} s;"
        f" memory grew by {witness.growth >> 20} MiB"
    )
    return faults


def _ports(cluster: Cluster, etcd_port: int) -> list[AttackedPort]:
    """All ports of all nodes."""
    base = int(cluster.endpoints[0].rpartition(":")[2]) - 1
    ports = []
    for node in local_nodes(base, NODES):
        place = node.client_port - base - 1
        ports += [
            AttackedPort("clients", node.client_port, clerks),
            AttackedPort("nodes", node.peer_port, handshakes),
            AttackedPort("clients", node.client_port, handshakes),
            AttackedPort("web", node.client_port + 200, browsers),
            AttackedPort("etcd", etcd_port + place, etcd_clients),
            AttackedPort("etcd", etcd_port + place, browsers),
        ]
    return ports


def main() -> int:
    """Run it; returns 1 if anything was wrong."""
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.stress.hostile")
    parser.add_argument("--frames", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    faults = run(arguments.frames, arguments.seed)
    for fault in faults:
        print(fault)
    if not faults:
        print("no node has ended or grown, nobody was elected, and honest clients have all keys")
    return bool(faults)


if __name__ == "__main__":
    sys.exit(main())
