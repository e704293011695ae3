"""An in-memory state machine, and builders for log entries."""

import pytest

from kvorum.kv.commands import FEATURE_LEVEL, decode, encode
from kvorum.kv.commands.command import Command, Key, Value, complete
from kvorum.kv.commands.command import execute as execute_command
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.client import Result
from kvorum.messages.errors import ErrorCode
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, Entry, Membership, Snapshot
from tests.kv.conftest import make_keyspaces

INITIAL = Snapshot(0, 0, Membership((1, 2, 3)))
FAR_FUTURE = 10**9
"""An OpenSession deadline so far ahead that few tests reach it."""


@pytest.fixture
def machine():
    """Return a state machine in which session 7 is open."""
    machine = StateMachine(make_keyspaces(), INITIAL, b"")
    apply(machine, SessionOpen(7, FAR_FUTURE))
    return machine


def apply(machine, *requests: SessionOpen | SessionWrite, elapsed_ms=0, compact=0):
    """Apply one entry with these requests, and return its responses."""
    payload = encode_payload(Payload(FEATURE_LEVEL, elapsed_ms, compact, requests))
    return machine.apply(machine.applied_index + 1, Entry(1, COMMAND, payload))


def read(machine, operation):
    """Execute a read as the operator."""
    return complete(execute_command(decode(operation), machine.read_view(b"")))


def execute(machine, *commands: Command, elapsed_ms=0) -> list[Result]:
    """Apply the commands as the next writes of session 7, and return their results."""
    first = machine.sessions.use(7).last_sequence + 1
    (response,) = apply(
        machine, write(first, *commands, acknowledged_below=first), elapsed_ms=elapsed_ms
    )
    ((_, revision, results),) = response.batches
    revisions = range(revision - len(commands) + 1, revision + 1)
    return list(results) or [Result(each, ErrorCode.OK, None) for each in revisions]


def put(value, key=b"k"):
    return Put(Key(key), Value(value))


def append(value, key=b"k"):
    return Append(Key(key), Value(value))


def write(first, *commands: Command, session=7, acknowledged_below=1):
    """Build a session's write request, starting at sequence number `first`."""
    return SessionWrite(session, first, acknowledged_below, tuple(map(encode, commands)))
