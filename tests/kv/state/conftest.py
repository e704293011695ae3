"""A state machine in memory, and the requests that lie in its log."""

import pytest

from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.commands.command import Command, Key, Value
from kvorum.kv.commands.put import Append, Put
from kvorum.kv.state.machine import StateMachine
from kvorum.messages.payload import Payload, SessionOpen, SessionWrite, encode_payload
from kvorum.messages.peer import COMMAND, Entry, Membership, Snapshot
from tests.kv.conftest import stores_of

FIRST = Snapshot(0, 0, Membership((1, 2, 3)))
EARLY = 10**9
"""A session may be opened until then: few tests let so much time pass."""


@pytest.fixture
def machine():
    """One in which session 7 is open, and nothing else has happened."""
    made = StateMachine(stores_of(), FIRST, b"")
    apply(made, SessionOpen(7, EARLY))
    return made


def apply(machine, *requests: SessionOpen | SessionWrite, elapsed_ms=0, compact=0):
    """Apply one entry that holds these requests: its answers."""
    payload = encode_payload(Payload(FEATURE_LEVEL, elapsed_ms, compact, requests))
    return machine.apply(machine.applied_index + 1, Entry(1, COMMAND, payload))


def put(value, key=b"k"):
    """Replace a value."""
    return Put(Key(key), Value(value))


def append(value, key=b"k"):
    """Add to a value."""
    return Append(Key(key), Value(value))


def write(first, *commands: Command, session=7, below=1):
    """A request to write, from that number on."""
    return SessionWrite(session, first, below, tuple(map(encode, commands)))
