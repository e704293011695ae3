"""Finds out where a call is when it exceeds its time limit.

A child process reports its stack when it gets `STACK_SIGNAL`, on a socket of its own. It does so
twice. `faulthandler` writes first, and works even while a call into C hangs. A Python signal
handler follows if it can run. Only that one can see into a suspended coroutine.
"""

import faulthandler
import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from traceback import walk_stack
from types import FrameType
from typing import NamedTuple, Self

STACK_SIGNAL = signal.SIGVTALRM
"""Applications rarely use this signal, unlike SIGUSR1 or SIGALRM."""

STACK_WAIT_S = 0.5
"""How long a parent waits for its child's stack, before it kills the child."""

_SEPARATOR = b"\0"
_FAULTHANDLER_FRAME = re.compile(r'File "(.*)", line (\d+) in (.*)\n')
_CALLERS = "/runners/inline.py", "/runners/child_main.py"


class Frame(NamedTuple):
    """One entry of a stack. Stacks begin with their outermost frame."""

    file: str
    line: int
    function: str
    module: str = ""

    @classmethod
    def of(cls, frame: FrameType, line: int | None) -> Self:
        module = str(frame.f_globals.get("__name__", ""))
        return cls(frame.f_code.co_filename, line or 0, frame.f_code.co_name, module)

    def __str__(self) -> str:
        return f"{self.function} ({Path(self.file).name}:{self.line})"


def thread_stack(thread_id: int) -> list[Frame]:
    """Return the application's frames on a thread. There are none for a greenlet's ID."""
    return _stack_at(sys._current_frames().get(thread_id))  # noqa: SLF001 - a documented function


def coroutine_stack(coroutine: object) -> list[Frame]:
    """Return the application's frames in a suspended coroutine, and none for anything else."""
    stack = []
    while getattr(coroutine, "cr_suspended", False):
        if frame := getattr(coroutine, "cr_frame", None):
            stack.append(Frame.of(frame, frame.f_lineno))
        coroutine = getattr(coroutine, "cr_await", None)
    return _without_runner(stack)


def report_on_signal(descriptor: int, current_coroutine: Callable[[], object]) -> None:
    """Make this process write its stack to a socket when it gets `STACK_SIGNAL`."""

    def report(_number: int, frame: FrameType | None) -> None:
        stack = coroutine_stack(current_coroutine()) or _stack_at(frame)
        os.write(descriptor, _SEPARATOR + json.dumps(stack).encode() + _SEPARATOR)
        # The signal may have ended a system call. The function must not go on before it is killed.
        time.sleep(2 * STACK_WAIT_S)

    signal.signal(STACK_SIGNAL, report)
    faulthandler.register(STACK_SIGNAL, descriptor, all_threads=False, chain=True)


def is_complete(report: bytes) -> bool:
    return report.count(_SEPARATOR) >= 2


def parse_report(report: bytes) -> list[Frame]:
    """Return the application's frames in what a child has written so far."""
    from_faulthandler, *from_python = report.split(_SEPARATOR)
    if is_complete(report):
        return [Frame(*fields) for fields in json.loads(from_python[0])]
    matches = _FAULTHANDLER_FRAME.findall(from_faulthandler.decode(errors="replace"))
    stack = [Frame(file, int(line), function) for file, line, function in reversed(matches)]
    return _without_runner(stack)


def _stack_at(innermost: FrameType | None) -> list[Frame]:
    if innermost is None:
        return []
    stack = [Frame.of(frame, line) for frame, line in walk_stack(innermost)]
    return _without_runner(stack[::-1])


def _without_runner(stack: list[Frame]) -> list[Frame]:
    callers = [index for index, frame in enumerate(stack) if frame.file.endswith(_CALLERS)]
    return stack[callers[-1] + 1 :] if callers else stack
