"""The call checker detects each way in which a write's execution can contradict its outcome."""

from collections import Counter

import pytest

from kvorum.kv.clerk.outcomes import Failed, Ok
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.put import Append, Put
from kvorum.messages.client import Result, WriteRequest
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.calls import ClientCalls

PUT = Put(Key(b"key"), Value(b"one"))
SESSION = 7


class FakeClerk:
    """Reports one clerk's writes, and their execution, to the checker."""

    def __init__(self) -> None:
        self.calls = ClientCalls(Counter(), has_duplicates=False)
        self._sequence = 0

    def send(self, command):
        call = self.calls.begin("C1.1", command)
        self._sequence += 1
        self.calls.on_write_request(WriteRequest(SESSION, self._sequence, 1, (call.operation,)))
        return call

    def execute(self, sequence, call):
        result = Result(self.calls.model.revision + 1, ErrorCode.OK, None)
        self.calls.on_executed(SESSION, sequence, call.operation, result)


@pytest.fixture
def clerk():
    return FakeClerk()


def test_failed_write_must_never_be_executed(clerk):
    call = clerk.send(PUT)
    clerk.calls.complete(call, Failed(ErrorCode.UNAVAILABLE))

    with pytest.raises(AssertionError, match="it failed"):
        clerk.execute(1, call)


def test_writes_of_one_clerk_must_be_executed_in_order(clerk):
    first, second = clerk.send(PUT), clerk.send(Append(Key(b"other"), Value(b"2")))
    clerk.execute(2, second)

    with pytest.raises(AssertionError, match="order"):
        clerk.execute(1, first)


def test_write_must_be_executed_at_most_once(clerk):
    call = clerk.send(PUT)
    clerk.execute(1, call)

    with pytest.raises(AssertionError, match="exactly once"):
        clerk.execute(1, call)


def test_executed_write_must_have_been_sent(clerk):
    call = clerk.send(PUT)

    with pytest.raises(AssertionError, match="no clerk sent operation 2 of session 7"):
        clerk.execute(2, call)


def test_successful_write_must_have_been_executed(clerk):
    with pytest.raises(AssertionError, match="never executed"):
        clerk.calls.complete(clerk.send(PUT), Ok(1, 1))


def test_write_must_return_the_result_of_its_own_execution(clerk):
    first, second = clerk.send(PUT), clerk.send(PUT)
    clerk.execute(1, first)
    clerk.execute(2, second)
    clerk.calls.complete(first, Ok(2, 2))

    with pytest.raises(AssertionError, match="expected 3, got 2"):
        clerk.calls.complete(second, Ok(2, 2))
