"""Every decoder against bytes that were whole once, or never: it knows one kind of error."""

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
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.actors.host.members_file import KnownMembers, read_members_file, write_members_file
from kvorum.actors.net.keys import make_key, read_key
from kvorum.backup.file import (
    _HEAD,
    FAMILY,
    FORMAT,
    HEADER,
    BackupBlock,
    BackupFailed,
    BackupHeader,
    BackupReader,
    BackupWriter,
    _crc,
)
from kvorum.cli.clerk.transfer import _chunks
from kvorum.client.target import resolve_target
from kvorum.config import ConfigError, load, local_nodes
from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import RangeRequest, RequestOp, TxnRequest
from kvorum.gateways.etcd.transport.authority import with_plain_authority
from kvorum.gateways.etcd.transport.grpc import MessageBuffer, framed, read_headers
from kvorum.gateways.etcd.transport.http2 import PREFACE, Http2Connection, Http2Error
from kvorum.gateways.etcd.transport.json_api import _messages
from kvorum.kv import commands
from kvorum.kv.client import op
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
from kvorum.messages.history import CorruptRecord, Record, decode_record, encode_record
from kvorum.messages.payload import (
    Payload,
    SessionWrite,
    UnsupportedFeatureLevel,
    decode_payload,
    encode_payload,
)
from kvorum.messages.peer import COMMAND, AppendEntries, Entry, Heartbeat, Membership
from kvorum.storage.saved import decode_position, encode_position
from kvorum.storage.snapshot import SnapshotCorrupt, _split
from tests.fuzz.operations import EVE, SET_UP, LimitedNode, execute
from tests.storage.fakes import position

CORPUS = Path(__file__).with_name("corpus.msgpack.xz")

WRITE = commands.encode(op.txn([op.exists("a")], [op.in_space("x", op.put("a", "1"))]).command)
APPEND = AppendEntries(0, 1, 2, 3, 4, 1, 0, (Entry(2, COMMAND, b"a"), Entry(3, COMMAND, b"b")))
HELLO = PeerHello(1, 1, 2, 3, True, 4, MemberStage.INITIAL, ((1, 4), (2, 5)))
TXN = TxnRequest(success=[RequestOp(request_range=RangeRequest(key=b"a"))])
JSON = b'{"success": [{"requestRange": {"key": "YQ==", "limit": "5"}}]}'


class Decoder(NamedTuple):
    """What reads some bytes, how it may refuse them, and bytes that it takes."""

    decode: Callable[[bytes], Any]
    errors: tuple[type[Exception], ...]
    whole: bytes

    def take(self, data: bytes) -> None:
        """Read it, or refuse it as it may."""
        with suppress(*self.errors):
            self.decode(data)


def corpus() -> dict[str, list[bytes]]:
    """What `python -m tests.fuzz` has kept for each decoder."""
    return dict(msgpack.unpackb(lzma.decompress(CORPUS.read_bytes())))


def envelope(body: bytes) -> None:
    """All of a frame between nodes, behind its right checksum."""
    found = unpack_envelope(crc32(body).to_bytes(4, "big") + body)
    if unpack_hello(found) is None:
        unpack_messages(found)


def backup(data: bytes) -> list[BackupBlock]:
    """All blocks."""
    return list(BackupReader(io.BytesIO(data)).blocks())


def written_backup() -> bytes:
    """One with a key."""
    output = io.BytesIO()
    writer = BackupWriter(output, BackupHeader("id", "kvorum", 5, "2026"))
    writer.add(BackupBlock(b"", None, ((b"a", b"1"),)))
    writer.end(0)
    return output.getvalue()


def in_file(name: str, read: Callable[[Path], Any], data: bytes) -> None:
    """What a data directory has under that name."""
    with TemporaryDirectory() as directory:
        (Path(directory) / name).write_bytes(data)
        read(Path(directory))


def in_made_file(name: str, make: Callable[[Path], Any]) -> bytes:
    """The bytes of a whole one."""
    with TemporaryDirectory() as directory:
        make(Path(directory))
        return (Path(directory) / name).read_bytes()


def messages_of_grpc(data: bytes) -> None:
    """All that the body of a call has."""
    buffer = MessageBuffer(TxnRequest, 1_000_000)
    buffer.add(data)
    while buffer.next() is not None:
        pass


def headers_of_grpc(data: bytes) -> None:
    """Those of a call, one in a line."""
    read_headers([line.partition(b" ")[::2] for line in data.splitlines()])


MEMBERS = KnownMembers("id", local_nodes(7100, 2))
REQUEST = client_codec.encode(WriteRequest(1, len(SET_UP) + 1, 1, (WRITE,)))
REFUSED = (CodecError,)
DECODERS = {
    "a request": Decoder(client_codec.decode_request, REFUSED, REQUEST),
    "a request that is served": Decoder(
        lambda frame: LimitedNode().answers(EVE, frame), (), REQUEST
    ),
    "operations": Decoder(execute, (), bytes([1, 1, 0, 1, 8, 3, 0])),
    "a reply": Decoder(
        client_codec.decode_reply,
        REFUSED,
        client_codec.encode(WriteResponse(1, 2, 3, (BatchResult(2, 3, (Result(3, 0, b"v"),)),))),
    ),
    "an export": Decoder(
        lambda data: list(_chunks(io.BytesIO(data))),
        (ValueError,),
        b'{"key": "a", "value_base64": "YQ=="}',
    ),
    "config.yaml": Decoder(
        partial(in_file, "c", lambda at: load(at / "c")),
        (ConfigError,),
        b"raft: {tick_ms: 10}\nlogging:\n  format: json\ndata_directory: data\nnodes:\n"
        b"- {name: a, id: 1, host: localhost, client_port: 7101, peer_port: 7201}\n",
    ),
    "the key of a user": Decoder(
        partial(in_file, "k", lambda at: resolve_target("127.0.0.1:1", at / "k")),
        (ConfigError, ValueError),
        b'{"user": "a", "secret": "00", "public_key": "none"}',
    ),
    "headers of gRPC": Decoder(
        headers_of_grpc,
        (CallFailed,),
        b":method POST\n:path /a/b\ncontent-type application/grpc\ngrpc-timeout 5S\ntoken a.00",
    ),
    "an authority": Decoder(with_plain_authority, (), b"\x83\x86\x84\x41\x81h"),
    "a message between nodes": Decoder(decode, REFUSED, encode(APPEND)),
    "a membership": Decoder(decode_membership, REFUSED, encode_membership(Membership((1, 2)))),
    "an envelope": Decoder(
        envelope,
        REFUSED,
        pack_messages("id", 1, 2, (3, 4), [Heartbeat(0, 1, 2, 3, 4, 5), APPEND])[0][4:],
    ),
    "a hello": Decoder(decode_hello, REFUSED, encode_hello(HELLO)),
    "a payload": Decoder(
        partial(decode_payload, supported_level=1),
        (CodecError, UnsupportedFeatureLevel),
        encode_payload(Payload(1, 5, 0, (SessionWrite(1, 2, 3, ((1, b"a", b"b"),)),))),
    ),
    "a user": Decoder(decode_user, REFUSED, encode_user(User("00", (b"1",), (b"role",)))),
    "a role": Decoder(decode_role, REFUSED, encode_role((Permission(1, None, b"a", b"b"),))),
    "a record": Decoder(
        partial(decode_record, b"a"), (CorruptRecord,), encode_record(b"a", Record(1, 2, 3, b"v"))
    ),
    "a place in the log": Decoder(
        decode_position, (ValueError,), encode_position(position(5), 7, b"meta")
    ),
    "a snapshot": Decoder(
        _split, (SnapshotCorrupt,), struct.pack(">BHI", 0, 1, 2) + b"abc" + bytes(9)
    ),
    "a backup": Decoder(backup, (BackupFailed,), written_backup()),
    "members.json": Decoder(
        partial(in_file, "members.json", read_members_file),
        (ConfigError,),
        in_made_file("members.json", lambda data: write_members_file(data, MEMBERS)),
    ),
    "cluster.key": Decoder(
        partial(in_file, "cluster.key", read_key),
        (ConfigError,),
        in_made_file("cluster.key", make_key),
    ),
    "a call of gRPC": Decoder(messages_of_grpc, (CallFailed,), framed(TXN)),
    "a call in JSON": Decoder(lambda body: list(_messages(body, TxnRequest)), (CallFailed,), JSON),
    "HTTP/2": Decoder(
        lambda data: list(Http2Connection().receive(data)),
        (Http2Error,),
        PREFACE + b"\0\0\0\4\0\0\0\0\0" + b"\0\0\6\1\5\0\0\0\1\x83\x86\x84\x41\x01h",
    ),
}

PIECES = st.one_of(
    st.binary(max_size=9),
    st.sampled_from([b"[" * 2000, b"\x91" * 2000, b"\xff" * 9, b"null", b"NaN", b"-1", b"\xc0"]),
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text("aé"),
        lambda inner: st.lists(inner, max_size=3),
        max_leaves=5,
    ).map(msgpack.packb),
)
"""What takes the place of some bytes."""


@pytest.mark.parametrize("name", DECODERS)
@settings(max_examples=150)
@given(changes=st.lists(st.tuples(st.integers(0, 300), st.integers(0, 9), PIECES), max_size=4))
def test_what_is_none_is_refused_in_one_way(name, changes):
    """C5: whoever reads it catches that error; any other one would end a node or a command."""
    decoder = DECODERS[name]
    data = decoder.whole
    for near, length, piece in changes:
        begin = near % (len(data) + 1)
        data = data[:begin] + piece + data[begin + length :]
    decoder.take(data)


@pytest.mark.parametrize("name", DECODERS)
def test_what_atheris_has_kept_is_read_or_refused(name):
    """These reach code that random changes seldom do; the suite needs no atheris for it."""
    DECODERS[name].decode(DECODERS[name].whole)
    for data in corpus()[name]:
        DECODERS[name].take(data)


ONCE_RAISED = {
    "a backup": FAMILY + FORMAT + _HEAD.pack(HEADER, 0, _crc(HEADER, b"")),
    "a call in JSON": b"5",
    "the key of a user": b"[" * 5_000,
    "headers of gRPC": b"content-type application/grpc",
}


@pytest.mark.parametrize("name", ONCE_RAISED)
def test_what_a_fuzzer_has_found_stays_mended(name):
    """The corpus is thinned out with each run, and may lose these."""
    DECODERS[name].take(ONCE_RAISED[name])
