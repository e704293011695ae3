"""Operations as callers ask for them, done on the simplest store there is."""

from collections.abc import Mapping
from typing import TypeVar

from kvorum.kv.client.op import Request, put
from kvorum.kv.commands import encode, is_write
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.model import Model

T = TypeVar("T")


def do(keys: Model, request: Request[T]) -> T:
    """What the caller gets; Rejected, if the store does not allow it."""
    operation = encode(request.command)
    if not is_write(operation):
        found: T = request.returns(keys.read(operation))
        return found
    revision, reason, value = keys.do(operation)
    if reason != ErrorCode.OK:
        raise Rejected(ErrorCode(reason), value)
    done: T = request.returns(revision if value is None else value)
    return done


def fill(keys: Model, values: Mapping[str, str]) -> None:
    """Put these, in a revision each."""
    for key, value in values.items():
        do(keys, put(key, value))


def values_of(keys: Model) -> dict[bytes, bytes]:
    """All keys and values now."""
    return {key: record.value for key, record in keys.state.items()}
