"""A pipe for a process's output, whose reader can stall."""

import os
import select
from typing import Self

from tests.support.waiting import until


def buffered_environment() -> dict[str, str]:
    """Return the environment without PYTHONUNBUFFERED, which hides a hang at the exit."""
    return {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}


class Pipe:
    """Nothing is read unless the test asks for it. Use it as a context manager."""

    def __init__(self) -> None:
        self._reader, self.writer = os.pipe()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._reader)
        os.close(self.writer)

    def fill(self) -> None:
        """Write newlines until the next write would block. Nobody else may be writing."""
        os.set_blocking(self.writer, False)
        try:
            while True:
                os.write(self.writer, b"\n")
        except BlockingIOError:
            os.set_blocking(self.writer, True)

    def read(self) -> str:
        """Return what has been written since the last call."""
        poll = select.poll()
        poll.register(self._reader, select.POLLIN)
        chunks = []
        while poll.poll(0):
            chunks.append(os.read(self._reader, 65_536))
        return b"".join(chunks).decode()

    def read_until(self, text: str) -> str:
        """Keep reading until `text` has appeared, and return everything."""
        chunks = []

        def has_appeared() -> bool:
            chunks.append(self.read())
            return text in "".join(chunks)

        until(has_appeared, what=f"{text!r} was written")
        return "".join(chunks)
