"""Commands to the supervisor of a cluster, over a socket beside the cluster's data."""

import json
import secrets
from typing import Any, NamedTuple

import zmq

from ..actors.loop import send
from ..actors.net.sockets import Context, local_dealer, local_router

COMMANDS_PER_TURN_MAX = 64

Report = dict[str, Any]
"""The answer of a supervisor, or its part about one node; an object of JSON."""


class SupervisorCommand(NamedTuple):
    """What to do, and to which node; an empty name means the whole cluster."""

    sender: bytes
    verb: str
    node: str


class SupervisorSocket:
    """Where the supervisor receives commands."""

    def __init__(self, endpoint: str) -> None:
        """At an ipc:// endpoint; the permissions of its directory protect it."""
        self._context: Context = zmq.Context()
        self._socket = local_router(self._context, endpoint)

    def wait(self, timeout_s: float) -> list[SupervisorCommand]:
        """All commands that have arrived, as soon as there is one; empty after the timeout."""
        commands: list[SupervisorCommand] = []
        if self._socket.poll(int(timeout_s * 1000)):
            while len(commands) < COMMANDS_PER_TURN_MAX and self._socket.poll(0):
                commands += _read(self._socket.recv_multipart())
        return commands

    def answer(self, command: SupervisorCommand, report: Report) -> None:
        """Answer a command; the answer is lost if its sender has gone."""
        send(self._socket, [command.sender, json.dumps(report).encode()])

    def close(self) -> None:
        """Receive no more commands."""
        self._context.destroy(linger=0)


def send_command(endpoint: str, verb: str, node: str, timeout_s: float) -> Report | None:
    """The supervisor's answer to one command; None if there is none in time."""
    connection = SupervisorConnection(endpoint)
    try:
        return connection.send(verb, node, timeout_s)
    finally:
        connection.close()


class SupervisorConnection:
    """A connection to the supervisor, for one command at a time."""

    def __init__(self, endpoint: str) -> None:
        self._context: Context = zmq.Context()
        self._endpoint = endpoint
        self._connect()

    def send(self, verb: str, node: str, timeout_s: float) -> Report | None:
        """The supervisor's answer; None if there is none in time."""
        send(self._socket, [json.dumps([verb, node]).encode()])
        if not self._socket.poll(int(timeout_s * 1000)):
            self._socket.close()
            self._connect()  # a late answer must not be taken for that to the next command
            return None
        report: Report = json.loads(self._socket.recv_multipart()[0])
        return report

    def close(self) -> None:
        """Close the connection."""
        self._context.destroy(linger=0)

    def _connect(self) -> None:
        name = b"command" + secrets.token_bytes(8)
        self._socket = local_dealer(self._context, self._endpoint, name)


def _read(frames: list[bytes]) -> list[SupervisorCommand]:
    """One command, or none: anything else is dropped."""
    try:
        sender, body = frames
        verb, node = json.loads(body)
    except ValueError:
        return []
    well_formed = isinstance(verb, str) and isinstance(node, str)
    return [SupervisorCommand(sender, verb, node)] if well_formed else []
