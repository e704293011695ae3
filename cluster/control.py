"""The supervisor's control protocol: JSON requests over a Unix socket in the data directory."""

import json
import os
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec
import zmq

from ..actors.loop import send
from ..config import ConfigError
from ..messages.supervisor import SupervisorResponse
from ..net.local import SocketFile, describe_listen_failure
from ..net.sockets import Context, local_dealer, local_router
from ..platforms.sockets import short_path
from .files.data_directory import SOCKET, has_supervisor

REQUESTS_PER_TURN_MAX = 64
LIVENESS_CHECK_MS = 100


def encode_response(response: SupervisorResponse) -> bytes:
    """Encode a response as JSON. A refusal has no `nodes`."""
    fields = {"error": response.error} if response.error else msgspec.to_builtins(response)
    return json.dumps(fields).encode()


def decode_response(body: bytes) -> SupervisorResponse:
    """Decode a response, ignoring the fields that a later version has added."""
    return msgspec.convert(json.loads(body), SupervisorResponse)


class ControlSocket:
    """The Unix socket on which the supervisor receives commands from the CLI.

    Access is controlled by the permissions of the socket's directory.

    Raises:
        ConfigError: The socket cannot be created in the data directory.
    """

    def __init__(self, data: Path) -> None:
        self._context: Context = zmq.Context()
        self._resources = ExitStack()
        path = self._resources.enter_context(short_path(data)) / SOCKET
        self._resources.callback(path.unlink, missing_ok=True)
        self._endpoint = f"ipc://{path}"
        try:
            self._socket = local_router(self._context, self._endpoint)
        except zmq.ZMQError as error:
            self.close()
            cause = OSError(error.errno, os.strerror(error.errno or 0))
            raise ConfigError(describe_listen_failure(data / SOCKET, cause)) from error
        self._file = SocketFile(path, data)

    def serve(self, timeout_s: float, handle: Callable[[str, str], SupervisorResponse]) -> None:
        """Wait up to `timeout_s` for a request, then answer those that have arrived.

        `handle` gets an action, such as "stop", and a node's name, which is empty if the action
        applies to the whole cluster. Its response is dropped if the sender has disconnected.
        """
        if self._file.needs_recreating():
            with suppress(zmq.ZMQError):  # the nodes must keep running, and the next call retries
                self._socket.bind(self._endpoint)
        for handled in range(REQUESTS_PER_TURN_MAX):
            if not self._socket.poll(0 if handled else int(timeout_s * 1000)):
                return
            try:
                sender, body = self._socket.recv_multipart()
                action, node = msgspec.json.decode(body, type=tuple[str, str])
            except ValueError, msgspec.DecodeError:
                continue
            send(self._socket, [sender, encode_response(handle(action, node))])

    def close(self) -> None:
        self._context.destroy(linger=0)
        self._resources.close()


def send_request(data: Path, action: str, node: str, timeout_s: float) -> SupervisorResponse | None:
    """Send one request to a directory's supervisor. Return None if it exits or does not respond."""
    context: Context = zmq.Context()
    deadline = time.monotonic() + timeout_s
    with short_path(data) as directory:
        try:
            name = b"control" + secrets.token_bytes(8)
            socket = local_dealer(context, f"ipc://{directory / SOCKET}", name)
            send(socket, [json.dumps([action, node]).encode()])
            while not socket.poll(LIVENESS_CHECK_MS):
                if time.monotonic() >= deadline or not has_supervisor(data):
                    return None
            return decode_response(socket.recv_multipart()[0])
        finally:
            context.destroy(linger=0)
