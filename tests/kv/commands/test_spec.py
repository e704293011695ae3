"""A command's declaration is enough to authorize and route it, and cannot leave out its keys."""

from typing import NamedTuple
from unittest.mock import patch

import pytest

from kvorum.kv.auth import Guard
from kvorum.kv.commands import COMMANDS, OPCODES, PUT, encode
from kvorum.kv.commands.spans import Span, spans_of
from kvorum.kv.commands.spec import Kind, Scope, declare
from kvorum.kv.commands.transaction import Transaction
from kvorum.messages.access import READ, WRITE, Permission

UNUSED_OPCODE = max(COMMANDS) + 1


class TouchRange(NamedTuple):
    start: bytes
    end: bytes
    space: bytes

    def apply(self, txn):
        pass


TOUCH = TouchRange(b"a", b"c", b"orders")


@pytest.fixture(autouse=True)
def restore_declarations():
    with patch.dict(COMMANDS), patch.dict(OPCODES):
        yield


@pytest.mark.parametrize("command", [TOUCH, Transaction((), (), (TOUCH,))])
def test_a_new_range_command_is_authorized_and_routed_by_its_range(command):
    declare(UNUSED_OPCODE, Kind.WRITE, Scope.RANGE)(TouchRange)

    assert Guard([Permission(WRITE, b"orders", b"a", b"c")]).allows_command(command)
    assert not Guard([Permission(WRITE, b"orders", b"a", b"b")]).allows_command(command)
    assert not Guard([Permission(READ, b"orders")]).allows_command(command)
    assert list(spans_of(encode(command))) == [Span(b"orders", (b"a", b"c"))]


def test_an_undeclared_command_is_not_allowed():
    assert not Guard([Permission(READ | WRITE, None)]).allows_command(TOUCH)


@pytest.mark.parametrize("scope", [Scope.CLUSTER, Scope.KEY, Scope.SHARD])
def test_a_scope_must_match_the_fields(scope):
    with pytest.raises(TypeError, match=str(scope)):
        declare(UNUSED_OPCODE, Kind.WRITE, scope)(TouchRange)
    assert UNUSED_OPCODE not in COMMANDS


def test_an_opcode_cannot_be_declared_twice():
    with pytest.raises(TypeError, match="belongs to Put"):
        declare(PUT, Kind.WRITE, Scope.RANGE)(TouchRange)


def test_a_read_must_say_whether_it_reads_live_state():
    with pytest.raises(TypeError, match="reads_live_state"):
        declare(UNUSED_OPCODE, Kind.READ, Scope.RANGE)(TouchRange)
