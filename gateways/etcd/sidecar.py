"""Runs a node's etcd gateway in a child process and restarts it if it exits (decision 0033)."""

import select
import socket
import subprocess
from collections.abc import Sequence

RESTART_DELAY_S = 1.0
"""The delay before restarting a gateway that has exited."""

EXIT_BAD_CONFIG = 2
"""The gateway's exit code for an invalid configuration. Restarting it would not help."""


def serve(listener: socket.socket, stopping: socket.socket, command: Sequence[str]) -> None:
    """Run the etcd gateway in a child process, and restart it whenever it exits.

    Returns when `stopping` becomes readable or the gateway rejects its configuration. `listener`
    stays open across restarts, so new clients wait instead of being refused.
    """
    inherited = (listener.fileno(), stopping.fileno())
    command = [*command, *map(str, inherited)]
    while True:
        result = subprocess.run(command, pass_fds=inherited, check=False)  # noqa: S603 - trusted
        if (
            result.returncode == EXIT_BAD_CONFIG
            or select.select([stopping], [], [], RESTART_DELAY_S)[0]
        ):
            return
