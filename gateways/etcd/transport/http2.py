"""The server side of an HTTP/2 connection. Sans-IO: it turns bytes into requests and back.

This is the only module that imports the HTTP/2 library (decision 0032).
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from typing import Protocol

import ngh2
from ngh2 import Setting

from ....messages.client import VALUE_BYTES_LIMIT
from .authority import AuthorityRewriter

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The connection preface that every HTTP/2 client sends first."""

STREAMS_MAX = 4096
"""The maximum number of concurrent streams per connection."""

STREAM_WINDOW_BYTES = 2 * (VALUE_BYTES_LIMIT + 1_048_576)
"""The flow control window of a stream.

A request is acknowledged only once it is complete, and nghttp2 reopens the window only once half of
it is acknowledged. The largest request must therefore fit into half of the window.
"""

CONNECTION_WINDOW_BYTES = 1_073_741_824
"""The flow control window of a connection, large enough that streams do not block each other."""

HEADERS_BYTES_MAX = 16_384
HEADERS_MAX = 128
"""The limits on the number and size of a request's headers.

Exceeding either closes the connection, because its HPACK decoder state would be out of sync.
"""

STREAM_BYTES, HEADER_BYTES = 1_024, 128
"""The approximate memory of an open stream, and of each of its headers besides the text."""

RESET_RATE_LIMIT = (10_000, 500)
"""The rate limit on stream resets, as (burst, per second). Exceeding it closes the connection."""

Headers = Iterable[tuple[bytes, bytes]]


class Receiver(Protocol):
    """Handles what a client sends on its streams."""

    def on_request(self, stream: int, headers: Headers) -> None:
        """Handle a new stream."""

    def on_body(self, stream: int, data: bytes, *, is_last: bool) -> None:
        """Handle a chunk of a request body.

        The receiver must call the connection's `acknowledge` for these bytes, to reopen the HTTP/2
        flow control window.
        """

    def on_stream_closed(self, stream: int) -> None:
        """Handle a stream that was closed by both sides or reset by either."""


class Http2Error(Exception):
    """The client violated the protocol or exceeded a limit. The connection must be closed."""


class Http2Connection:
    """The protocol state of one connection. Data sent on a closed stream is silently dropped.

    Attributes:
        streams_bytes: The memory of the open streams and their headers. A client can repeat
            kilobytes of headers by sending a few bytes that refer to earlier ones.
    """

    def __init__(self) -> None:
        configuration = ngh2.Configuration(
            auto_window_update=False,
            max_inbound_header_list_size=HEADERS_BYTES_MAX,
            max_inbound_header_count=HEADERS_MAX,
            stream_reset_rate_limit=RESET_RATE_LIMIT,
        )
        settings = {
            Setting.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
            Setting.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            Setting.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
        }
        self._connection = ngh2.Connection(ngh2.Role.SERVER, configuration)
        self._connection.initiate_connection(settings)
        self._connection.set_local_window_size(CONNECTION_WINDOW_BYTES)
        self._unacknowledged_bytes = 0
        self._stream_bytes: dict[int, int] = {}
        self.streams_bytes = 0
        self._closing: set[int] = set()
        self._authority_rewriter = AuthorityRewriter()

    def receive(self, data: bytes, receiver: Receiver) -> None:
        """Process bytes from the client, and pass the resulting events to `receiver`.

        Raises:
            Http2Error: The client violated the protocol or exceeded a limit.
        """
        try:
            self._connection.receive_data(self._authority_rewriter.feed(data))
        except ngh2.NGH2Error as error:
            raise Http2Error(str(error)) from None
        self.deliver_events(receiver)

    def deliver_events(self, receiver: Receiver) -> None:
        """Pass pending events to `receiver`. Sending causes some too, when it closes streams."""
        for event in self._connection.events():
            if type(event) is ngh2.DataReceived:
                body = event.data
                self._unacknowledged_bytes += len(body)
                receiver.on_body(event.stream_id, body, is_last=event.end_stream)
            elif type(event) is ngh2.RequestReceived:
                headers = event.headers
                text_bytes = sum(map(len, chain.from_iterable(headers)))
                size = STREAM_BYTES + HEADER_BYTES * len(headers) + text_bytes
                self._stream_bytes[event.stream_id] = size
                self.streams_bytes += size
                receiver.on_request(event.stream_id, headers)
                if event.end_stream:
                    receiver.on_body(event.stream_id, b"", is_last=True)
            elif type(event) is ngh2.StreamClosed:
                self.streams_bytes -= self._stream_bytes.pop(event.stream_id, 0)
                self._closing.discard(event.stream_id)
                receiver.on_stream_closed(event.stream_id)
            elif type(event) is ngh2.TrailersReceived:
                receiver.on_body(event.stream_id, b"", is_last=True)

    def acknowledge(self, stream: int, received_bytes: int) -> None:
        """Reopen the flow control window by `received_bytes`, so that the client can send more."""
        self._unacknowledged_bytes -= received_bytes
        try:  # `suppress` would cost more than the call, here and in the other frequent methods
            self._connection.acknowledge_received_data(received_bytes, stream)
        except ngh2.NGH2Error, ValueError:
            return

    def respond(self, stream: int, headers: Headers, body: bytes, trailers: Headers) -> None:
        """Queue a complete response."""
        try:
            self._connection.send_response(stream, headers)
            self._connection.send_data(stream, body)
            self._connection.send_trailers(stream, trailers)
        except ngh2.NGH2Error:
            return

    def send_headers(self, stream: int, headers: Headers, *, is_last: bool = False) -> None:
        """Queue response headers. If `is_last` is set, they also end the stream."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_response(stream, headers, end_stream=is_last)

    def send_body(self, stream: int, data: bytes) -> None:
        """Queue a chunk of the response body."""
        try:
            self._connection.send_data(stream, data)
        except ngh2.NGH2Error:
            return

    def send_trailers(self, stream: int, headers: Headers) -> None:
        """Queue trailers, which end the stream."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_trailers(stream, headers)

    def reset(self, stream: int) -> None:
        """End a stream with an error at once, and drop its unsent data."""
        with suppress(ngh2.NGH2Error):
            self._connection.reset_stream(stream, ngh2.ErrorCode.INTERNAL_ERROR)

    def close_after_headers(self, stream: int) -> None:
        """Free a stream whose response has only headers, even if the client keeps its side open."""
        self._closing.add(stream)

    def refuse_new_streams(self) -> None:
        """Queue a GOAWAY frame. Streams that are already open continue."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_goaway()

    def stream_bytes(self, stream: int) -> int:
        """Return the memory of an open stream and its headers."""
        return self._stream_bytes[stream]

    def unsent_bytes(self, stream: int) -> int:
        """Return how many response bytes are queued on a stream."""
        return self._connection.queued_body_size(stream)

    @property
    def buffered_bytes(self) -> int:
        """The total size of unacknowledged request data and queued response data."""
        return self._unacknowledged_bytes + self._connection.queued_body_size()

    def data_to_send(self, bytes_max: int) -> bytes:
        """Return up to `bytes_max` bytes to write; empty if idle or blocked by flow control."""
        try:
            data = self._connection.data_to_send(bytes_max)
            if self._closing and not data:  # an earlier reset would discard the queued headers
                self._reset_closing_streams()
                data = self._connection.data_to_send(bytes_max)
        except ngh2.NGH2Error as error:
            raise Http2Error(str(error)) from None
        return data

    @property
    def is_finished(self) -> bool:
        """Whether the connection has nothing left to read or write and can be closed."""
        return not (self._connection.want_read or self._connection.want_write)

    def _reset_closing_streams(self) -> None:
        for stream in self._closing:
            with suppress(ngh2.NGH2Error):
                self._connection.reset_stream(stream, ngh2.ErrorCode.NO_ERROR)
        self._closing.clear()
