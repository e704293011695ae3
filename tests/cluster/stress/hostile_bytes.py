"""Generators of random, malformed and oversized input for each of a node's protocols.

Each generator yields the chunks to send over one connection. The same seed gives the same bytes.
"""

import json
from collections.abc import Callable, Iterator
from random import Random
from typing import Any, get_args, get_origin, get_type_hints

from kvorum.kv.commands import COMMANDS, TRANSACTION
from kvorum.kv.commands.alarms import SetAlarm
from kvorum.kv.commands.command import Bound, Key, Name, Signed, SpaceName, Value
from kvorum.kv.commands.imports import BeginImport
from kvorum.kv.commands.members import MoveLeader, RemoveMember
from kvorum.kv.commands.spec import Kind
from kvorum.messages.client import (
    ClientReply,
    ClientRequest,
    Login,
    OpenSession,
    Operation,
    WriteRequest,
)
from kvorum.messages.client_codec import TAGS, encode
from kvorum.messages.codec import INTEGER_MAX

NUMBERS = (0, 1, 2, 3, 7, 255, 2**31, 2**32, 2**62, 2**63 - 1, 2**63, 2**64 - 1, -1, -(2**63))
BYTES = (b"", b"\0", b"a", b"b/1", b"\xff" * 501, b"12", bytes(5000))
WRONG_TYPES: tuple[Any, ...] = (
    None,
    True,
    False,
    -0.5,
    float("nan"),
    float("inf"),
    "",
    "é",
    "x" * 2000,
    (),
    ((),),
    {},
)

NESTING_MAX = 3
FRAMES = 200
"""The average number of frames per connection."""

DISRUPTIVE_COMMANDS: set[type[Any]] = {BeginImport, MoveLeader, RemoveMember, SetAlarm}
"""Admin commands that would succeed, and disrupt the cluster, with authentication disabled."""

ZMTP_SIGNATURE = b"\xff" + bytes(7) + b"\x01\x7f"
ZMTP_GREETING = (ZMTP_SIGNATURE + b"\x03\x01NULL").ljust(64, b"\0")
ZMTP_READY = b"\x04\x1c\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"

HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

SERVICES = {
    "KV": ("Range", "Put", "DeleteRange", "Txn", "Compact"),
    "Watch": ("Watch",),
    "Lease": ("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"),
    "Cluster": ("MemberList", "Nothing"),
    "Maintenance": ("Status", "Hash", "HashKV", "Alarm", "Defragment"),
}
"""The methods of etcd's API, except administrative ones."""

PATHS = (
    *("/", "/index.html", "/metrics", "/livez", "/readyz", "/api/live", "/api/keys", "/api/key"),
    *(
        "/../../etc/passwd",
        "/%2e%2e/%2e%2e/cluster.key",
        "//[",
        "http://[::1",
        "*",
        "/api/nodes//x",
    ),
    *("/version", "/v3/kv/range", "/v3/kv/put", "/v3/kv/txn", "/v3/watch", "/v3/lease/grant"),
    *("/api/replay?event=x", "/api/keys?limit=-1", "/api/key?key=%%%", "/\\..\\member"),
)


def handshakes(random: Random) -> Iterator[bytes]:
    """Yield an invalid or incomplete ZMTP handshake."""
    greeting = bytearray(ZMTP_GREETING)
    for _ in range(random.randrange(4)):
        greeting[random.randrange(64)] = random.randrange(256)
    yield bytes(greeting[: random.choice((64, 64, 64, random.randrange(65)))])
    for _ in range(random.randrange(5)):
        body = random.choice(
            (
                ZMTP_READY[2:],
                b"\x05HELLO" + random.randbytes(random.choice((0, 194, 194, 300))),
                b"\x08INITIATE" + random.randbytes(random.randrange(400)),
                b"\x05ERROR\xff",
                b"\x04PING" + random.randbytes(random.randrange(40)),
                b"\x09SUBSCRIBE",
                random.randbytes(random.randrange(300)),
            )
        )
        yield zmtp_frame(random, body, random.choice((4, 4, 4, 0, 1, 255, random.randrange(256))))


def clerks(random: Random) -> Iterator[bytes]:
    """Yield a valid handshake for the client port, followed by malformed requests."""
    yield ZMTP_GREETING
    yield ZMTP_READY
    for number in range(random.randrange(2 * FRAMES)):
        if number % 20 == 0:  # a write is only executed with an open session and valid sequence
            session = random.randrange(1, INTEGER_MAX)
            yield zmtp_frame(random, encode(OpenSession(1, session, INTEGER_MAX)), 0)
            writes = tuple(
                operation(random, Kind.WRITE, 0) for _ in range(random.choice((1, 1, 20)))
            )
            yield zmtp_frame(random, encode(WriteRequest(session, 1, 1, writes)), 0)
        frame = bytearray(request(random))
        if random.random() < 0.3 and frame:
            for _ in range(random.randint(1, 3)):
                frame[random.randrange(len(frame))] = random.randrange(256)
        if random.random() < 0.05:
            del frame[random.randrange(len(frame) + 1) :]
        yield zmtp_frame(random, bytes(frame), 0 if random.random() < 0.97 else 1)
    if random.random() < 0.05:
        yield zmtp_frame(random, b"\x91" * random.choice((900, 5_000, 2_000_000)), 0)
    if random.random() < 0.05:
        yield b"\x01\x00" * 200_000  # frames of a message that never ends


def zmtp_frame(random: Random, body: bytes, flags: int) -> bytes:
    """Encode a ZMTP frame, occasionally with a wrong length."""
    length = len(body) if random.random() < 0.99 else random.choice((0, 2**31, 2**62, 2**64 - 1))
    if length < 256 and not flags & 2:
        return bytes([flags, length]) + body
    return bytes([flags | 2]) + length.to_bytes(8, "big") + body


def request(random: Random) -> bytes:
    """Return a random request or reply whose fields mostly have the right types."""
    kind = random.choice((*get_args(ClientRequest), *get_args(ClientRequest), *TAGS))
    if kind in get_args(ClientReply) and random.random() < 0.9:
        kind = Login
    fields = [_field(random, hint) for hint in get_type_hints(kind).values()]
    return encode(tuple.__new__(kind, fields))


def _field(random: Random, hint: object) -> Any:  # noqa: ANN401 - any packable value
    if random.random() < 0.02:
        return random.choice(WRONG_TYPES)
    if hint is int or hint is Signed:
        return random.choice(NUMBERS[:10]) if random.random() < 0.9 else random.choice(NUMBERS)
    if hint is str:
        return random.choice(("", "root", "00" * 32, "x" * 1000))
    if hint == tuple[Operation, ...]:
        kind = random.choice((Kind.WRITE, Kind.READ))
        return tuple(operation(random, kind, 0) for _ in range(random.choice((0, 1, 1, 1, 2, 50))))
    return tuple(random.choice(WRONG_TYPES) for _ in range(random.randrange(3)))


def operation(random: Random, kind: Kind, depth: int) -> Operation:
    """Return a random operation, usually of the given kind and possibly with nested operations."""
    number, (command, actual_kind, *_) = random.choice([*COMMANDS.items()])
    if number == TRANSACTION and kind is Kind.READ and depth < NESTING_MAX:
        compares = tuple(_compare(random) for _ in range(random.randrange(2)))
        return number, compares, tuple(operation(random, kind, depth + 1) for _ in range(3)), ()
    is_other_kind = (actual_kind is Kind.WRITE) != (kind is Kind.WRITE)
    if command in DISRUPTIVE_COMMANDS or (is_other_kind and random.random() < 0.95):
        return operation(random, kind, depth)
    return number, *(_operand(random, hint, depth) for hint in get_type_hints(command).values())


def _operand(random: Random, hint: object, depth: int) -> Any:  # noqa: ANN401 - as above
    if hint in (Key, Value, Bound):
        return (
            random.choice(BYTES) if random.random() < 0.5 else b"hostile/%d" % random.randrange(99)
        )
    if hint in (tuple[Key, ...], tuple[Value, ...]):
        return tuple(_operand(random, Key, depth) for _ in range(random.randrange(3)))
    if hint == SpaceName and random.random() < 0.7:
        return None
    if hint in (Name, SpaceName):
        return random.choice((b"", b"hostile", b"another", b"x" * 65))
    if get_origin(hint) is not tuple:
        return _field(random, hint)
    if depth == NESTING_MAX or random.random() < 0.2:
        return tuple(random.choice(NUMBERS) for _ in range(random.randrange(4)))
    if random.random() < 0.3:
        return operation(random, random.choice((Kind.WRITE, Kind.READ)), depth + 1)
    if random.random() < 0.3:
        return tuple(_compare(random) for _ in range(random.randrange(4)))
    indexes = range(random.choice((0, 1, 3, 9)))
    return tuple(
        operation(random, random.choice((Kind.WRITE, Kind.READ)), depth + 1) for _ in indexes
    )


def _compare(random: Random) -> tuple[Any, ...]:
    key = random.choice(BYTES)
    end = key + b"\0" if random.random() < 0.7 else random.choice(BYTES)
    operand = random.choice((random.choice(BYTES), random.choice(NUMBERS)))
    space = random.choice((None, None, b"", b"hostile"))
    return random.randrange(7), random.randrange(5), key, end, operand, space


def browsers(random: Random) -> Iterator[bytes]:
    """Yield pipelined HTTP/1.1 requests with malformed paths, headers and bodies."""
    for _ in range(random.randrange(20)):
        method = random.choice(("GET", "GET", "HEAD", "POST", "PUT", "CONNECT", "G\0T"))
        head = f"{method} {random.choice(PATHS)} HTTP/1.{random.choice('1110')}\r\n"
        host = random.choice(("127.0.0.1", "localhost:7301", "evil.example", ""))
        head += f"Host: {host}\r\n" if random.random() < 0.95 else ""
        head += random.choice(("", "", "Origin: http://evil.example\r\n", "A: " + "a" * 20_000))
        head += random.choice(("", "", "Expect: 100-continue\r\n", "X-Kvorum-Token: \xff\r\n"))
        body = _json(random).encode(errors="surrogatepass")
        if random.random() < 0.3:
            head += "Transfer-Encoding: chunked\r\n"
            body = b"".join(b"1\r\n%c\r\n" % byte for byte in body)
            body += random.choice((b"0\r\n\r\n", b"-1\r\n", b"ffffffffffffffff\r\n", b"0\r\nA"))
        elif random.random() < 0.7:
            length = len(body) if random.random() < 0.9 else random.choice(NUMBERS)
            head += f"Content-Length: {length}\r\n"
        else:
            body = b""
        yield head.encode("latin-1") + b"\r\n" + body


def _json(random: Random) -> str:
    """Return malformed JSON, or an object that resembles an etcd request."""
    if random.random() < 0.2:
        texts = ("null", "1", '"x"', "[[1]]", "[" * 50_000, '{"key":' * 5000, "1e999", "-" * 99)
        return random.choice((*texts, '{"key": "\\ud800"}', "9" * 5000, "NaN", "{} {} {}"))
    values: tuple[Any, ...] = (
        "YQ==",
        "!",
        1,
        -1,
        2**70,
        1.5,
        None,
        True,
        [],
        {},
        ["YQ=="],
        {"key": "YQ=="},
    )
    names: tuple[str, ...] = (
        "key",
        "value",
        "range_end",
        "limit",
        "revision",
        "ID",
        "TTL",
        "compare",
        "success",
    )
    names += ("create_request", "requestPut", "request_range", "sort_order", "target", "lease")
    fields = {random.choice(names): random.choice(values) for _ in range(random.randrange(5))}
    return json.dumps(fields)


def etcd_clients(random: Random) -> Iterator[bytes]:
    """Yield HTTP/2 frame floods or gRPC calls with malformed messages."""
    yield HTTP2_PREFACE + http2_frame(4, 0, 0)
    yield http2_frame(4, 1, 0)
    stream = 1
    flood = random.choice((None, None, None, *_FLOODS))
    for _ in range(random.randrange(2 * FRAMES)):
        if flood is not None:
            yield flood(random, stream)
        elif random.random() < 0.1:
            body = random.randbytes(random.randrange(40))
            yield http2_frame(random.randrange(12), random.randrange(256), stream, body)
        else:
            yield _call(random, stream)
        stream += 2


def http2_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    head = len(payload).to_bytes(3, "big") + bytes([kind & 255, flags & 255])
    return head + (stream & 0x7FFF_FFFF).to_bytes(4, "big") + payload


def _call(random: Random, stream: int) -> bytes:
    """Return the frames of a gRPC call, which may be truncated."""
    service = random.choice([*SERVICES])
    path = f"/etcdserverpb.{service}/{random.choice(SERVICES[service])}".encode()
    headers = b"\x83\x86" + _literal(b":path", path) + _literal(b":authority", b"x")
    headers += _literal(b"content-type", b"application/grpc") + _literal(b"te", b"trailers")
    if random.random() < 0.1:
        headers += _literal(b"grpc-timeout", random.choice((b"1n", b"0S", b"99999999H", b"x")))
    message = _protobuf(random, 0)
    length = len(message) if random.random() < 0.95 else random.choice((0, 2**32 - 1))
    body = bytes([random.random() < 0.02]) + length.to_bytes(4, "big") + message
    return http2_frame(1, 4, stream, headers) + http2_frame(0, 1, stream, body)


def _literal(name: bytes, value: bytes) -> bytes:
    """Encode an HPACK literal header field without indexing."""
    return b"\0" + bytes([len(name)]) + name + bytes([len(value)]) + value


def _protobuf(random: Random, depth: int) -> bytes:
    """Return a protobuf message with low field numbers and random wire types."""
    if random.random() < 0.1:
        return random.randbytes(random.randrange(50))
    message = b""
    for _ in range(random.randrange(5)):
        number, wire = random.randrange(1, 12), random.choice((0, 0, 2, 2, 2, 1, 5))
        message += _varint(number << 3 | wire)
        if wire == 0:
            message += _varint(random.choice(NUMBERS) % 2**64)
        elif wire == 2:
            inner = _protobuf(random, depth + 1) if depth < 5 and random.random() < 0.5 else b"a"
            message += _varint(len(inner)) + inner
        else:
            message += random.randbytes(8 if wire == 1 else 4)
    return message


def _varint(number: int) -> bytes:
    encoded = b""
    while number > 127:
        encoded += bytes([number & 127 | 128])
        number >>= 7
    return encoded + bytes([number])


_FLOODS: tuple[Callable[[Random, int], bytes], ...] = (
    lambda random, stream: _call(random, stream) + http2_frame(3, 0, stream, bytes(4)),
    lambda _, __: http2_frame(6, 0, 0, bytes(8)),
    lambda _, __: http2_frame(4, 0, 0, b"\0\3\0\0\0\1"),
    lambda _, stream: http2_frame(8, 0, stream, b"\x7f\xff\xff\xff"),
    lambda _, __: http2_frame(9, 0, 1, b"\0\1a\1b"),
    lambda _, stream: http2_frame(1, 4, stream, b"\x83\x86\x84\x40\1a\x7f\0" + b"b" * 127),
    lambda _, stream: http2_frame(1, 4, stream, b"\x83\x86\x84" + b"\xbe" * 4000),
    lambda _, __: http2_frame(0, 0, 1),
)
"""Rapid reset, PING, SETTINGS, WINDOW_UPDATE, CONTINUATION, HPACK bombs and empty DATA frames."""
