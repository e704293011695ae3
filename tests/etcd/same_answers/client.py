"""A client of etcd's API that shows each answer as it came, without help or second tries."""

import socket
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, TypeVar

import ngh2
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvorum.gateways.etcd.services.table import SERVICES
from kvorum.gateways.etcd.transport.grpc import PREFIX_BYTES, framed

AnyMessage = TypeVar("AnyMessage", bound=Message)

WITHIN_S = 20.0
"""For an answer: the machine may be busy."""

READ_BYTES = 65_536


class Failure(NamedTuple):
    """How a call has failed."""

    code: int
    sentence: str


class Call:
    """One call: what has come of its answer."""

    def __init__(self, connection: "EtcdConnection", stream: int, answer: type[Message]) -> None:
        self._connection, self._stream, self._answer = connection, stream, answer
        self._body = b""
        self.messages: list[Any] = []
        self.ended: Failure | None = None
        """With code 0, if it has ended well."""

    def send(self, request: Message) -> None:
        """One more request of a stream."""
        self._connection.send(self._stream, request)

    def until(self, condition: Callable[[], object], within_s: float = WITHIN_S) -> bool:
        """Read until it holds; False if it does not in time."""
        return self._connection.read(condition, within_s)

    def add(self, data: bytes) -> None:
        """More of the body has come."""
        self._body += data
        while len(self._body) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(self._body[1:PREFIX_BYTES], "big")
            if len(self._body) < end:
                return
            self.messages.append(self._answer.FromString(self._body[PREFIX_BYTES:end]))
            self._body = self._body[end:]


class EtcdConnection:
    """One connection, for one thread."""

    def __init__(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), WITHIN_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self._http2.initiate_connection()
        self._calls: dict[int, Call] = {}

    def ask(self, name: str, request: Message, token: str = "") -> Any:  # noqa: ANN401 - as named
        """The answer to a call such as "KV/Range", or its failure."""
        call = self.begin(name, token)
        self._http2.send_data(call._stream, framed(request), end_stream=True)
        self._flush()
        call.until(lambda: call.ended)
        assert call.ended, f"{name} is not answered"
        return call.ended if call.ended.code else call.messages[0]

    def begin(self, name: str, token: str = "") -> Call:
        """Open a stream, for any number of requests and answers."""
        service, _, method = name.partition("/")
        described = SERVICES[service].methods_by_name[method]
        headers = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", f"/{described.containing_service.full_name}/{method}".encode()),
            (b":authority", b"etcd"),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        ]
        if token:
            headers.append((b"token", token.encode()))
        stream = self._http2.send_request(headers)
        call = self._calls[stream] = Call(self, stream, GetMessageClass(described.output_type))
        return call

    def send(self, stream: int, request: Message) -> None:
        """One more request."""
        self._http2.send_data(stream, framed(request))
        self._flush()

    def finish(self, call: Call) -> None:
        """There are no more requests."""
        self._http2.send_data(call._stream, b"", end_stream=True)
        self._flush()

    def read(self, condition: Callable[[], object], within_s: float) -> bool:
        """Take what comes until the condition holds; False if it does not in time."""
        self._socket.settimeout(within_s)
        while not condition():
            try:
                data = self._socket.recv(READ_BYTES)
            except TimeoutError:
                return False
            assert data, "the server has closed the connection"
            self._http2.receive_data(data)
            for event in self._http2.events():
                self._take(event)
            self._flush()
        return True

    def close(self) -> None:
        """Leave."""
        self._socket.close()

    def _take(self, event: ngh2.Event) -> None:
        if isinstance(event, ngh2.DataReceived):
            self._calls[event.stream_id].add(event.data)
        elif isinstance(event, ngh2.TrailersReceived) or (
            isinstance(event, ngh2.ResponseReceived) and event.end_stream
        ):
            found = dict(event.headers)
            code, sentence = int(found[b"grpc-status"]), found.get(b"grpc-message", b"").decode()
            self._calls[event.stream_id].ended = Failure(code, sentence)

    def _flush(self) -> None:
        self._socket.sendall(self._http2.data_to_send())


REVISIONS = {
    "revision",
    "start_revision",
    "create_revision",
    "mod_revision",
    "compact_revision",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
    "rev",
}
"""Fields that count from the first change of a store."""

UNORDERED = {"leases", "keys"}
"""etcd 3.4 lists these in a random order."""

OWN = {"cluster_id", "member_id", "raft_term", "TTL"}
"""What may differ between two clusters; leases have a grantedTTL, too."""


def shifted(message: AnyMessage, base: int) -> AnyMessage:
    """The same request, with its revisions counted from this one on; 0 and below have a meaning."""
    copy = type(message)()
    copy.CopyFrom(message)
    for part in _parts(copy):
        for field, value in part.ListFields():
            if field.name in REVISIONS and value > 0:
                setattr(part, field.name, value + base)
    return copy


def told(answer: Message | Failure, base: int) -> Failure | dict[str, Any]:
    """What an answer says, without what may differ; its revisions count from this one on."""
    if isinstance(answer, Failure):
        return answer
    found: dict[str, Any] = {}
    for field, value in answer.ListFields():
        if field.name in OWN:
            continue
        if field.name in REVISIONS:
            found[field.name] = value - base
        elif field.message_type is None:
            found[field.name] = list(value) if field.is_repeated else value
        elif field.is_repeated:
            found[field.name] = [told(each, base) for each in value]
        else:
            found[field.name] = told(value, base)
    for name in UNORDERED & found.keys():
        found[name].sort(key=str)
    return found


def _parts(message: Message) -> Iterator[Message]:
    """This message, and all in it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                yield from _parts(each)
