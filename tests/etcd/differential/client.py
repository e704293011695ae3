"""A minimal etcd gRPC client that returns responses unchanged and never retries."""

import socket
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import ngh2
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from kvorum.gateways.etcd.services.table import SERVICES
from kvorum.gateways.etcd.transport.grpc import PREFIX_BYTES, framed

TIMEOUT_S = 20.0

READ_BYTES = 65_536


class Failure(NamedTuple):
    """A gRPC status code and its error message."""

    code: int
    message: str


class Call:
    """An RPC and the responses that it has received."""

    def __init__(self, connection: EtcdConnection, stream: int, response: type[Message]) -> None:
        self._connection, self._stream, self._response_type = connection, stream, response
        self._body = b""
        self.messages: list[Any] = []
        self.status: Failure | None = None
        """The final status; its code is 0 on success."""

    def send(self, request: Message) -> None:
        self._connection.send(self._stream, request)

    def until(self, condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> bool:
        """Read until the condition holds. Return False on timeout."""
        return self._connection.read(condition, timeout_s)

    def add(self, data: bytes) -> None:
        """Decode more of the response body."""
        self._body += data
        while len(self._body) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(self._body[1:PREFIX_BYTES], "big")
            if len(self._body) < end:
                return
            self.messages.append(self._response_type.FromString(self._body[PREFIX_BYTES:end]))
            self._body = self._body[end:]


class EtcdConnection:
    """An HTTP/2 connection. It is not thread-safe."""

    def __init__(self, endpoint: str) -> None:
        host, _, port = endpoint.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._http2 = ngh2.Connection(ngh2.Role.CLIENT)
        self._http2.initiate_connection()
        self._calls: dict[int, Call] = {}

    def unary(self, name: str, request: Message, token: str = "") -> Any:  # noqa: ANN401
        """Call a method such as "KV/Range", and return its response or a Failure.

        The responses of a streaming method are merged into one.
        """
        call = self.begin(name, token)
        self._http2.send_data(call._stream, framed(request), end_stream=True)
        self._flush()
        call.until(lambda: call.status)
        assert call.status, f"{name} got no response"
        for later in call.messages[1:]:
            call.messages[0].MergeFrom(later)
        return call.status if call.status.code else call.messages[0]

    def begin(self, name: str, token: str = "") -> Call:
        """Open a stream."""
        service, _, method = name.partition("/")
        descriptor = SERVICES[service].methods_by_name[method]
        headers = [
            (b":method", b"POST"),
            (b":scheme", b"http"),
            (b":path", f"/{descriptor.containing_service.full_name}/{method}".encode()),
            (b":authority", b"etcd"),
            (b"content-type", b"application/grpc"),
            (b"te", b"trailers"),
        ]
        if token:
            headers.append((b"token", token.encode()))
        stream = self._http2.send_request(headers)
        call = self._calls[stream] = Call(self, stream, GetMessageClass(descriptor.output_type))
        return call

    def send(self, stream: int, request: Message) -> None:
        self._http2.send_data(stream, framed(request))
        self._flush()

    def finish(self, call: Call) -> None:
        """Close the request side of a stream."""
        self._http2.send_data(call._stream, b"", end_stream=True)
        self._flush()

    def read(self, condition: Callable[[], object], timeout_s: float) -> bool:
        """Receive data until the condition holds. Return False on timeout."""
        self._socket.settimeout(timeout_s)
        while not condition():
            try:
                data = self._socket.recv(READ_BYTES)
            except TimeoutError:
                return False
            assert data, "the server has closed the connection"
            self._http2.receive_data(data)
            for event in self._http2.events():
                self._on_event(event)
            self._flush()
        return True

    def close(self) -> None:
        self._socket.close()

    def _on_event(self, event: ngh2.Event) -> None:
        if isinstance(event, ngh2.DataReceived):
            self._calls[event.stream_id].add(event.data)
        elif isinstance(event, ngh2.TrailersReceived) or (
            isinstance(event, ngh2.ResponseReceived) and event.end_stream
        ):
            headers = dict(event.headers)
            code, message = int(headers[b"grpc-status"]), headers.get(b"grpc-message", b"").decode()
            self._calls[event.stream_id].status = Failure(code, message)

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
    "hash_revision",
    "rev",
}
"""Fields that hold revisions."""

IGNORED = {"cluster_id", "member_id", "raft_term", "remaining_bytes", "TTL"}
"""Fields that are left out. A lease's `grantedTTL` is still compared."""

MASKED = {
    *(
        "dbSize",
        "dbSizeInUse",
        "dbSizeQuota",
        "leader",
        "raftIndex",
        "raftTerm",
        "raftAppliedIndex",
    ),
    *("authRevision", "blob", "hash", "members", "token"),
}
"""Fields whose values differ between two clusters. Only their presence is compared."""


def shifted[AnyMessage: Message](message: AnyMessage, base: int) -> AnyMessage:
    """Return a copy of a request with `base` added to its positive revisions."""
    copy = type(message)()
    copy.CopyFrom(message)
    for part in _parts(copy):
        for field, value in part.ListFields():
            if field.name in REVISIONS and value > 0:
                setattr(part, field.name, value + base)
    return copy


def normalize(response: Message | Failure, base: int) -> Failure | dict[str, Any]:
    """Convert a response to a comparable dict, with revisions relative to `base`."""
    if isinstance(response, Failure):
        return response
    fields: dict[str, Any] = {}
    for field, value in response.ListFields():
        if field.name in IGNORED:
            continue
        if field.name in MASKED:
            fields[field.name] = "set"
        elif field.name in REVISIONS:
            fields[field.name] = value - base
        elif field.message_type is None:
            fields[field.name] = list(value) if field.is_repeated else value
        elif field.is_repeated:
            fields[field.name] = [normalize(each, base) for each in value]
        else:
            fields[field.name] = normalize(value, base)
    fields.get("keys", []).sort()  # etcd lists the keys of a lease in a random order
    for kv in fields.get("kvs", []):
        if "value" not in kv:  # with `keys_only`, etcd omits the lease
            kv.pop("lease", None)
    return fields


def _parts(message: Message) -> Iterator[Message]:
    """Yield a message and all messages nested in it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                yield from _parts(each)
