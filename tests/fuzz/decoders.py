"""Each decoder, with the errors that it may raise, a valid input and its corpus."""

import io
import lzma
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from zlib import crc32

import msgpack

from kvorum.backup.file import BackupBlock, BackupError, BackupHeader, BackupReader, BackupWriter
from kvorum.backup.file import Entry as BackupEntry
from kvorum.cli.clerk.transfer import read_chunks
from kvorum.client.target import resolve_target
from kvorum.config import ConfigError, load, local_nodes
from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest, RequestOp, TxnRequest
from kvorum.gateways.etcd.transport.authority import with_plain_authority
from kvorum.gateways.etcd.transport.grpc import framed, parse_message, parse_timeout, read_message
from kvorum.gateways.etcd.transport.http2 import PREFACE, Http2Connection, Http2Error
from kvorum.gateways.etcd.transport.json_requests import decode_requests
from kvorum.host.members_file import KnownMembers, read_members_file, write_members_file
from kvorum.kv import commands
from kvorum.kv.clerk import op
from kvorum.messages import client_codec
from kvorum.messages.access import (
    Permission,
    User,
    decode_role,
    decode_user,
    encode_role,
    encode_user,
)
from kvorum.messages.client import BatchResult, Result, WriteRequest, WriteResponse
from kvorum.messages.codec import CodecError, decode, decode_membership, encode, encode_membership
from kvorum.messages.envelope import pack_messages, unpack_envelope, unpack_hello, unpack_messages
from kvorum.messages.hello import MemberStage, PeerHello, decode_hello, encode_hello
from kvorum.messages.payload import (
    Payload,
    SessionWrite,
    UnsupportedFeatureLevel,
    decode_payload,
    encode_payload,
)
from kvorum.messages.peer import COMMAND, AppendEntries, Entry, Heartbeat, Membership
from kvorum.net.keys import make_key, read_key
from kvorum.storage.saved import decode_position, encode_position
from kvorum.storage.snapshot import SnapshotCorrupt, _split
from tests.etcd.gateway.transport.recorder import receive
from tests.fuzz.operations import EVE, SET_UP, AuthNode, execute
from tests.storage.fakes import position

CORPUS = Path(__file__).with_name("corpus.msgpack.xz")

WRITE = commands.encode(op.txn([op.exists("a")], [op.in_space("x", op.put("a", "1"))]).command)
APPEND = AppendEntries(0, 1, 2, 3, 4, 1, 0, (Entry(2, COMMAND, b"a"), Entry(3, COMMAND, b"b")))
HELLO = PeerHello(1, 1, 2, 3, True, 4, MemberStage.INITIAL, ((1, 4), (2, 5)))
TXN = TxnRequest(success=[RequestOp(request_range=RangeRequest(key=b"a"))])
JSON = b'{"success": [{"requestRange": {"key": "YQ==", "limit": "5"}}]}'


class Decoder(NamedTuple):
    """A decoding function, the errors that it may raise, and a valid input."""

    decode: Callable[[bytes], Any]
    errors: tuple[type[Exception], ...]
    valid: bytes

    def feed(self, data: bytes) -> None:
        """Decode the data, ignoring only the permitted errors."""
        with suppress(*self.errors):
            self.decode(data)


def corpus() -> dict[str, list[bytes]]:
    """Return the inputs that `python -m tests.fuzz` has saved for each decoder."""
    return dict(msgpack.unpackb(lzma.decompress(CORPUS.read_bytes())))


def envelope(body: bytes) -> None:
    """Fully decode a peer frame, after adding a valid checksum."""
    unpacked = unpack_envelope(crc32(body).to_bytes(4, "big") + body)
    if unpack_hello(unpacked) is None:
        unpack_messages(unpacked)


def backup(data: bytes) -> list[BackupBlock]:
    return list(BackupReader(io.BytesIO(data)).blocks())


def valid_backup() -> bytes:
    """Return a valid backup with one key."""
    output = io.BytesIO()
    writer = BackupWriter(output, BackupHeader("id", "kvorum", 5, "2026"))
    writer.add(BackupBlock(b"", None, (BackupEntry(b"a", b"1", 0),)))
    writer.finish()
    return output.getvalue()


def read_from_file(name: str, read: Callable[[Path], Any], data: bytes) -> None:
    """Write the data to a file in a temporary directory, and call `read` on that directory."""
    with TemporaryDirectory() as directory:
        (Path(directory) / name).write_bytes(data)
        read(Path(directory))


def generated_file(name: str, make: Callable[[Path], Any]) -> bytes:
    """Call `make` on a temporary directory, and return the content of the file it creates."""
    with TemporaryDirectory() as directory:
        make(Path(directory))
        return (Path(directory) / name).read_bytes()


def grpc_messages(data: bytes) -> None:
    while True:
        message, end = read_message(data, 1_000_000, {b"grpc-encoding": b"gzip"})
        if message is None:
            return
        parse_message(message, TxnRequest)
        data = data[end:]


def grpc_headers(data: bytes) -> None:
    """Parse the value of each header, given one per line, as a timeout."""
    for line in data.splitlines():
        parse_timeout(line.partition(b" ")[2])


MEMBERS = KnownMembers("id", local_nodes(7100, 2))
REQUEST = client_codec.encode(WriteRequest(1, len(SET_UP) + 1, 1, (WRITE,)))
CODEC_ERRORS = (CodecError,)
DECODERS = {
    "client request": Decoder(client_codec.decode_request, CODEC_ERRORS, REQUEST),
    "served request": Decoder(lambda frame: AuthNode().handle(EVE, frame), (), REQUEST),
    "operations": Decoder(execute, (), bytes([1, 1, 0, 1, 8, 3, 0])),
    "client reply": Decoder(
        client_codec.decode_reply,
        CODEC_ERRORS,
        client_codec.encode(WriteResponse(1, 2, 3, (BatchResult(2, 3, (Result(3, 0, b"v"),)),))),
    ),
    "export file": Decoder(
        lambda data: list(read_chunks(io.BytesIO(data))),
        (ValueError,),
        b'{"key": "a", "value_base64": "YQ=="}',
    ),
    "config.yaml": Decoder(
        partial(read_from_file, "c", lambda directory: load(directory / "c")),
        (ConfigError,),
        b"raft: {tick_ms: 10}\nlogging:\n  format: json\ndata_directory: data\nnodes:\n"
        b"- {name: a, id: 1, host: localhost, client_port: 7101, peer_port: 7201}\n",
    ),
    "user key file": Decoder(
        partial(
            read_from_file, "k", lambda directory: resolve_target("127.0.0.1:1", directory / "k")
        ),
        (ConfigError, ValueError),
        b'{"user": "a", "secret": "00", "public_key": "none"}',
    ),
    "gRPC headers": Decoder(grpc_headers, (), b"content-type application/grpc\ngrpc-timeout 5S"),
    "HPACK authority": Decoder(with_plain_authority, (), b"\x83\x86\x84\x41\x81h"),
    "peer message": Decoder(decode, CODEC_ERRORS, encode(APPEND)),
    "membership": Decoder(decode_membership, CODEC_ERRORS, encode_membership(Membership((1, 2)))),
    "envelope": Decoder(
        envelope,
        CODEC_ERRORS,
        pack_messages("id", 1, 2, (3, 4), [Heartbeat(0, 1, 2, 3, 4, 5), APPEND])[0][4:],
    ),
    "peer hello": Decoder(decode_hello, CODEC_ERRORS, encode_hello(HELLO)),
    "log payload": Decoder(
        partial(decode_payload, supported_level=1),
        (CodecError, UnsupportedFeatureLevel),
        encode_payload(Payload(1, 5, 0, (SessionWrite(1, 2, 3, ((1, b"a", b"b", None),)),))),
    ),
    "user": Decoder(decode_user, CODEC_ERRORS, encode_user(User("00", (b"1",), (b"role",)))),
    "role": Decoder(decode_role, CODEC_ERRORS, encode_role((Permission(1, None, b"a", b"b"),))),
    "log position": Decoder(decode_position, (ValueError,), encode_position(position(5), b"meta")),
    "snapshot chunk": Decoder(
        lambda raw: _split(raw, range(65)),
        (SnapshotCorrupt,),
        struct.pack(">BHI", 0, 1, 2) + b"abc" + bytes(9),
    ),
    "backup": Decoder(backup, (BackupError,), valid_backup()),
    "members.json": Decoder(
        partial(read_from_file, "members.json", read_members_file),
        (ConfigError,),
        generated_file("members.json", lambda data: write_members_file(data, MEMBERS)),
    ),
    "cluster.key": Decoder(
        partial(read_from_file, "cluster.key", read_key),
        (ConfigError,),
        generated_file("cluster.key", make_key),
    ),
    "gRPC body": Decoder(grpc_messages, (CallFailed,), framed(TXN)),
    "JSON body": Decoder(lambda body: list(decode_requests(body, TxnRequest)), (CallFailed,), JSON),
    "HTTP/2": Decoder(
        lambda data: receive(Http2Connection(), data),
        (Http2Error,),
        PREFACE + b"\0\0\0\4\0\0\0\0\0" + b"\0\0\6\1\5\0\0\0\1\x83\x86\x84\x41\x01h",
    ),
}
