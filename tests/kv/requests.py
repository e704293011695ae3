"""Runs client requests directly against the reference model."""

from collections.abc import Mapping

from kvorum.kv.clerk.follow_up import follow_up
from kvorum.kv.clerk.op import Request, put
from kvorum.kv.commands import decode_result, encode, is_write
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
from kvorum.sim.invariants.model import Model


def do[T](model: Model, request: Request[T]) -> T:
    """Execute a request and return the result that a client would get, or raise Rejected."""
    operation = encode(request.command)
    if is_write(operation):
        revision, code, raw = model.do(operation)
        if code != ErrorCode.OK:
            raise Rejected(ErrorCode(code), raw)
        raw = revision if raw is None else raw
    else:
        raw = model.read(operation)
    reads, value = follow_up(request.command, decode_result(operation, raw)), None
    try:
        while True:
            read = encode(reads.send(value))
            value = decode_result(read, model.read(read))
    except StopIteration as stop:
        result: T = request.returns(stop.value)
        return result


def fill(model: Model, values: Mapping[str, str]) -> None:
    """Put each key in a revision of its own."""
    for key, value in values.items():
        do(model, put(key, value))


def values_of(model: Model) -> dict[bytes, bytes]:
    """Return all current keys and values."""
    return {key: record.value for key, record in model.state.items()}


class ModelClerk:
    """A fake client that answers the reads after a transaction from the reference model."""

    def __init__(self, model: Model) -> None:
        self._model = model

    async def call(self, read):
        return do(self._model, read)
