"""Keeps a process running while nobody reads its output.

A write to a full pipe blocks, and a stalled log collector fills the pipes of all nodes at once. A
thread of its own therefore writes the lines. Only Kvorum's own processes use this, because a
library must not replace an application's streams.
"""

import atexit
import io
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

LINE_WAIT_S = 0.1
"""How long a thread waits for its line to be written."""

EXIT_WAIT_S = 1.0
"""How long an exiting process waits for its remaining lines to be written."""

QUEUED_BYTES_MAX = 1_048_576

RETRY_S = 0.1
"""The pause after a failed write, as on a full disk."""

DescribeDropped = Callable[[int], str]
"""Returns the line, without a newline, that reports a number of dropped lines."""


def queue_output(describe_dropped: DescribeDropped, *, includes_stdout: bool = False) -> None:
    """Replace `sys.stderr`, and optionally `sys.stdout`, with a `QueuedStream` until the exit.

    A stream that is missing or has already been replaced is left alone.
    """
    with suppress(RuntimeError):  # no thread is free, which `check_threads` explains better
        if _is_original(sys.stderr, sys.__stderr__):
            sys.stderr = QueuedStream(sys.stderr, describe_dropped)
        if includes_stdout and _is_original(sys.stdout, sys.__stdout__):
            sys.stdout = QueuedStream(sys.stdout, describe_dropped)
    atexit.register(finish_output)


def _is_original(stream: TextIO, original: TextIO | None) -> bool:
    return original is not None and stream is original


def finish_output() -> None:
    """Wait at most `EXIT_WAIT_S` for the queued lines. Call this before `os._exit`."""
    deadline = time.monotonic() + EXIT_WAIT_S
    for stream in (sys.stderr, sys.stdout):
        if isinstance(stream, QueuedStream):
            stream.finish(deadline)


class QueuedStream(io.TextIOBase):
    """A thread-safe text stream that never blocks a caller for longer than `LINE_WAIT_S`.

    A caller waits until its line is written, so that a crash does not lose it. Once such a wait has
    timed out, nobody waits until the queue is empty. Once a line has not fitted into the queue, all
    lines are dropped until it is empty, and the next line reports their number.
    """

    def __init__(self, stream: TextIO, describe_dropped: DescribeDropped) -> None:
        self._descriptor = stream.fileno()
        self._encoding = stream.encoding
        self._describe_dropped = describe_dropped
        self._changed = threading.Condition()  # guards the following attributes
        self._unfinished_line = ""
        self._lines: deque[bytes] = deque()  # the first one is being written
        self._accepted_bytes = 0
        self._written_bytes = 0
        self._dropped_lines = 0
        self._is_stalled = False
        threading.Thread(target=self._write_lines, name="output", daemon=True).start()

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._encoding

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        """Queue the lines that `text` completes, and wait briefly for them."""
        if self.closed:  # the exit stops other threads anywhere, even while they hold the lock
            return len(text)
        with self._changed:
            *lines, self._unfinished_line = (self._unfinished_line + text).split("\n")
            self._submit([f"{line}\n" for line in lines])
        return len(text)

    def flush(self) -> None:
        """Queue a line that lacks its newline, and wait briefly for it."""
        if self.closed:
            return
        with self._changed:
            line = self._unfinished_line
            self._unfinished_line = ""
            self._submit([line] if line else [])

    def finish(self, deadline: float) -> None:
        """Wait until the queue is empty or the `time.monotonic` deadline, and close the stream."""
        self.flush()
        with self._changed:
            self._changed.wait_for(lambda: not self._has_work(), deadline - time.monotonic())
        self.close()

    def _submit(self, lines: list[str]) -> None:
        if not lines:
            return
        for line in map(self._encode, lines):
            queued_bytes = self._accepted_bytes - self._written_bytes
            if self._dropped_lines or queued_bytes + len(line) > QUEUED_BYTES_MAX:
                self._dropped_lines += 1
            else:
                self._append(line)
        self._changed.notify_all()
        end = self._accepted_bytes
        if not self._changed.wait_for(
            lambda: self._is_stalled or self._written_bytes >= end, LINE_WAIT_S
        ):
            self._is_stalled = True

    def _encode(self, line: str) -> bytes:
        return line.encode(self._encoding, "backslashreplace")

    def _append(self, line: bytes) -> None:
        self._lines.append(line)
        self._accepted_bytes += len(line)

    def _has_work(self) -> bool:
        return bool(self._lines or self._dropped_lines)

    def _write_lines(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(self._has_work)
                if not self._lines:
                    self._append(self._encode(self._describe_dropped(self._dropped_lines) + "\n"))
                    self._dropped_lines = 0
                line = self._lines[0]
            self._write_line(line)
            with self._changed:
                self._written_bytes += len(self._lines.popleft())
                if not self._has_work():
                    self._is_stalled = False
                self._changed.notify_all()

    def _write_line(self, line: bytes) -> None:
        # A thread that blocks in a Python stream holds its lock, and the exit would wait for that.
        # A pipe keeps a single line in one piece, even if a node and its gateway share it.
        while line:
            try:
                line = line[os.write(self._descriptor, line) :]
            except OSError:
                time.sleep(RETRY_S)
