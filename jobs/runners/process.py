"""A runner that calls a function in a long-lived child process."""

import asyncio
import inspect
import logging
import pickle
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ...kv.clerk.op.values import BYTES, Codec
from ...platforms.clocks import monotonic
from ..wakeups import AsyncMailbox, AsyncWakeups
from .calls import Call, Failure, UnusableFunction
from .channel import Answer, Question, Returned, Setup, Start
from .child_process import EXIT_S, ChildProcess, Exited
from .inline import AsyncInlineRunner
from .stacks import STACK_WAIT_S, Frame, is_complete, parse_report

STACK_POLL_S = 0.01


class AsyncProcessRunner:
    """Sends calls to a child process, and answers its questions.

    One caller at a time may use `prepare` and `run`. Anyone may call `abort` and `close`, after
    which the runner starts no further child. After `calls_per_child` calls, `prepare` has to
    replace the child.
    """

    def __init__(
        self,
        function: Callable[..., object],
        codec: Codec[Any] = BYTES,
        calls_per_child: int | None = None,
    ) -> None:
        self._function = function
        self._codec = codec
        self._calls_per_child = calls_per_child
        self._lock = threading.Lock()  # so that no child starts while the runner is being closed
        self._is_closed = False
        self._child: _Child | None = None

    @property
    def is_ready(self) -> bool:
        """Whether the runner has a live child that may take another call."""
        child = self._child
        if child is None or child.calls == self._calls_per_child:
            return False
        return child.is_loaded and child.process.is_alive

    async def prepare(self) -> None:
        """Start a child, and wait until it has loaded the function.

        Raises:
            UnusableFunction: The function cannot be pickled, or the child cannot load it.
            OSError: The process could not be started.
        """
        if self._child and self._child.process.is_alive:
            await self._child.stop()
        setup = self._setup()
        with self._lock:
            if self._is_closed:
                raise ChildProcessError("the runner has been closed")
            child = self._child = _Child()
        if failure := await child.load(setup):
            await child.stop()
            raise UnusableFunction(self._function, failure.details)

    async def run(self, call: Call) -> Failure | None:
        assert self._child is not None
        start = Start(call.describe() if call.arguments else None)
        return await self._child.call(start, call.target)

    async def stack(self) -> list[Frame]:
        """Return where the current call is, or nothing if that is unknown. `abort` must follow."""
        if self._child is None or not self._child.is_loaded:
            return []
        process = self._child.process
        process.request_stack()
        deadline = monotonic() + STACK_WAIT_S
        report = b""
        while process.is_alive and not is_complete(report) and monotonic() < deadline:
            await asyncio.sleep(STACK_POLL_S)
            report += process.read_stack()
        return parse_report(report)

    def abort(self) -> None:
        """Kill the child, and the processes that it has started."""
        if child := self._mark_closed():
            child.process.kill()

    async def close(self) -> None:
        """Let the child exit, and wait for that."""
        if child := self._mark_closed():
            await child.stop()

    def _mark_closed(self) -> _Child | None:
        with self._lock:
            self._is_closed = True
            return self._child

    def _setup(self) -> Setup:
        try:
            program = pickle.dumps((self._function, self._codec))
        except Exception as error:
            raise UnusableFunction(self._function, error) from error
        is_async = inspect.iscoroutinefunction(self.run)
        return Setup(program, is_async, sys.argv, _locate_main(), _log_levels())


AsyncRunner = AsyncInlineRunner | AsyncProcessRunner


class _Child:
    """The conversation with one child process."""

    def __init__(self) -> None:
        self.is_loaded = False
        self.calls = 0
        self._messages = AsyncMailbox()
        self._exit = AsyncWakeups()
        self.process = ChildProcess(self._on_message)

    async def load(self, setup: Setup) -> Failure | None:
        failure = await self._request(setup, target=None)
        self.is_loaded = failure is None
        return failure

    async def call(self, start: Start, target: object) -> Failure | None:
        self.calls += 1
        return await self._request(start, target)

    async def _request(self, request: Setup | Start, target: object) -> Failure | None:
        channel = self.process.channel
        try:
            channel.send(request)
            message = await self._messages.get()
            while isinstance(message, Question):
                channel.send(await _answer(message, target))
                message = await self._messages.get()
        except BaseException:  # after a cancellation, nobody would answer the child
            self.process.kill()
            raise
        if isinstance(message, Returned):
            return message.failure
        return Failure.of(str(message))._replace(is_clean_exit=message == Exited(0))

    async def stop(self) -> None:
        self.process.channel.shut_down()
        try:
            await self._wait_for_exit()
        finally:
            self.process.kill()
        await self._wait_for_exit()

    async def _wait_for_exit(self) -> None:
        if not self.process.is_reaped:
            await self._exit.wait(EXIT_S)

    def _on_message(self, message: object) -> None:
        self._messages.put(message)
        if isinstance(message, Exited):
            self._exit.wake(2)  # both `prepare` and `close` may be waiting


async def _answer(question: Question, target: object) -> Answer:
    try:
        result = question.function(target)
        # async-only: begin
        if inspect.isawaitable(result):
            result = await result
        # async-only: end
    except Exception as error:  # noqa: BLE001 - raised in the child
        return Answer(error=error)
    return Answer(result)


def _locate_main() -> dict[str, str]:
    main = sys.modules["__main__"]
    if spec := getattr(main, "__spec__", None):
        return {"init_main_from_name": spec.name}
    file = Path(getattr(main, "__file__", ""))
    return {"init_main_from_path": str(file.absolute())} if file.is_file() else {}


def _log_levels() -> dict[str, int]:
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return {each.name: each.level for each in loggers if isinstance(each, logging.Logger)}
