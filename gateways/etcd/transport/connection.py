"""Dispatches the calls on one gRPC connection to their handlers.

Responses produced in the same pass of the asyncio loop are batched into one socket write.
"""

import asyncio
from asyncio import Future, TimerHandle, Transport
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping
from contextlib import aclosing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Self, cast

from google.protobuf.message import Message

from ....config import join_endpoint, normalize_host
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
from ..composite import Composite, is_large
from ..wakeup import Wakeup
from .call_metrics import CallMetrics
from .fairness import BYTES_PER_CALL, PENALTY_S, FairShare, MalformedCount
from .grpc import (
    CONTENT_TYPE,
    NOT_GRPC_HEADERS,
    OK_TRAILERS,
    PREFIX_BYTES,
    RESPONSE_HEADERS,
    failure_trailers,
    framed,
    length_prefix,
    parse_message,
    parse_timeout,
    read_message,
)
from .http2 import Headers, Http2Connection, Http2Error
from .long_calls import LongCalls, is_long

UNSENT_BYTES_MAX = 262_144
"""A call is paused while more bytes than this are waiting to be sent on its stream."""

STALLED_S = 60.0
"""A call is reset if its client stops reading a large message for this long, to free its buffer."""

WRITE_BYTES = 262_144
"""The maximum size of one socket write."""

EARLY_WRITE_BYTES = 8_192
"""A stream writes at once when it has queued this much.

When one event goes to many streams, their clients then read while the others are still served.
"""

SLICE_BYTES = 8_192
"""How much input a connection processes at once. The rest waits for its next turn."""

HANDLER_BYTES = 8_192
"""The approximate memory of a call's tasks and state, once it has started."""

DEADLINE_RESOLUTION_S = 0.01
"""The minimum interval between scans for expired calls."""

NEVER = float("inf")

DEADLINE_EXCEEDED = CallFailed(StatusCode.DEADLINE_EXCEEDED, "context deadline exceeded")
MISSING_REQUEST = CallFailed(StatusCode.INTERNAL, "grpc: the request has no message")
SERVER_STOPPED = CallFailed(StatusCode.UNAVAILABLE, "etcdserver: server stopped")
TOO_MANY_LONG_CALLS = CallFailed(
    StatusCode.RESOURCE_EXHAUSTED,
    "this gateway has too many open streams and waiting calls; close some, or use another gateway",
)


@dataclass(slots=True, eq=False)
class OpenCall:
    """The state of a gRPC call in progress.

    Attributes:
        unread: The request bytes not yet decoded, nor acknowledged to HTTP/2 flow control.
        requests: Consumes the requests of a streaming call.
        size: The memory of the handler and its latest request, or 0 until the call has started.
        stream_bytes: For a long call, the memory of its HTTP/2 stream and headers.
        weight: How much of the connection's concurrency limit the call uses.
        work: The task that must be cancelled to stop the call.
    """

    stream: int
    method: Method
    context: Context
    started_ns: int
    is_long: bool
    unread: bytearray = field(default_factory=bytearray)
    requests: RequestStream | None = None
    size: int = 0
    stream_bytes: int = 0
    weight: int = 0
    work: Future[Any] | None = None
    deadline: float = NEVER
    headers_sent: bool = False


class RequestStream:
    """An async iterator over the request messages of a streaming call.

    Cancelling a wait for the next message does not lose it.

    Args:
        pop: Returns the next serialized message, or None if it has not fully arrived.
        message_type: The type of the messages.
    """

    def __init__(self, pop: Callable[[], bytes | None], message_type: type[Message]) -> None:
        self._pop = pop
        self._message_type = message_type
        self._read_bytes = 0  # since other tasks last ran
        self._has_data = Wakeup()
        self._is_complete = False

    def on_data(self, *, is_last: bool) -> None:
        """Wake the reader, because more of the request body has arrived."""
        self._is_complete = is_last
        self._has_data.notify()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        if self._read_bytes > SLICE_BYTES:  # millions of messages may have queued up
            self._read_bytes = 0
            await asyncio.sleep(0)
        while (message := self._pop()) is None:
            if self._is_complete:
                raise StopAsyncIteration
            self._read_bytes = 0
            await self._has_data.wait()
        self._read_bytes += PREFIX_BYTES + len(message)
        return parse_message(message, self._message_type)


class GrpcConnection(asyncio.Protocol):
    """The server side of one gRPC connection.

    Args:
        methods: The methods to serve, by path.
        tracker: Enforces the port's limits.
        fair_share: Shares the gateway between the port's connections.
        message_bytes_max: Returns the current size limit for one request message.
        metrics: Counts the calls and the traffic.
        long_calls: Limits the port's streams and blocking calls.
        has_certificate_login: Whether a client's certificate identifies a user.
    """

    def __init__(
        self,
        methods: Mapping[str, Method],
        tracker: ConnectionTracker,
        fair_share: FairShare,
        message_bytes_max: Callable[[], int],
        metrics: CallMetrics,
        *,
        long_calls: LongCalls,
        has_certificate_login: bool,
    ) -> None:
        self._methods, self._tracker, self._fair_share = methods, tracker, fair_share
        self._message_bytes_max = message_bytes_max
        self._metrics = metrics
        self._long_calls = long_calls
        self._has_certificate_login = has_certificate_login
        self._loop = asyncio.get_running_loop()
        self._http2 = Http2Connection()
        self._calls: dict[int, OpenCall] = {}
        # The requests of unary calls that wait for their turn. Decoding can multiply their size.
        self._waiting = OrderedDict[OpenCall, bytes]()
        self._calls_bytes = self._running_weight = 0
        self._paused: dict[int, Future[None]] = {}  # handlers paused by backpressure
        self._is_flush_scheduled = self._is_socket_full = False
        self._timer: TimerHandle | None = None  # one timer serves all call deadlines
        self._timer_at = NEVER
        self._unread = bytearray()  # reading is paused while there is any
        self._malformed = MalformedCount()
        self._is_reading_paused = False
        self._penalty_ends_at = 0.0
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
        certificate = transport.get_extra_info("peercert") if self._has_certificate_login else None
        self._identity = join_endpoint(normalize_host(host), port), _common_name(certificate or {})
        self._tracker.admit(self)

    def data_received(self, data: bytes) -> None:
        """Process HTTP/2 frames, which start calls, carry their requests or cancel them."""
        self._metrics.on_received(len(data))
        self._unread += data
        if not self._is_reading_paused:
            self._process_slice()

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
            self.on_stream_closed(stream)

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

    def on_request(self, stream: int, headers: Headers) -> None:
        """Open a call. A streaming call starts at once, a unary one when its request arrives."""
        metadata = dict(headers)
        if not metadata.get(b"content-type", b"").startswith(CONTENT_TYPE):
            self._http2.send_headers(stream, NOT_GRPC_HEADERS, is_last=True)
            return
        path = metadata.get(b":path", b"").decode("latin-1")
        method = self._methods.get(path)
        if method is None:
            self._fail(stream, CallFailed(StatusCode.UNIMPLEMENTED, f"unknown method {path:.200}"))
            return
        context, started_ns = Context(metadata, *self._identity), self._metrics.on_started(method)
        call = self._calls[stream] = OpenCall(stream, method, context, started_ns, is_long(method))
        if call.is_long:
            if not self._long_calls.has_room(method):
                self._fail(stream, TOO_MANY_LONG_CALLS)
                self._http2.close_after_headers(stream)
                return
            call.stream_bytes = self._http2.stream_bytes(stream)
            self._long_calls.charge(method, call.stream_bytes)
        timeout = metadata.get(b"grpc-timeout")
        if timeout and (timeout_s := parse_timeout(timeout)) is not None:
            call.deadline = self._loop.time() + timeout_s
            self._set_timer(call.deadline)
        if type(method) is StreamMethod:
            self._resize(call, HANDLER_BYTES)
            call.requests = RequestStream(partial(self._pop_request, call), method.request)
            call.work = self._loop.create_task(self._run_stream(call, method, call.requests))

    def on_body(self, stream: int, data: bytes, *, is_last: bool) -> None:
        """Add a chunk to a call's request body."""
        call = self._calls.get(stream)
        if call is None:  # the call has already ended
            self._http2.acknowledge(stream, len(data))
            return
        call.unread += data
        if call.requests is not None:
            call.requests.on_data(is_last=is_last)
        elif not call.size:
            try:
                request = self._pop_request(call)
            except CallFailed as error:
                self._fail(stream, error)
                return
            if request is not None:
                self._submit(call, request)
            elif is_last:
                self._fail(stream, MISSING_REQUEST)

    def on_stream_closed(self, stream: int) -> None:
        """Cancel the call on a stream, if it is still open, without sending a response."""
        if stream in self._calls:
            work = self._calls[stream].work
            self._close(stream, StatusCode.CANCELLED)
            if work is not None:
                work.cancel()

    def _process_slice(self) -> None:
        """Process some of the input, and read no more until the rest has had its turn."""
        if self._transport.is_closing() or self._is_expelled:
            self._pause_reading(is_paused=True)
            return
        if (penalty_s := self._penalty_ends_at - self._loop.time()) > 0:
            self._loop.call_later(penalty_s, self._process_slice)
        else:
            self._process(bytes(self._unread[:SLICE_BYTES]))
            del self._unread[:SLICE_BYTES]
            if self._unread:
                self._fair_share.add(self, self._process_slice)
        self._pause_reading(is_paused=bool(self._unread))

    def _process(self, data: bytes) -> None:
        try:
            self._http2.receive(data, self)
        except Http2Error:
            self._penalize(expel=True)
        except Exception as error:  # noqa: BLE001 - a bug must not stop other connections
            self._loop.call_exception_handler({"message": "gRPC input failed", "exception": error})
            self.abort()
        self._start_waiting_calls()
        self._flush_soon()

    def _penalize(self, *, expel: bool) -> None:
        """Stop reading from a misbehaving client for `PENALTY_S`.

        With `expel`, the connection is closed after the pause. Closing it immediately would let the
        client reconnect without delay.
        """
        self._penalty_ends_at = self._loop.time() + PENALTY_S
        if expel and not self._is_expelled:
            self._is_expelled = True
            self._tracker.count_drop(MALFORMED)
            self._loop.call_later(PENALTY_S, self.abort)

    def _pause_reading(self, *, is_paused: bool) -> None:
        if is_paused != self._is_reading_paused and not self._transport.is_closing():
            self._is_reading_paused = is_paused
            if is_paused:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()

    def _pop_request(self, call: OpenCall) -> bytes | None:
        if not call.unread:
            return None
        request, end = read_message(call.unread, self._message_bytes_max(), call.context.metadata)
        if request is not None:
            del call.unread[:end]
            self._http2.acknowledge(call.stream, end)
            self._resize(call, HANDLER_BYTES + len(request))
            self._flush_soon()
        return request

    def _resize(self, call: OpenCall, size: int) -> None:
        growth = size - call.size
        call.size = size
        self._calls_bytes += growth
        if call.is_long:
            self._long_calls.charge(call.method, growth)

    def _submit(self, call: OpenCall, request: bytes) -> None:
        assert isinstance(call.method, UnaryMethod)
        if call.method.may_block:
            self._start(call, request)
        else:  # reading continues meanwhile, so that cancellations and lease renewals get through
            self._waiting[call] = request

    def _start_waiting_calls(self) -> None:
        running_max = self._fair_share.on_call(self) if self._waiting else 0
        while self._waiting and self._running_weight < running_max:
            call, request = self._waiting.popitem(last=False)
            call.weight = 1 + len(request) // BYTES_PER_CALL
            self._running_weight += call.weight
            self._start(call, request)

    def _start(self, call: OpenCall, request: bytes) -> None:
        call.work = self._loop.create_task(self._run_unary(call, request))

    async def _run_unary(self, call: OpenCall, serialized: bytes) -> None:
        assert isinstance(call.method, UnaryMethod)
        try:
            request = parse_message(serialized, call.method.request)
            del serialized
            response = await call.method.handler(request, call.context)
            if is_large(response):
                self._release(call)  # a client may read its responses in any order
                with self._responding(call):
                    await self._send_in_pieces(call.stream, response)
            else:
                self._http2.respond(call.stream, RESPONSE_HEADERS, framed(response), OK_TRAILERS)
                self._close(call.stream)
        except Exception as error:  # noqa: BLE001 - a bug in one call must not affect others
            if call.stream in self._calls:  # otherwise the cleanup of a cancelled handler failed
                self._fail(call.stream, error)

    def _release(self, call: OpenCall) -> None:
        """Remove a call from the concurrency limit, whether it is waiting or running."""
        self._running_weight -= call.weight
        call.weight = 0
        if self._waiting:
            self._waiting.pop(call, None)
            self._start_waiting_calls()

    async def _run_stream(
        self, call: OpenCall, method: StreamMethod, requests: RequestStream
    ) -> None:
        with self._responding(call):
            async with aclosing(method.handler(requests, call.context)) as responses:
                async for response in responses:
                    if is_large(response):
                        await self._send_in_pieces(call.stream, response)
                    else:
                        self._http2.send_body(call.stream, framed(response))
                        self._flush_soon()
                    del response  # an idle stream must not keep its spooled data alive
                    if (unsent_bytes := self._http2.unsent_bytes(call.stream)) > UNSENT_BYTES_MAX:
                        await self._pause(call.stream)
                    elif unsent_bytes >= EARLY_WRITE_BYTES:
                        self._flush()

    @contextmanager
    def _responding(self, call: OpenCall) -> Iterator[None]:
        """Send a call's headers before the `with` body, and its status after it."""
        self._http2.send_headers(call.stream, RESPONSE_HEADERS)
        call.headers_sent = True
        self._flush_soon()
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a bug in one call must not affect others
            self._fail(call.stream, error)
        else:
            self._http2.send_trailers(call.stream, OK_TRAILERS)
            self._close(call.stream)

    async def _send_in_pieces(self, stream: int, response: Composite[Any]) -> None:
        """Send one large message at the pace at which the client reads it."""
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
            self._penalize(expel=self._malformed.add())
        trailers = failure_trailers(error)
        call = self._calls.get(stream)
        if call is not None and call.headers_sent:
            self._http2.send_trailers(stream, trailers)
        else:
            self._http2.send_headers(stream, (*RESPONSE_HEADERS, *trailers), is_last=True)
        self._close(stream, error.code)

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
        work = self._calls[stream].work
        self._fail(stream, reason)
        if work is not None:
            work.cancel()

    def _close(self, stream: int, code: StatusCode = StatusCode.OK) -> None:
        """Stop tracking the call on a stream. Response data that is queued is still sent."""
        self._flush_soon()
        call = self._calls.pop(stream, None)
        if call is None:
            return
        self._metrics.on_handled(call.method, call.started_ns, code)
        if call.unread:
            self._http2.acknowledge(stream, len(call.unread))
            call.unread.clear()
        self._calls_bytes -= call.size
        if call.is_long:
            self._long_calls.charge(call.method, -(call.size + call.stream_bytes))
        self._release(call)
        call.work = call.requests = None  # they refer back to the call
        self._paused.pop(stream, None)
        if not self._calls:
            self._last_active = self._loop.time()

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
                self._metrics.on_sent(len(data))
        except Http2Error:
            self.abort()
            return
        if self._http2.is_finished:
            self._transport.close()
            return
        self._http2.deliver_events(self)
        buffered_bytes = self._http2.buffered_bytes + self._transport.get_write_buffer_size()
        open_bytes = self._http2.streams_bytes + self._calls_bytes
        self._tracker.set_buffered(self, buffered_bytes + open_bytes)
        for stream in [*self._paused]:
            if self._http2.unsent_bytes(stream) <= UNSENT_BYTES_MAX:
                self._paused.pop(stream).set_result(None)


def _common_name(certificate: Mapping[str, Any]) -> str:
    """Return the common name in a client's TLS certificate, or "" if there is no verified name."""
    names = (name for part in certificate.get("subject", ()) for name in part)
    return next((value for kind, value in names if kind == "commonName"), "")
