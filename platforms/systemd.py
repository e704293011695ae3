"""Reports a process's state to systemd, with the protocol described in sd_notify(3)."""

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Self

VARIABLE = "NOTIFY_SOCKET"


class Notifier:
    """Sends notifications to the socket at `address`, or nowhere if that is empty.

    It never blocks or fails, so any thread may use it.
    """

    def __init__(self, address: str = "") -> None:
        is_abstract = address.startswith("@")
        self._address = f"\0{address[1:]}" if is_abstract else address

    @classmethod
    def from_environment(cls) -> Self:
        """Create a notifier for the systemd socket named in $NOTIFY_SOCKET.

        The variable is removed from the environment, so that child processes do not inherit it.
        """
        return cls(os.environ.pop(VARIABLE, ""))

    def ready(self) -> None:
        """Report that startup is complete."""
        self._send("READY=1")

    def stopping(self) -> None:
        """Report that the process is shutting down."""
        self._send("STOPPING=1\nSTATUS=stopping")

    def on_event(self, name: str, fields: Mapping[str, object]) -> None:
        """Update the line that `systemctl status` shows, if a node's log event changes it."""
        if name == "became":
            leader = f"the leader is node {fields['leader']}" if fields["leader"] else "no leader"
            status = f"{fields['role']} in term {fields['term']}"
            status += "" if fields["role"] == "leader" else f", {leader}"
        elif name in {"waiting", "joining", "refused"}:
            status = f"{name}: {fields['reason']}"
        elif name in {"starting", "bootstrapped", "repaired"}:
            status = name
        else:
            return
        self._send(f"STATUS={' '.join(status.split())}")  # a newline would start another field

    def _send(self, message: str) -> None:
        if self._address:
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(message.encode(errors="replace"), socket.MSG_DONTWAIT, self._address)
