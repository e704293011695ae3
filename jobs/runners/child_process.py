"""Starts a runner's child process, reads its messages, and kills it with all that it has started.

The child is a new interpreter, because forking a process with threads can deadlock. It is not a
`multiprocessing.Process`: a daemonic one could start no processes, and any other would keep its
parent from exiting.
"""

import logging
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import NamedTuple

from ...concurrency.forks import current_process
from ...concurrency.threads import park_if_forked, start_thread
from ...platforms.processes import descendants, interpreter
from . import guardian
from .channel import Channel, Logged, Returned
from .child_errors import ErrorRebuilder
from .stacks import STACK_SIGNAL

EXIT_S = 2.0
"""How long an exiting child may take for its exit handlers, before it is killed."""

_PROGRAM = f"""
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # until `main` ignores it
sys.path[:] = sys.argv[3:]
from {__package__}.child_main import main
main(int(sys.argv[1]), int(sys.argv[2]))
"""


class Exited(NamedTuple):
    """The last message about a child."""

    code: int  # negative for a signal

    def __str__(self) -> str:
        if self.code >= 0:
            return f"its process exited with code {self.code}"
        names = {each.value: each.name for each in signal.Signals}
        return f"its process was killed by {names.get(-self.code, 'a signal')} ({-self.code})"


class ChildProcess:
    """A child and its guardian, in a process group of their own, which Ctrl-C does not reach.

    A thread logs the child's log records, and passes its other messages to `deliver`.

    Attributes:
        is_alive: False once the child has closed its channel, which it does by exiting.
    """

    def __init__(self, deliver: Callable[[object], None]) -> None:
        self.is_alive = True
        self._deliver = deliver
        self._parent = current_process()
        self._reaping = threading.Lock()  # a process ID may be reused once it has been reaped
        self._errors = ErrorRebuilder()
        own_end, child_end = socket.socketpair()
        with child_end, ExitStack() as on_error, ExitStack() as once_started:
            on_error.callback(own_end.close)
            self._stack_socket, child_stack_end = socket.socketpair()
            on_error.callback(self._stack_socket.close)
            once_started.callback(child_stack_end.close)
            self._stack_socket.settimeout(0)
            self._guardian = on_error.enter_context(_start_guardian())
            on_error.callback(self._guardian.kill)
            descriptors = [child_end.fileno(), child_stack_end.fileno()]
            self._child = _start_child(descriptors, group=self._guardian.pid)
            on_error.pop_all()
        self.channel = Channel(own_end)
        try:
            start_thread(self._read_messages, "kvorum-child")
        except RuntimeError as error:
            self.kill()
            self._reap()
            raise ChildProcessError(f"no thread can monitor the child process: {error}") from error

    @property
    def is_reaped(self) -> bool:
        """Whether the child has exited, and the rest of its group has been killed."""
        return self._guardian.returncode is not None

    def request_stack(self) -> None:
        """Make the child report its stack; see stacks.py."""
        with suppress(OSError):
            self._child.send_signal(STACK_SIGNAL)

    def read_stack(self) -> bytes:
        """Return the next part of that report, without waiting for it."""
        try:
            return self._stack_socket.recv(65_536)
        except OSError:
            return b""

    def kill(self) -> None:
        """Kill the process group, and those of the child's descendants that have left it."""
        with self._reaping:
            if self.is_reaped or not self._parent.is_current:
                return
            tree: list[int] = []
            if self._child.returncode is None:
                tree = [self._child.pid, *descendants(self._child.pid)]
            with suppress(OSError):
                os.killpg(self._guardian.pid, signal.SIGKILL)
            for pid in tree:
                with suppress(OSError):
                    os.kill(pid, signal.SIGKILL)

    def _read_messages(self) -> None:
        try:
            while (message := self.channel.receive()) is not None:
                park_if_forked()
                self._on_message(message)
        finally:
            self.is_alive = False
            self._deliver(self._reap())

    def _on_message(self, message: object) -> None:
        if isinstance(message, Logged):
            if message.error:
                error = self._errors.rebuild(message.error)
                message.record.exc_info = type(error), error, error.__traceback__
            _log(message.record)
        elif isinstance(message, Returned) and message.failure and message.error:
            error = self._errors.rebuild(message.error)
            self._deliver(Returned(message.failure._replace(exception=error)))
        else:
            self._deliver(message)

    def _reap(self) -> Exited:
        with suppress(subprocess.TimeoutExpired):
            self._child.wait(EXIT_S)
        self.kill()
        with self._reaping:
            self._guardian.wait()
        self.channel.close()
        self._stack_socket.close()
        return Exited(self._child.wait())


def _start_guardian() -> subprocess.Popen[bytes]:
    command = [str(interpreter()), "-I", "-S", guardian.__file__, str(current_process().pid)]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0)  # noqa: S603


def _start_child(descriptors: list[int], group: int) -> subprocess.Popen[bytes]:
    flags = ["-O"] * sys.flags.optimize + [f"-Xutf8={sys.flags.utf8_mode}"]
    flags += [f"-W{option}" for option in sys.warnoptions]
    is_all_lazy = sys.flags.lazy_imports == 1  # type: ignore[attr-defined]
    flags.append("-Xlazy_imports=all" if is_all_lazy else "-Xlazy_imports=normal")
    arguments = [*map(str, descriptors), *map(str, sys.path)]
    command = [str(interpreter()), *flags, "-c", _PROGRAM, *arguments]
    return subprocess.Popen(  # noqa: S603 - our own program
        command, stdin=subprocess.DEVNULL, pass_fds=descriptors, process_group=group
    )


def _log(record: logging.LogRecord) -> None:
    logger = logging.getLogger(record.name)
    if logger.isEnabledFor(record.levelno):
        try:
            logger.handle(record)
        except Exception:  # noqa: BLE001 - a filter may depend on the context of the child
            logging.StreamHandler().emit(record)
