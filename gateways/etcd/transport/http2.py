"""The server's side of an HTTP/2 connection without I/O: bytes in, events and bytes out.

This is the only file that knows the library behind it (decision 0027).
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

import ngh2
from ngh2 import Setting

from .authority import FirstRequest

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The first bytes of every client that speaks HTTP/2 without asking first."""

STREAMS_MAX = 4096
"""Open streams of one connection: a client must wait with further ones."""

STREAM_WINDOW_BYTES = 4_194_304
"""What a client may send on a stream before the server has taken it: more than one request has."""

CONNECTION_WINDOW_BYTES = 1_073_741_824
"""The same for all streams together: so much that a stream never waits for another one."""

HEADERS_BYTES_MAX = 16_384
HEADERS_MAX = 128
"""Of one request; more end the connection, as its compression could not go on."""

RESETS = (10_000, 500)
"""A client may reset so many streams, and so many more each second; more end the connection."""

Headers = Iterable[tuple[bytes, bytes]]


class RequestOpened(NamedTuple):
    """A client has opened a stream."""

    stream: int
    headers: tuple[tuple[bytes, bytes], ...]


class BodyReceived(NamedTuple):
    """A part of a request's body; acknowledge it, or the client stops sending."""

    stream: int
    data: bytes
    is_last: bool


class StreamEnded(NamedTuple):
    """Both sides are done with a stream, or one of them has reset it."""

    stream: int


class Http2Broken(Exception):  # noqa: N818 - named as one says it
    """The client broke the protocol, or a bound: close the connection."""


class Http2Connection:
    """One connection; what is sent on a stream that has ended is dropped."""

    def __init__(self) -> None:
        configuration = ngh2.Configuration(
            auto_window_update=False,
            max_inbound_header_list_size=HEADERS_BYTES_MAX,
            max_inbound_header_count=HEADERS_MAX,
            stream_reset_rate_limit=RESETS,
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
        self._first_request = FirstRequest()

    def receive(self, data: bytes) -> Iterator[RequestOpened | BodyReceived | StreamEnded]:
        """What these bytes of the client tell."""
        try:
            self._connection.receive_data(self._first_request.feed(data))
        except ngh2.NGH2Error as error:
            raise Http2Broken(str(error)) from None
        for event in self._connection.events():
            if isinstance(event, ngh2.DataReceived):
                self._unacknowledged_bytes += len(event.data)
                yield BodyReceived(event.stream_id, event.data, event.end_stream)
            elif isinstance(event, ngh2.RequestReceived):
                yield RequestOpened(event.stream_id, event.headers)
                if event.end_stream:
                    yield BodyReceived(event.stream_id, b"", is_last=True)
            elif isinstance(event, ngh2.TrailersReceived):
                yield BodyReceived(event.stream_id, b"", is_last=True)
            elif isinstance(event, ngh2.StreamClosed):
                yield StreamEnded(event.stream_id)

    def acknowledge(self, stream: int, received_bytes: int) -> None:
        """Let the client send as many bytes more."""
        self._unacknowledged_bytes -= received_bytes
        with suppress(ngh2.NGH2Error, ValueError):
            self._connection.acknowledge_received_data(received_bytes, stream)

    def send_headers(self, stream: int, headers: Headers, *, is_last: bool = False) -> None:
        """Begin a response; if is_last, it has no body."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_response(stream, headers, end_stream=is_last)

    def send_body(self, stream: int, data: bytes) -> None:
        """Send more of its body."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_data(stream, data)

    def send_trailers(self, stream: int, headers: Headers) -> None:
        """End a response."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_trailers(stream, headers)

    def refuse_new_streams(self) -> None:
        """Tell the client to go elsewhere with new requests; those that are open go on."""
        with suppress(ngh2.NGH2Error):
            self._connection.send_goaway()

    def unsent_bytes(self, stream: int) -> int:
        """What waits because the client takes no more of this stream now."""
        return self._connection.queued_body_size(stream)

    @property
    def held_bytes(self) -> int:
        """What waits in both directions, on all streams."""
        return self._unacknowledged_bytes + self._connection.queued_body_size()

    def data_to_send(self, bytes_max: int) -> bytes:
        """The next bytes for the client; empty if there are none, or it takes no more now."""
        try:
            return self._connection.data_to_send(bytes_max)
        except ngh2.NGH2Error as error:
            raise Http2Broken(str(error)) from None

    @property
    def is_over(self) -> bool:
        """Whether nothing can follow any more."""
        return not (self._connection.want_read or self._connection.want_write)
