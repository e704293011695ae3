"""A clerk whose cluster is the brain of one node: no socket, thread or disk is between them."""

from random import Random
from typing import Any, TypeVar

import pytest

from kvorum import Clerk
from kvorum.actors.clerk.threaded import Waiter
from kvorum.client.arguments import level_of
from kvorum.kv.client.read_calls import ReadCall
from kvorum.kv.client.router import Router
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.region.host import Limits
from kvorum.messages.client_codec import decode_reply, encode
from tests.kv.conftest import NODE_INFO, Node

T = TypeVar("T")

SERVER = NODE_INFO.endpoints[1]
LIMITS = Limits(
    key_bytes_max=500,
    value_bytes_max=1_048_576,
    pending_bytes_max=8_388_608,
    client_requests_max=10,
    reads_max=10,
    history_ms=600_000,
    history_bytes=268_435_456,
)


class DirectLoop:
    """In the place of a ClerkLoop: frames go from the clerk's brain to the node's and back."""

    def __init__(self) -> None:
        self._node = Node(limits=LIMITS)
        self._router = Router([SERVER], Random(1), 0)
        self._now = 0.0

    @property
    def revision(self) -> int:
        return self._router.revision

    def check_may_wait(self) -> None:
        """It always may: there are no other threads."""

    def submit(self, waiter: Waiter[T]) -> Waiter[T]:
        request = waiter.request
        operation = encode_operation(request.command)
        if request.level is None:
            self._router.write(waiter, operation, 1_000)
        else:
            self._router.read(level_of(request.level), ReadCall(waiter, operation, 1_000))
        return waiter

    def wait_for(self, waiter: Waiter[T]) -> T:
        while not waiter.has_ended:
            self._exchange()
        return waiter.result()

    def _exchange(self) -> None:
        self._now += 0.001
        node, router = self._node, self._router
        requests, settled = router.turn(self._now)
        replies = node.run(b"clerk", *(request for _, request in requests))
        replies += node.confirm_reads(node.machine.applied_index)
        for _, reply in replies:
            router.on_reply(SERVER, decode_reply(encode(reply)), self._now)
        for waiter, outcome in settled + router.take_settled():
            waiter.settle(outcome, router.limits)


class DirectClerk(Clerk):
    """A Clerk with that loop."""

    def __init__(self) -> None:
        self._loop: Any = DirectLoop()


@pytest.fixture
def clerk():
    """A clerk of an empty store."""
    return DirectClerk()
