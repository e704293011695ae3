"""The messages between a runner and its child process.

    parent                     child
    Setup       ──────────>
                <──────────    Returned    once it has loaded the function
    Start       ──────────>
                <──────────    Question    any number of times, such as for `job.done()`
    Answer      ──────────>
                <──────────    Returned    and then the next Start

The child may also send `Logged` at any time. It exits when the channel is shut down.
"""

import logging
import pickle
import socket
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from .calls import Failure, JobArgument, RunArgument
from .child_errors import ErrorCopy

_LENGTH = struct.Struct("!Q")


class Setup(NamedTuple):
    """What a child needs to load the function."""

    program: bytes  # the function and the codec, pickled
    is_async: bool  # whether the parent's clerk is an `AsyncClerk`
    argv: list[str]
    main: dict[str, str]  # where `__main__` is, in the form of `multiprocessing.spawn.prepare`
    log_levels: dict[str, int]


class Start(NamedTuple):
    """Calls the function."""

    argument: JobArgument | RunArgument | None


class Question(NamedTuple):
    """Asks the parent to apply a function to the target of the current call."""

    function: Callable[[Any], Any]


class Answer(NamedTuple):
    """The outcome of a question."""

    result: Any = None
    error: Exception | None = None


class Returned(NamedTuple):
    """The outcome of a `Setup` or a `Start`."""

    failure: Failure | None
    error: ErrorCopy | None = None  # stands for the failure's exception


class Logged(NamedTuple):
    """A log record of the child."""

    record: logging.LogRecord
    error: ErrorCopy | None  # stands for the record's `exc_info`


class Channel:
    """One end of a socket pair that carries pickled messages. Any thread may send.

    Unlike a connection of `multiprocessing`, it blocks only the calling greenlet under gevent.
    """

    def __init__(self, connection: socket.socket) -> None:
        connection.settimeout(None)
        self._socket = connection
        self._sending = threading.RLock()

    def send(self, message: object) -> None:
        """Send a message, unless the other process has gone. `receive` reports that."""
        data = pickle.dumps(message)
        with self._sending, suppress(OSError):
            try:
                self._socket.sendall(_LENGTH.pack(len(data)) + data)
            except BaseException:  # nothing may follow half a message
                self.shut_down()
                raise

    def receive(self) -> Any:  # noqa: ANN401 - any message
        """Wait for the next message. Return None once the other process has gone."""
        try:
            (length,) = _LENGTH.unpack(self._read(_LENGTH.size))
            data = self._read(length)
        except EOFError, ConnectionError:
            return None
        return pickle.loads(data)  # noqa: S301 - from a process of the same application

    def shut_down(self) -> None:
        """Tell the other process that no more messages follow."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        with self._sending:
            self._socket.close()

    def _read(self, size: int) -> bytearray:
        data = bytearray()
        while len(data) < size:
            chunk = self._socket.recv(size - len(data))
            if not chunk:
                raise EOFError
            data += chunk
        return data
