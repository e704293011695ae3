"""Asks nodes at their client ports, from an asyncio loop."""

import asyncio
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable

import zmq

from ..actors.loop import send
from ..actors.net.curve import Encryption
from ..actors.net.sockets import Context, Socket, option_of, receive_frame, tcp_dealer
from ..messages.client import (
    ClientReply,
    ClientsRequest,
    CountersRequest,
    ErrorResponse,
    MembersRequest,
    RaftViewRequest,
    SamplesRequest,
    StatusRequest,
    WriteResponse,
)
from ..messages.client_codec import REPLY_BYTES_MAX, decode_reply, encode
from ..messages.codec import CodecError

EVENTS, READABLE, AT_ONCE = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.NOBLOCK)

Question = (
    StatusRequest
    | CountersRequest
    | MembersRequest
    | RaftViewRequest
    | SamplesRequest
    | ClientsRequest
)
MakeQuestion = Callable[[int], Question]
OnAnswer = Callable[[ClientReply], None]


class Questions:
    """Asks any node of a cluster."""

    def __init__(self, encryption: Encryption) -> None:
        self._encryption = encryption
        self._context: Context = zmq.Context()
        self._nodes: dict[str, _Asked] = {}

    def add(self, node: str, endpoint: str) -> None:
        """One more node that can be asked, by its name; endpoint: host:port of its client port."""
        self._nodes[node] = _Asked(self._context, endpoint, self._encryption)

    async def ask(self, node: str, question: MakeQuestion, timeout_s: float) -> ClientReply | None:
        """The node's answer, or None if there is none in time; `question` gets its request_id.

        A node that does not take part yet refuses all but AskStatus.
        """
        return await self._nodes[node].ask(question, timeout_s)

    def post(self, node: str, question: MakeQuestion, on_answer: OnAnswer) -> None:
        """Ask without a timeout, for many questions a second; `on_answer` gets the answer."""
        self._nodes[node].post(question, on_answer)

    def reconnect(self, node: str) -> None:
        """Give up what was posted to a node, and try another connection."""
        self._nodes[node].reconnect()

    def close(self) -> None:
        """Close all connections."""
        for node in self._nodes.values():
            node.close()
        self._context.destroy(linger=0)


class _Asked:
    """The connection to one node."""

    def __init__(self, context: Context, endpoint: str, encryption: Encryption) -> None:
        self._context = context
        self._encryption = encryption
        self._endpoint = endpoint
        self._loop: AbstractEventLoop = asyncio.get_running_loop()
        self._number = 0
        self._answers: dict[int, OnAnswer] = {}
        self._unsent: list[bytes] = []  # until the connection is open
        self._connect()

    async def ask(self, question: MakeQuestion, timeout_s: float) -> ClientReply | None:
        answer: Future[ClientReply] = self._loop.create_future()

        def on_answer(reply: ClientReply) -> None:
            if not answer.done():  # the timeout may have passed in this turn of the loop
                answer.set_result(reply)

        number = self.post(question, on_answer)
        try:
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            self.reconnect()
            return None
        finally:
            self._answers.pop(number, None)

    def post(self, question: MakeQuestion, on_answer: OnAnswer) -> int:
        self._number += 1
        self._answers[self._number] = on_answer
        self._unsent.append(encode(question(self._number)))
        self._turn()
        return self._number

    def reconnect(self) -> None:
        """ZeroMQ would keep a connection whose handshake failed, and queue for a paused node."""
        self.close()
        self._unsent.clear()
        self._answers.clear()
        self._connect()

    def close(self) -> None:
        self._loop.remove_reader(self._descriptor)
        self._socket.close()

    def _connect(self) -> None:
        keys = self._encryption.keys_for(self._endpoint)
        self._socket: Socket = tcp_dealer(self._context, self._endpoint, REPLY_BYTES_MAX, keys)
        self._descriptor = option_of(self._socket, zmq.FD)
        self._loop.add_reader(self._descriptor, self._turn)

    def _turn(self) -> None:
        """Send and receive all that waits: the descriptor signals only once, for either."""
        while self._unsent and send(self._socket, self._unsent[:1]):
            del self._unsent[0]
        while option_of(self._socket, EVENTS) & READABLE:
            try:
                reply = decode_reply(receive_frame(self._socket, AT_ONCE))
            except CodecError:
                continue  # it is not a node that listens there
            if isinstance(reply, WriteResponse):
                continue  # not an answer to any question
            number = reply.number if isinstance(reply, ErrorResponse) else reply.request_id
            on_answer = self._answers.pop(number, None)
            if on_answer:
                on_answer(reply)
