"""Long answers that libzmq has not sent yet; libzmq tells when it has sent each of them."""

import zmq

from ...kv.region.reads import LONG_BYTES, Unsent, bytes_of
from ...messages.client import ReadResponse
from .sockets import Socket


class LongReplies:
    """Counts a long answer as unsent (kv/server/long_answers.py) until it was sent or lost."""

    def __init__(self, unsent: Unsent) -> None:
        self._unsent = unsent
        self._unfinished: list[tuple[zmq.MessageTracker, bytes, int]] = []

    @property
    def are_waiting(self) -> bool:
        """Whether any was not sent yet, as far as we know."""
        return bool(self._unfinished)

    def send(self, socket: Socket, client: bytes, reply: ReadResponse, frame: bytes) -> None:
        """Send it, or lose it as actor.send does."""
        size = bytes_of(reply.values)
        try:
            tracker = socket.send_multipart([client, frame], zmq.NOBLOCK, copy=False, track=True)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EAGAIN, zmq.EHOSTUNREACH):
                raise
            tracker = None
        if size < LONG_BYTES:
            return  # it is not counted
        if tracker is None:
            self._unsent.left(client, size)
        else:
            self._unfinished.append((tracker, client, size))

    def check(self) -> None:
        """Make room for new answers where libzmq has sent old ones."""
        if not self._unfinished:
            return
        unfinished, self._unfinished = self._unfinished, []
        for reply in unfinished:
            tracker, client, size = reply
            if tracker.done:
                self._unsent.left(client, size)
            else:
                self._unfinished.append(reply)
