"""Carries the calls of one gRPC connection to the methods that answer them, and the answers back.

All answers of a turn of the event loop leave in one write.
"""

import asyncio
from asyncio import Future, Task, TimerHandle, Transport
from collections.abc import Mapping
from contextlib import aclosing
from functools import partial
from typing import cast

from google.protobuf.message import Message

from ..calls import CallFailed, Context, Method, StatusCode, StreamMethod, UnaryMethod
from .bounds import ConnectionBounds
from .grpc import (
    NOT_GRPC_HEADERS,
    OK_TRAILERS,
    RESPONSE_HEADERS,
    failure_trailers,
    framed,
    read_headers,
)
from .http2 import BodyReceived, Http2Broken, Http2Connection, RequestOpened
from .requests import CallRequests
from .tls import name_in

UNSENT_BYTES_MAX = 262_144
"""Of one stream's answers; then its method waits until the client has read some."""

WRITE_BYTES = 262_144
"""Handed to the socket at once, until it takes no more."""

LATE_S_MAX = 0.01
"""A call ends at most so long after its time is over."""

NEVER = float("inf")

LATE = CallFailed(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
EMPTY = CallFailed(StatusCode.INTERNAL, "grpc: the request has no message")
STOPPED = CallFailed(StatusCode.UNAVAILABLE, "etcdserver: server stopped")


class OpenCall:
    """A call that is not answered to its end."""

    __slots__ = ("context", "due", "has_headers", "method", "requests", "task")

    def __init__(self, method: Method, context: Context, requests: CallRequests) -> None:
        self.method, self.context, self.requests = method, context, requests
        self.task: Task[None] | None = None
        self.due = NEVER
        self.has_headers = False  # its response has begun


class GrpcConnection(asyncio.Protocol):
    """One connection of a client."""

    def __init__(self, methods: Mapping[str, Method], bounds: ConnectionBounds) -> None:
        self._methods, self._bounds = methods, bounds
        self._loop = asyncio.get_running_loop()
        self._http2 = Http2Connection()
        self._calls: dict[int, OpenCall] = {}
        self._unread: dict[int, Future[None]] = {}  # for methods that wait for their reader
        self._is_flushing = self._is_full = False
        self._timer: TimerHandle | None = None  # one for all calls: most are answered before it
        self._timer_at = NEVER
        self.idle_since: float | None = self._loop.time()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The client is there."""
        self._transport = cast("Transport", transport)
        host, port, *_ = transport.get_extra_info("peername") or ("", 0)  # it may have gone
        self._peer = f"{host}:{port}"
        self._certified = name_in(transport.get_extra_info("peercert") or {})
        self._bounds.enter(self)

    def data_received(self, data: bytes) -> None:
        """Begin what the client asks, and end what it has given up."""
        try:
            for event in self._http2.receive(data):
                if isinstance(event, BodyReceived):
                    self._on_body(event)
                elif isinstance(event, RequestOpened):
                    self._on_request(event)
                else:
                    self._cancel(event.stream)
        except Http2Broken:
            self.abort()
        self._flush_soon()

    def pause_writing(self) -> None:
        """The client does not read."""
        self._is_full = True

    def resume_writing(self) -> None:
        """It reads again."""
        self._is_full = False
        self._flush_soon()

    def connection_lost(self, _: Exception | None) -> None:
        """End all that the client has asked."""
        self._bounds.leave(self)
        if self._timer is not None:
            self._timer.cancel()
        for stream in list(self._calls):
            self._cancel(stream)

    def abort(self) -> None:
        """Close the connection at once."""
        self._transport.abort()

    def leave(self) -> None:
        """Send the client elsewhere: streams end now, and the connection after its other calls."""
        self._http2.refuse_new_streams()
        for stream, call in list(self._calls.items()):
            if isinstance(call.method, StreamMethod):
                self._interrupt(stream, STOPPED)
        self._flush_soon()

    def _on_request(self, event: RequestOpened) -> None:
        stream = event.stream
        headers = read_headers(event.headers)
        if headers is None:
            self._http2.send_headers(stream, NOT_GRPC_HEADERS, is_last=True)
            return
        method = self._methods.get(headers.path)
        if method is None:
            sentence = f"unknown method {headers.path}"
            self._fail(stream, CallFailed(StatusCode.UNIMPLEMENTED, sentence))
            return
        requests = CallRequests(method.request, partial(self._acknowledge, stream))
        call = OpenCall(method, Context(headers.metadata, self._peer, self._certified), requests)
        self._calls[stream] = call
        self.idle_since = None
        if headers.timeout_s is not None:
            call.due = self._loop.time() + headers.timeout_s
            self._set_timer(call.due)
        if isinstance(method, StreamMethod):
            call.task = self._loop.create_task(self._answer_stream(stream, method, call))

    def _on_body(self, event: BodyReceived) -> None:
        stream, data, is_last = event
        call = self._calls.get(stream)
        if call is None:  # the rest of a request that is answered already
            self._http2.acknowledge(stream, len(data))
            return
        call.requests.add(data, is_last=is_last)
        if isinstance(call.method, StreamMethod) or call.task is not None:
            return
        try:
            request = call.requests.take()
        except CallFailed as failed:
            self._fail(stream, failed)
            return
        if request is not None:
            answer = self._answer(stream, call.method, request, call.context)
            call.task = self._loop.create_task(answer)
        elif is_last:
            self._fail(stream, EMPTY)

    async def _answer(
        self, stream: int, method: UnaryMethod, request: Message, context: Context
    ) -> None:
        try:
            answer = await method.answer(request, context)
        except Exception as error:  # noqa: BLE001 - a fault of one call must not end the others
            self._fail(stream, error)
        else:
            self._http2.send_headers(stream, RESPONSE_HEADERS)
            self._http2.send_body(stream, framed(answer))
            self._http2.send_trailers(stream, OK_TRAILERS)
            self._close(stream)

    async def _answer_stream(self, stream: int, method: StreamMethod, call: OpenCall) -> None:
        self._http2.send_headers(stream, RESPONSE_HEADERS)
        call.has_headers = True
        self._flush_soon()
        try:
            async with aclosing(method.answer(call.requests, call.context)) as answers:
                async for answer in answers:
                    self._http2.send_body(stream, framed(answer))
                    self._flush_soon()
                    if self._http2.unsent_bytes(stream) > UNSENT_BYTES_MAX:
                        self._unread[stream] = self._loop.create_future()
                        await self._unread[stream]
        except Exception as error:  # noqa: BLE001 - a fault of one call must not end the others
            self._fail(stream, error)
        else:
            self._http2.send_trailers(stream, OK_TRAILERS)
            self._close(stream)

    def _fail(self, stream: int, error: Exception) -> None:
        """Tell the client why its call has failed."""
        if not isinstance(error, CallFailed):
            self._loop.call_exception_handler({"message": "a call has failed", "exception": error})
            error = CallFailed(StatusCode.INTERNAL, f"the gateway has a fault: {error!r}")
        trailers = failure_trailers(error)
        call = self._calls.get(stream)
        if call is not None and call.has_headers:
            self._http2.send_trailers(stream, trailers)
        else:
            self._http2.send_headers(stream, (*RESPONSE_HEADERS, *trailers), is_last=True)
        self._close(stream)

    def _set_timer(self, due: float) -> None:
        if due < self._timer_at:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_at = due
            self._timer = self._loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        """End the calls whose time is over."""
        now = self._loop.time()
        for stream in [stream for stream, call in self._calls.items() if call.due <= now]:
            self._interrupt(stream, LATE)
        self._timer_at = NEVER
        if self._calls:
            self._set_timer(max(now + LATE_S_MAX, min(call.due for call in self._calls.values())))

    def _interrupt(self, stream: int, reason: CallFailed) -> None:
        """Fail a call whose method may be at work."""
        task = self._calls[stream].task
        self._fail(stream, reason)
        if task is not None:
            task.cancel()

    def _cancel(self, stream: int) -> None:
        """Nobody waits for the answer any more."""
        call = self._close(stream)
        if call is not None and call.task is not None:
            call.task.cancel()

    def _close(self, stream: int) -> OpenCall | None:
        """Forget a call, if it is open; what is sent on its stream still leaves."""
        self._flush_soon()
        call = self._calls.pop(stream, None)
        if call is None:
            return None
        call.requests.drop()
        self._unread.pop(stream, None)
        if not self._calls:
            self.idle_since = self._loop.time()
        return call

    def _acknowledge(self, stream: int, received_bytes: int) -> None:
        self._http2.acknowledge(stream, received_bytes)
        self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_flushing:
            self._is_flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Hand all that the client takes now to the socket."""
        self._is_flushing = False
        if self._transport.is_closing():
            return
        try:
            while not self._is_full and (data := self._http2.data_to_send(WRITE_BYTES)):
                self._transport.write(data)
        except Http2Broken:
            self.abort()
            return
        if self._http2.is_over:
            self._transport.close()
            return
        self._bounds.hold(self, self._http2.held_bytes + self._transport.get_write_buffer_size())
        for stream in [*self._unread]:
            if self._http2.unsent_bytes(stream) <= UNSENT_BYTES_MAX:
                self._unread.pop(stream).set_result(None)
