"""The messages of one call, as the client sends them."""

import asyncio
from asyncio import Future
from collections.abc import Callable
from typing import Self

from google.protobuf.message import Message

from .grpc import MessageBuffer

REQUEST_BYTES_MAX = 2_097_152
"""One message; etcd takes as much with its defaults."""


class CallRequests:
    """An asynchronous iterator; a wait for the next message may be cancelled, and loses none."""

    def __init__(self, kind: type[Message], acknowledge: Callable[[int], None]) -> None:
        """Acknowledge is told how many bytes are done with, so that the client sends more."""
        self._buffer = MessageBuffer(kind, REQUEST_BYTES_MAX)
        self._acknowledge = acknowledge
        self._arrival: Future[None] | None = None
        self.are_complete = False

    def add(self, data: bytes, *, is_last: bool) -> None:
        """More has come."""
        self._buffer.add(data)
        self.are_complete = is_last
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def take(self) -> Message | None:
        """The next message, if it has come."""
        held_bytes = len(self._buffer)
        message = self._buffer.next()
        if message is not None:
            self._acknowledge(held_bytes - len(self._buffer))
        return message

    def drop(self) -> None:
        """Nobody wants the rest."""
        if rest_bytes := len(self._buffer):
            self._acknowledge(rest_bytes)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while (message := self.take()) is None:
            if self.are_complete:
                raise StopAsyncIteration
            self._arrival = asyncio.get_running_loop().create_future()
            await self._arrival
        return message
