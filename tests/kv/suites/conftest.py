"""A clerk connected directly to one in-memory server, without sockets, threads or disks."""

from random import Random
from typing import Any, TypeVar

import pytest

from kvorum import Clerk
from kvorum.client.errors import make_error
from kvorum.kv.clerk.op import Request
from kvorum.kv.clerk.outcomes import Completion, Ok
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.router import Router
from kvorum.kv.commands import encode as encode_command
from kvorum.kv.region.host import Limits
from kvorum.messages.client_codec import decode_reply, encode
from tests.kv.conftest import NODE_INFO, Node

T = TypeVar("T")

SERVER = NODE_INFO.endpoints[1]
DEADLINE = 1_000
LIMITS = Limits(
    key_bytes_max=16_384,
    value_bytes_max=1_048_576,
    pending_bytes_max=8_388_608,
    client_requests_max=10,
    reads_max=10,
    history_ms=600_000,
    history_bytes=268_435_456,
)


class DirectTransport:
    """Passes messages between a router and a server until each call completes."""

    def __init__(self) -> None:
        self.router = Router([SERVER], Random(1), 0)
        self._node = Node(limits=LIMITS)
        self._now = 0.0

    def call(self, request: Request[T]) -> T:
        operation = encode_command(request.command)
        if request.consistency is None:
            self.router.write(request, operation, DEADLINE)
        else:
            self.router.read(request.consistency, ReadCall(request, operation, DEADLINE))
        while not (completed := self._exchange()):
            pass
        ((_, outcome),) = completed
        if not isinstance(outcome, Ok):
            raise make_error(outcome, request.command, self.router.limits)
        result: T = request.returns(*outcome)
        return result

    def _exchange(self) -> list[Completion]:
        self._now += 0.001
        node, router = self._node, self.router
        messages, completed = router.turn(self._now)
        replies = node.run(b"clerk", *(message for _, message in messages))
        replies += node.confirm_reads(node.machine.applied_index) + node.finish()
        for _, reply in replies:
            router.on_reply(SERVER, decode_reply(encode(reply)), self._now)
        return completed + router.take_completed()


@pytest.fixture
def clerk():
    """A clerk for an empty store."""
    clerk: Any = Clerk("127.0.0.1:1")
    clerk._link.transport = DirectTransport()
    return clerk
