"""The codec of each kind of message and record, and a description of what a sample means."""

from collections.abc import Callable, Mapping
from datetime import datetime
from enum import Enum
from functools import partial
from typing import Any, NamedTuple

import msgpack
from msgspec import Struct, json
from msgspec.structs import asdict

from kvorum.jobs.apscheduler.record import Record
from kvorum.jobs.celery import _EntryState
from kvorum.jobs.queue.keys import Ticket
from kvorum.jobs.scheduler.firings import Attempt, JobState
from kvorum.kv import commands
from kvorum.kv.state.headroom import Headroom
from kvorum.kv.state.leases import _decode_lease, encode_lease
from kvorum.kv.state.sessions import SESSION_IDLE_MS, Sessions
from kvorum.kv.state.sharded.two_phase_commit import Transactions
from kvorum.messages import access, client_codec, codec, envelope, hello, notices, payload, regions
from kvorum.messages.errors import ErrorCode
from kvorum.messages.meta import Meta, decode_meta, encode_meta


class Codec(NamedTuple):
    decode: Callable[[bytes], Any]
    encode: Callable[[Any], bytes]


class State(NamedTuple):
    """A region's metadata, with the tables that `Meta` leaves as plain tuples."""

    meta: Meta
    locks: Any
    decisions: Any
    allocations: Any


def _decode_state(data: bytes) -> State:
    meta = decode_meta(data)
    transactions, headroom = Transactions(meta.transactions), Headroom(meta.headroom)
    sessions = Sessions.load(meta.sessions, SESSION_IDLE_MS).dump()
    meta = meta._replace(
        transactions=transactions.dump(), headroom=headroom.dump(), sessions=sessions
    )
    return State(meta, transactions.locks, transactions.decisions, headroom.allocations)


def _decode_command(data: bytes) -> object:
    operation = msgpack.unpackb(data, use_list=False)
    if operation[commands.OPCODE] == commands.PUT_MANY:  # `decode` would expand it
        return commands.transaction.PutMany(*operation[1:])
    return commands.decode(operation)


CODECS = {
    "peer message": Codec(codec.decode, codec.encode),
    "hello": Codec(hello.decode_hello, hello.encode_hello),
    "envelope": Codec(envelope.unpack_envelope, envelope._pack),
    "notices": Codec(notices.decode_notices, notices.encode_notices),
    "store status": Codec(regions.decode_status, regions.encode_status),
    "request": Codec(client_codec.decode_request, client_codec.encode),
    "reply": Codec(client_codec.decode_reply, client_codec.encode),
    "error code": Codec(lambda data: ErrorCode(data[0]), lambda code: bytes([code])),
    "command": Codec(
        _decode_command,
        lambda command: msgpack.packb(commands.encode(command)),
    ),
    "log payload": Codec(
        partial(payload.decode_payload, supported_level=codec.INTEGER_MAX), payload.encode_payload
    ),
    "state": Codec(_decode_state, lambda state: encode_meta(state.meta)),
    "lease": Codec(_decode_lease, encode_lease),
    "user": Codec(access.decode_user, access.encode_user),
    "role": Codec(access.decode_role, access.encode_role),
    "queued job": Codec(Ticket.parse, lambda ticket: ticket.name),
    "scheduled job": Codec(partial(json.decode, type=JobState), json.encode),
    "scheduled attempt": Codec(partial(json.decode, type=Attempt), json.encode),
    "celery entry": Codec(partial(json.decode, type=_EntryState), json.encode),
    "apscheduler job": Codec(partial(Record.decode, b""), Record.encode),
}


def describe(value: Any) -> Any:  # noqa: ANN401 - any record
    """Convert a record to JSON, with the names of its fields."""
    if isinstance(value, Struct) or hasattr(value, "_asdict"):
        fields = asdict(value) if isinstance(value, Struct) else value._asdict()
        return {"": type(value).__name__} | {name: describe(v) for name, v in fields.items()}
    if isinstance(value, Mapping | tuple | list):
        return list(map(describe, value.items() if isinstance(value, Mapping) else value))
    if isinstance(value, Enum | datetime):
        return value.name if isinstance(value, Enum) else value.isoformat()
    return value.decode("latin-1") if isinstance(value, bytes) else value


def restricted(described: Any, sample: Any) -> Any:  # noqa: ANN401 - from `describe`
    """Leave out the fields that were added after a sample was made."""
    if isinstance(described, dict) and isinstance(sample, dict):
        return {name: restricted(described.get(name), value) for name, value in sample.items()}
    if isinstance(described, list) and isinstance(sample, list) and len(described) == len(sample):
        return list(map(restricted, described, sample))
    return described
