"""Limits the memory of the responses that clients have not read yet."""

import zmq

from ...kv.region.shared import LARGE_BYTES, ResponseBudget
from ...kv.timers import Timers
from ...net.sockets import Socket
from ..loop import send

LARGE_RESPONSE_POLL_MS = 10
"""How often to check whether ZeroMQ has sent large responses, to release their reserved memory."""

SMALL_BYTES = 1_024
"""Smaller responses are limited only by the length of ZeroMQ's queue."""

UNCHARGED_CLIENTS_MAX = 65_536
"""For how many connections the uncharged bytes are counted. With more, all counts start over."""


class LargeResponses:
    """Sends large responses, and tracks their memory until ZeroMQ has sent them."""

    def __init__(self, budget: ResponseBudget, timers: Timers) -> None:
        self._timers = timers
        self._budget = budget
        self._unsent: list[tuple[zmq.MessageTracker, bytes, int]] = []
        self._uncharged: dict[bytes, int] = {}  # bytes, by connection

    def send_unreserved(self, socket: Socket, client: bytes, frame: bytes) -> None:
        """Send a response that has reserved no memory. Drop it if its client's budget is used up.

        Tracking when ZeroMQ has sent a response is slow. A client's responses are therefore added
        up until they reach `LARGE_BYTES`, and only the last one is tracked and charged for the sum.
        ZeroMQ sends them in order, so the others have left by the time that it has.
        """
        size = self._uncharged.pop(client, 0) + len(frame)
        if size < LARGE_BYTES:
            self._uncharged[client] = size
            send(socket, [client, frame])
        elif self._budget.has_capacity(client, size):
            self._budget.charge(client, size)
            self.send(socket, client, frame, size)
        else:
            self._uncharged[client] = LARGE_BYTES
        if len(self._uncharged) > UNCHARGED_CLIENTS_MAX:
            self._uncharged.clear()

    def send(self, socket: Socket, client: bytes, data: bytes, size: int) -> None:
        """Send a response, or drop it if the client is gone or its queue is full."""
        frame = zmq.Frame(data, track=True, copy=False)
        try:
            tracker = socket.send_multipart([client, frame], zmq.NOBLOCK, copy=False, track=True)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EAGAIN, zmq.EHOSTUNREACH):
                raise
            tracker = None
        if tracker is None:
            self._budget.release(client, size)
        else:
            self._unsent.append((tracker, client, size))
            self._timers.call_within(LARGE_RESPONSE_POLL_MS, self.release_sent)

    def release_sent(self) -> None:
        """Release the memory reserved for responses that ZeroMQ has finished sending."""
        if not self._unsent:
            return
        unsent, self._unsent = self._unsent, []
        for tracker, client, size in unsent:
            if tracker.done:
                self._budget.release(client, size)
            else:
                self._unsent.append((tracker, client, size))
                self._timers.call_within(LARGE_RESPONSE_POLL_MS, self.release_sent)
