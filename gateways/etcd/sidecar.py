"""Runs the gateway of a node in a process of its own (decision 0033)."""

import os
import select
import socket
import subprocess
from collections.abc import Sequence
from urllib.parse import urlsplit

from ...actors.host.sidecars import Gateway
from ...config import Config

RETRY_S = 1.0
"""The delay before a gateway that has ended is started again."""

REFUSED = 2
"""A gateway's exit code if its configuration is wrong; it has printed the reason."""


def etcd_gateway(config: Config, name: str, command: Sequence[str]) -> list[Gateway]:
    """The gateway beside this node, or nothing if the configuration wants none.

    The command starts a gateway; it is given the numbers of two sockets, as `serve` has them.
    """
    node = config.node(name)
    port = urlsplit(config.etcd_url(node)).port
    if port is None:
        return []
    return [Gateway("etcd", node.host, port, __name__, command, waits=False)]


def serve(listener: socket.socket, stopping: socket.socket, command: Sequence[str]) -> None:
    """Let a process serve the listener until `stopping` becomes readable, or it refuses to."""
    inherited = (listener.fileno(), stopping.fileno())
    command = [*command, *map(str, inherited)]
    cores = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else set()
    while True:
        if cores:  # the node binds its threads to one core, and a process inherits that
            os.sched_setaffinity(0, cores)
        done = subprocess.run(command, pass_fds=inherited, check=False)  # noqa: S603 - ours
        if done.returncode == REFUSED or select.select([stopping], [], [], RETRY_S)[0]:
            return
