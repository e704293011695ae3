"""Dispatches the calls on one gRPC connection to their handlers.

Responses produced in the same event loop iteration are batched into one socket write.
"""

import asyncio
from asyncio import Future, Task, TimerHandle, Transport
from collections.abc import Callable, Mapping
from contextlib import aclosing
from functools import partial
from time import perf_counter
from typing import Any, Self, cast

from google.protobuf.message import Message

from ...connections import MALFORMED, ConnectionTracker
from ..calls import (
    CallFailed,
    Context,
    MalformedRequest,
    Method,
    StatusCode,
    StreamMethod,
    UnaryMethod,
)
from ..composite import PIECE_BYTES, Composite, Response
from .fairness import BYTES_PER_CALL, PENALTY_S, Share
from .grpc import (
    NOT_GRPC_HEADERS,
    OK_TRAILERS,
    RESPONSE_HEADERS,
    MessageBuffer,
    failure_trailers,
    framed,
    length_prefix,
    read_headers,
)
from .http2 import BodyReceived, Http2Connection, Http2Error, RequestOpened

UNSENT_BYTES_MAX = 262_144
"""A call is paused while more bytes than this are waiting to be sent on its stream."""

STALLED_S = 60.0
"""A call is reset if its client stops reading a large message for this long, to free its buffer."""

WRITE_BYTES = 262_144
"""The maximum size of one socket write."""

PACED_READ_BYTES = 4_096
"""A connection that is throttled for fairness processes its input in slices of this size."""

DEADLINE_RESOLUTION_S = 0.01
"""The minimum interval between scans for expired calls."""

NEVER = float("inf")

DEADLINE_EXCEEDED = CallFailed(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
MISSING_REQUEST = CallFailed(StatusCode.INTERNAL, "grpc: the request has no message")
SERVER_STOPPED = CallFailed(StatusCode.UNAVAILABLE, "etcdserver: server stopped")


class RequestStream:
    """An async iterator over the request messages of one call.

    Cancelling a wait for the next message does not lose it.

    Args:
        message_type: The protobuf type of the requests.
        bytes_max: The size limit for one message.
        acknowledge: Called with the number of bytes consumed, for flow control.
    """

    def __init__(
        self, message_type: type[Message], bytes_max: int, acknowledge: Callable[[int], None]
    ) -> None:
        self._buffer = MessageBuffer(message_type, bytes_max)
        self._acknowledge = acknowledge
        self._waiter: Future[None] | None = None
        self._is_complete = False

    def add(self, data: bytes, *, is_last: bool) -> None:
        """Append a chunk of the request body and wake the reader."""
        self._buffer.add(data)
        self._is_complete = is_last
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def pop(self) -> Message | None:
        """Return the next message, or None if it has not fully arrived."""
        size_before = len(self._buffer)
        message = self._buffer.next()
        if message is not None:
            self._acknowledge(size_before - len(self._buffer))
        return message

    def discard(self) -> None:
        """Give the HTTP/2 flow control credit for unread request bytes back to the client.

        This is called when the gRPC call ends.
        """
        if unread_bytes := len(self._buffer):
            self._acknowledge(unread_bytes)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        while (message := self.pop()) is None:
            if self._is_complete:
                raise StopAsyncIteration
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        return message


class OpenCall:
    """The state of a call in progress."""

    __slots__ = ("body_bytes", "context", "deadline", "headers_sent", "method", "requests", "task")

    def __init__(self, method: Method, context: Context, requests: RequestStream) -> None:
        self.method, self.context, self.requests = method, context, requests
        self.task: Task[None] | None = None
        self.body_bytes = 0
        self.deadline = NEVER
        self.headers_sent = False


class GrpcConnection(asyncio.Protocol):
    """The server side of one gRPC connection.

    Args:
        methods: The methods to serve, by path.
        tracker: Enforces the port's limits.
        share: Throttles this connection while it is much busier than another on the same port.
        message_bytes_max: Returns the current size limit for one request message.
    """

    def __init__(
        self,
        methods: Mapping[str, Method],
        tracker: ConnectionTracker,
        share: Share,
        message_bytes_max: Callable[[], int],
    ) -> None:
        self._methods, self._tracker, self._share = methods, tracker, share
        self._message_bytes_max = message_bytes_max
        self._loop = asyncio.get_running_loop()
        self._http2 = Http2Connection()
        self._calls: dict[int, OpenCall] = {}
        self._paused: dict[int, Future[None]] = {}  # handlers paused by backpressure
        self._is_flush_scheduled = self._is_socket_full = False
        self._timer: TimerHandle | None = None  # one timer serves all call deadlines
        self._timer_at = NEVER
        self._unread = b""  # input that was received before a rest
        self._rest: TimerHandle | None = None  # set while reading is paused
        self._is_expelled = False
        self._last_active = self._loop.time()

    @property
    def idle_since(self) -> float | None:
        """The time when the last call ended, or None while a call is open or data is buffered."""
        return None if self._calls or self._http2.buffered_bytes else self._last_active

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Record the client's identity and start tracking the connection."""
        self._transport = cast("Transport", transport)
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)  # None if disconnected
        self._peer = f"{host}:{port}"
        self._common_name = _common_name(transport.get_extra_info("peercert") or {})
        self._tracker.admit(self)

    def data_received(self, data: bytes) -> None:
        """Process HTTP/2 frames, which start calls, carry their requests or cancel them."""
        data, offset = self._unread + data, 0
        size = PACED_READ_BYTES if self._share.is_paced else len(data)
        while offset < len(data) and self._rest is None:
            started = perf_counter()
            self._process(data[offset : offset + size])
            offset += size
            if (rest_s := self._share.charge(perf_counter() - started)) and self._rest is None:
                self._pause_reading(rest_s)
        self._unread = data[offset:]
        self._flush_soon()

    def pause_writing(self) -> None:
        """Stop writing while the socket buffer is full."""
        self._is_socket_full = True

    def resume_writing(self) -> None:
        """Resume writing after the socket buffer has drained."""
        self._is_socket_full = False
        self._flush_soon()

    def connection_lost(self, _: Exception | None) -> None:
        """Cancel all open calls."""
        self._tracker.remove(self)
        if self._timer is not None:
            self._timer.cancel()
        for stream in list(self._calls):
            self._cancel(stream)

    def abort(self) -> None:
        """Close the connection immediately."""
        self._transport.abort()

    def shutdown(self) -> None:
        """Send GOAWAY and fail streaming calls. The connection closes once unary calls finish."""
        self._http2.refuse_new_streams()
        for stream, call in list(self._calls.items()):
            if isinstance(call.method, StreamMethod):
                self._interrupt(stream, SERVER_STOPPED)
        self._flush_soon()

    def _process(self, data: bytes) -> None:
        try:
            for event in self._http2.receive(data):
                if isinstance(event, BodyReceived):
                    self._on_body(event)
                elif isinstance(event, RequestOpened):
                    self._on_request(event)
                else:
                    self._cancel(event.stream)
        except Http2Error:
            self._penalize(expel=True)

    def _penalize(self, *, expel: bool) -> None:
        """Stop reading from a misbehaving client for `PENALTY_S`.

        With `expel`, the connection is closed after the pause. Closing it immediately would let the
        client reconnect without delay.
        """
        if not self._is_expelled:
            self._is_expelled = expel
            self._pause_reading(PENALTY_S)
            if expel:
                self._tracker.count_drop(MALFORMED)

    def _pause_reading(self, seconds: float) -> None:
        if self._rest is not None:
            self._rest.cancel()
        elif not self._transport.is_closing():
            self._transport.pause_reading()
        self._rest = self._loop.call_later(seconds, self._resume_reading)

    def _resume_reading(self) -> None:
        if self._is_expelled:
            self.abort()
        elif not self._transport.is_closing():
            self._rest = None
            self._transport.resume_reading()
            self.data_received(b"")

    def _on_request(self, event: RequestOpened) -> None:
        stream = event.stream
        headers = read_headers(event.headers)
        if headers is None:
            self._http2.send_headers(stream, NOT_GRPC_HEADERS, is_last=True)
            return
        method = self._methods.get(headers.path)
        if method is None:
            message = f"unknown method {headers.path}"
            self._fail(stream, CallFailed(StatusCode.UNIMPLEMENTED, message))
            return
        requests = RequestStream(
            method.request, self._message_bytes_max(), partial(self._acknowledge, stream)
        )
        call = OpenCall(method, Context(headers.metadata, self._peer, self._common_name), requests)
        self._calls[stream] = call
        if headers.timeout_s is not None:
            call.deadline = self._loop.time() + headers.timeout_s
            self._set_timer(call.deadline)
        if isinstance(method, StreamMethod):
            call.task = self._loop.create_task(self._run_stream(stream, method, call))

    def _on_body(self, event: BodyReceived) -> None:
        stream, data, is_last = event
        call = self._calls.get(stream)
        if call is None:  # the call has already ended
            self._http2.acknowledge(stream, len(data))
            return
        call.requests.add(data, is_last=is_last)
        if isinstance(call.method, StreamMethod) or call.task is not None:
            return
        call.body_bytes += len(data)
        try:
            request = call.requests.pop()
        except CallFailed as error:
            self._fail(stream, error)
            return
        if request is not None:
            coroutine = self._run_unary(stream, call.method, request, call)
            call.task = self._loop.create_task(coroutine)
        elif is_last:
            self._fail(stream, MISSING_REQUEST)

    async def _run_unary(
        self, stream: int, method: UnaryMethod, request: Message, call: OpenCall
    ) -> None:
        weight = 1 + call.body_bytes // BYTES_PER_CALL
        try:
            if method.may_block:
                response = await method.handler(request, call.context)
            else:
                # Reading continues meanwhile, so that cancellations and lease renewals get through.
                await self._share.acquire(weight)
                started_at = self._loop.time()
                try:
                    response = await method.handler(request, call.context)
                finally:
                    self._share.release_after(weight, self._loop.time() - started_at)
            self._http2.send_headers(stream, RESPONSE_HEADERS)
            call.headers_sent = True
            if not self._send_if_small(stream, response):
                await self._send_in_pieces(stream, response)
        except Exception as error:  # noqa: BLE001 - a bug in one call must not affect others
            self._fail(stream, error)
        else:
            self._http2.send_trailers(stream, OK_TRAILERS)
            self._close(stream)

    async def _run_stream(self, stream: int, method: StreamMethod, call: OpenCall) -> None:
        self._http2.send_headers(stream, RESPONSE_HEADERS)
        call.headers_sent = True
        self._flush_soon()
        try:
            async with aclosing(method.handler(call.requests, call.context)) as responses:
                async for response in responses:
                    if not self._send_if_small(stream, response):
                        await self._send_in_pieces(stream, response)
                    del response  # an idle stream must not keep its spooled data alive
                    if self._http2.unsent_bytes(stream) > UNSENT_BYTES_MAX:
                        await self._pause(stream)
        except Exception as error:  # noqa: BLE001 - a bug in one call must not affect others
            self._fail(stream, error)
        else:
            self._http2.send_trailers(stream, OK_TRAILERS)
            self._close(stream)

    def _send_if_small(self, stream: int, response: Response) -> bool:
        if isinstance(response, Composite) and response.size > PIECE_BYTES:
            return False
        self._http2.send_body(stream, framed(response))
        self._flush_soon()
        return True

    async def _send_in_pieces(self, stream: int, response: Response) -> None:
        """Send one large message at the pace at which the client reads it."""
        assert isinstance(response, Composite)
        self._http2.send_body(stream, length_prefix(response.size))
        for piece in response.pieces():
            while self._http2.unsent_bytes(stream) > UNSENT_BYTES_MAX:
                unsent_bytes = self._http2.unsent_bytes(stream)
                await asyncio.wait([self._pause(stream)], timeout=STALLED_S)
                if self._http2.unsent_bytes(stream) == unsent_bytes:
                    self._http2.reset(stream)  # trailers would have to wait behind the data
                    raise CallFailed(StatusCode.UNAVAILABLE, "the client has stopped reading")
            self._http2.send_body(stream, piece)
        self._flush_soon()

    def _pause(self, stream: int) -> Future[None]:
        """Return a future that completes once the stream's unsent data is within the limit."""
        self._flush_soon()
        resumed = self._paused[stream] = self._loop.create_future()
        return resumed

    def _fail(self, stream: int, error: Exception) -> None:
        if not isinstance(error, CallFailed):
            self._loop.call_exception_handler(
                {"message": "gRPC handler failed", "exception": error}
            )
            error = CallFailed(StatusCode.INTERNAL, f"internal gateway error: {error!r}")
        elif isinstance(error, MalformedRequest):
            self._penalize(expel=self._share.record_malformed())
        trailers = failure_trailers(error)
        call = self._calls.get(stream)
        if call is not None and call.headers_sent:
            self._http2.send_trailers(stream, trailers)
        else:
            self._http2.send_headers(stream, (*RESPONSE_HEADERS, *trailers), is_last=True)
        self._close(stream)

    def _set_timer(self, deadline: float) -> None:
        if deadline < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = deadline
            self._timer = self._loop.call_at(deadline, self._on_timer)

    def _on_timer(self) -> None:
        """Fail the calls whose deadline has passed."""
        now = self._loop.time()
        for stream in [stream for stream, call in self._calls.items() if call.deadline <= now]:
            self._interrupt(stream, DEADLINE_EXCEEDED)
        self._timer_at = NEVER
        if self._calls:
            self._set_timer(
                max(
                    now + DEADLINE_RESOLUTION_S, min(call.deadline for call in self._calls.values())
                )
            )

    def _interrupt(self, stream: int, reason: CallFailed) -> None:
        """Fail a call and cancel its handler."""
        task = self._calls[stream].task
        self._fail(stream, reason)
        if task is not None:
            task.cancel()

    def _cancel(self, stream: int) -> None:
        """Cancel a call's handler without sending a response."""
        call = self._close(stream)
        if call is not None and call.task is not None:
            call.task.cancel()

    def _close(self, stream: int) -> OpenCall | None:
        """Stop tracking the call on an HTTP/2 stream. Return the call, or None if there is none.

        Response data that is already queued is still sent.
        """
        self._flush_soon()
        call = self._calls.pop(stream, None)
        if call is None:
            return None
        call.requests.discard()
        self._paused.pop(stream, None)
        if not self._calls:
            self._last_active = self._loop.time()
        return call

    def _acknowledge(self, stream: int, received_bytes: int) -> None:
        self._http2.acknowledge(stream, received_bytes)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Write queued response data to the socket, as far as HTTP/2 flow control allows.

        Handlers that were paused by backpressure resume once their data has been written.
        """
        self._is_flush_scheduled = False
        if self._transport.is_closing() or self._is_expelled:
            return
        try:
            while not self._is_socket_full and (data := self._http2.data_to_send(WRITE_BYTES)):
                self._transport.write(data)
        except Http2Error:
            self.abort()
            return
        if self._http2.is_finished:
            self._transport.close()
            return
        unsent_bytes = self._http2.buffered_bytes + self._transport.get_write_buffer_size()
        self._tracker.set_buffered(self, unsent_bytes + self._share.waiting_bytes)
        for stream in [*self._paused]:
            if self._http2.unsent_bytes(stream) <= UNSENT_BYTES_MAX:
                self._paused.pop(stream).set_result(None)


def _common_name(certificate: Mapping[str, Any]) -> str:
    """Return the common name in a client's TLS certificate, or "" if there is no verified name."""
    names = (field for part in certificate.get("subject", ()) for field in part)
    return next((value for kind, value in names if kind == "commonName"), "")
