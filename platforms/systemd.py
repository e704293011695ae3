"""Tells systemd a process's state (sd_notify(3)), and its journal the priority of each line."""

import os
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Self

VARIABLE = "NOTIFY_SOCKET"

_PRIORITIES = {"debug": 7, "info": 6, "warning": 4, "error": 3}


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


def is_journal() -> bool:
    """Return whether standard error goes to the journal, as described in systemd.exec(5)."""
    stream = os.environ.get("JOURNAL_STREAM")
    if not stream:
        return False
    try:  # a child inherits the variable, even if it writes to a file
        status = os.fstat(sys.stderr.fileno())
    except OSError, ValueError:
        return False
    return stream == f"{status.st_dev}:{status.st_ino}"


def with_priority(level: str, text: str) -> str:
    """Mark each line with a log level, if standard error goes to the journal."""
    if not is_journal():
        return text
    return "\n".join(f"<{_PRIORITIES[level]}>{line}" for line in text.split("\n"))
