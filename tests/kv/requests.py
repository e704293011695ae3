"""Operations as callers ask for them, done on the simplest store there is."""

from collections.abc import Mapping
from typing import TypeVar

from kvorum.kv.commands import encode
from kvorum.kv.commands.command import READ, Rejected, Request
from kvorum.kv.commands.put import put
from kvorum.messages.client import ErrorCode
from kvorum.sim.invariants.model import Model

T = TypeVar("T")


def do(keys: Model, request: Request[T]) -> T:
    """What the caller gets; Rejected, if the store does not allow it."""
    operation = encode(request.command)
    if operation[0] & READ:
        found: T = request.returns(keys.execute(operation))
        return found
    revision, reason, value = keys.do(operation)
    if reason != ErrorCode.NONE:
        raise Rejected(reason, value)
    done: T = request.returns(revision if value is None else value)
    return done


def fill(keys: Model, values: Mapping[str, str]) -> None:
    """Put these, in a revision each."""
    for key, value in values.items():
        do(keys, put(key, value))


def values_of(keys: Model) -> dict[bytes, bytes]:
    """All keys and values now."""
    return {key: record.value for key, record in keys.state.items()}
