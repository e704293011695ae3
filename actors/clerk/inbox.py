"""The queue from which a `ClerkActor` takes its messages."""

import os
import weakref
from collections import deque
from collections.abc import Iterator
from typing import Generic, TypeVar

M = TypeVar("M")


class Inbox(Generic[M]):
    """Passes messages from any thread or signal handler to a receiver that sleeps in `poll`.

    A sender wakes the receiver through a pipe. That is a system call, so only the first sender
    during each sleep does it.
    """

    def __init__(self) -> None:
        self.messages = deque[M]()
        self._sleep_number = 0  # assigned by the receiver
        self._woken_number = 0  # the last sleep that a sender has ended

    def put(self, message: M) -> None:
        self.messages.append(message)
        self.wake()

    def wake(self) -> None:
        number = self._sleep_number
        if number != self._woken_number:
            os.write(self._writer, b"\0")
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
        self._reader, self._writer = os.pipe()
        for descriptor in self._reader, self._writer:
            os.set_blocking(descriptor, False)
            # Closing it any earlier could make a late sender write to a reused descriptor.
            weakref.finalize(self, os.close, descriptor).atexit = False
        return self._reader

    def expect_wakeup(self) -> None:
        """Make the next sender write to the pipe. Check for messages after this, and then sleep."""
        self._sleep_number += 1

    def on_wakeup(self) -> None:
        os.read(self._reader, 4096)
