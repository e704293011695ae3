"""The queue from which a `ClerkActor` takes its messages."""

import os
import weakref
from collections import deque
from collections.abc import Iterator

from ...concurrency.forks import Process, current_process


class _Pipe:
    """Closed when its last user drops it, so that no late sender writes to a reused descriptor."""

    def __init__(self) -> None:
        self.reader, self.writer = os.pipe()
        for descriptor in self.reader, self.writer:
            os.set_blocking(descriptor, False)
            weakref.finalize(self, _close, descriptor, current_process()).atexit = False


def _close(descriptor: int, owner: Process) -> None:
    if owner.is_current:  # a child that has become a daemon may have reused the number
        os.close(descriptor)


class Inbox[M]:
    """Passes messages from any thread or signal handler to a receiver that sleeps in `poll`.

    A sender wakes the receiver through a pipe. That is a system call, so only the first sender
    during each sleep does it.
    """

    def __init__(self) -> None:
        self.messages = deque[M]()
        self._pipe: _Pipe | None = None
        self._sleep_number = 0  # assigned by the receiver
        self._woken_number = 0  # the last sleep that a sender has ended

    def put(self, message: M) -> None:
        self.messages.append(message)
        self.wake()

    def wake(self) -> None:
        number = self._sleep_number
        pipe = self._pipe
        if pipe and number != self._woken_number:
            os.write(pipe.writer, b"\0")
            # Last, so that the next sender wakes the receiver if this one is interrupted.
            self._woken_number = number

    def drain(self) -> Iterator[M]:
        """Remove and yield the messages. Several threads may do this at once."""
        while True:
            try:
                yield self.messages.popleft()
            except IndexError:
                return

    # For the receiver

    def open(self) -> int:
        """Create the pipe, and return the descriptor to poll."""
        self._pipe = _Pipe()
        return self._pipe.reader

    def expect_wakeup(self) -> None:
        """Make the next sender write to the pipe. Check for messages after this, and then sleep."""
        self._sleep_number += 1

    def on_wakeup(self) -> None:
        assert self._pipe
        os.read(self._pipe.reader, 4096)

    def close(self) -> None:
        self._pipe = None
