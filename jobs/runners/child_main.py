"""The program of a runner's child process, which loads one function and calls it on request."""

import asyncio
import inspect
import io
import os
import pickle
import signal
import socket
import sys
import warnings
from collections.abc import Awaitable
from contextlib import closing
from multiprocessing import spawn
from typing import Any

from ...client.functions import is_coroutine_function
from ...concurrency.forks import after_fork, current_process
from ..queue._sync.job import Job
from ..queue.claims import ClaimedJob
from ..queue.job import AsyncJob
from ..queue.mixed import MixedJob
from ..scheduler._sync.runs import Run
from ..scheduler.runs import AsyncRun
from .calls import Failure, JobArgument, RunArgument, is_importing
from .channel import Channel, Returned, Setup, Start
from .child_errors import ErrorCopy
from .child_logging import ForwardingHandler, remove_logging_hooks
from .proxies import AsyncParentAttempt, Parent, ParentAttempt, ParentLease
from .signals import STOP_SIGNALS, ignore_stop_signals
from .stacks import report_on_signal


def main(descriptor: int, stack_descriptor: int) -> None:
    """Serve the parent at the other end of a socket, until it shuts that down."""
    # systemd sends SIGTERM to all processes of a service, but the job is owed its grace period.
    ignore_stop_signals()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    if isinstance(sys.stdout, io.TextIOWrapper):  # a crash or a kill would lose buffered output
        sys.stdout.reconfigure(line_buffering=True)
    # `spawn.prepare` imports the main script without a spec, so Python warns whenever it formats
    # one of its frames. With `-W error`, that warning would replace the handler's traceback.
    warnings.filterwarnings("ignore", "Module globals is missing", DeprecationWarning, "linecache")
    # The parent learns of this process's death when the socket closes, so nobody may inherit it.
    connection = socket.socket(fileno=descriptor)
    connection.set_inheritable(False)
    after_fork(connection.close)
    channel = Channel(connection)
    os.set_inheritable(stack_descriptor, False)  # noqa: FBT003 - it takes no keywords

    setup = channel.receive()
    if setup is None:
        return
    try:
        program = _Program(channel, setup)
    except BaseException as error:  # noqa: BLE001 - reported by the parent
        channel.send(_describe(error))
        return
    report_on_signal(stack_descriptor, lambda: program.coroutine)
    channel.send(Returned(None))
    with closing(program):
        while start := channel.receive():
            channel.send(program.call(start))


class _Program:
    """The application's function."""

    def __init__(self, channel: Channel, setup: Setup) -> None:
        self.coroutine: object = None  # of the latest call, if the function is async
        self._channel = channel
        self._process = current_process()
        # All calls share one event loop, so that the module's async clients stay usable.
        self._event_loop = asyncio.Runner()
        sys.argv[:] = setup.argv
        log_handler = ForwardingHandler(channel, setup.log_levels)
        log_handler.install()
        is_importing.set(True)
        self._function, self._codec = _Loader(setup).load()
        is_importing.set(False)
        log_handler.install()  # again, because the import may have configured logging
        remove_logging_hooks()
        self._is_async = setup.is_async and is_coroutine_function(self._function)
        self._is_mixed = setup.is_async != is_coroutine_function(self._function)

    def call(self, start: Start) -> Returned:
        parent = Parent(self._channel)
        returned = Returned(None)
        try:
            arguments = [] if start.argument is None else [self._build(start.argument, parent)]
            result = self._function(*arguments)
            if inspect.isawaitable(result):
                coroutine = self.coroutine = _await(result)
                self._event_loop.run(coroutine)
        except BaseException as error:
            if not self._process.is_current:  # a process that the function has forked is exiting
                raise
            returned = _describe(error)
        if not self._process.is_current:
            sys.exit()
        parent.end_call()
        if parent.is_interrupted:
            details = returned.failure.details if returned.failure else ""
            sys.exit(f"kvorum: an exception has interrupted a method of the job\n{details}")
        return returned

    def close(self) -> None:
        self._event_loop.close()

    def _build(self, argument: JobArgument | RunArgument, parent: Parent) -> object:
        lease: Any = ParentLease(parent, argument.lease, argument.ttl)
        if isinstance(argument, RunArgument):
            return AsyncRun(argument, lease) if self._is_async else Run(argument, lease)
        claim = ClaimedJob(argument.key, argument.ticket, argument.value, lease, argument.time)
        attempt = ParentAttempt(parent, self._codec)
        if self._is_async:
            return AsyncJob(self._codec, claim, AsyncParentAttempt(attempt))
        if self._is_mixed:
            return MixedJob(self._codec, claim, attempt)
        return Job(self._codec, claim, attempt)


class _Loader(pickle.Unpickler):
    """Unpickles the function. It imports the parent's main script only if that is needed."""

    def __init__(self, setup: Setup) -> None:
        super().__init__(io.BytesIO(setup.program))
        self._main = setup.main

    def find_class(self, module: str, name: str) -> object:
        if module in ("__main__", "__mp_main__"):
            spawn.prepare(self._main)  # it does nothing the second time
        return super().find_class(module, name)


def _describe(error: BaseException) -> Returned:
    return Returned(Failure.of(error)._replace(exception=None), ErrorCopy.of(error))


async def _await(awaitable: Awaitable[object]) -> None:
    await awaitable
