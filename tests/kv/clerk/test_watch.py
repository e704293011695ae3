"""The client side of watch streams. The tests play the server."""

from typing import Any

import pytest

from kvorum.kv.clerk.op.results import Event, WatchResponse
from kvorum.kv.clerk.outcomes import NEVER
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.stream import CREDIT_BYTES, Stream
from kvorum.kv.clerk.subscriptions import CHECK_INTERVAL_S
from kvorum.kv.clerk.watch import WatchLoop
from kvorum.kv.commands import decode, encode
from kvorum.messages.client import (
    WAIT,
    CheckWatches,
    CloseWatch,
    ContinueWatch,
    Hello,
    OpenWatch,
    WatchEvents,
    WatchUpdate,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.clerk.harness import Harness, welcome


class Watching(Harness):
    """A core with one open watch, which starts after revision 1."""

    def __init__(self) -> None:
        super().__init__(("a", "b"))
        self.loop = WatchLoop(after=1)
        ((_, request, stream),) = self.loop.calls(bool)
        self.call = ReadCall("watch", encode(request.command), NEVER, 0, stream)
        self.core.read(WAIT, self.call)
        self.server, opening = self.turn()[-1]
        assert isinstance(opening, OpenWatch)
        self.id = opening.request_id

    def update(self, start, end, *revisions: int, size=1, code=0) -> None:
        changes = tuple(((b"k", 2, revision, 1, b"", 0), None) for revision in revisions)
        page = size, *range(len(changes))
        update = WatchUpdate._make(((self.id,), *start, *end, 0, code, 0))
        self.receive(self.server, WatchEvents(0, 0, 9, changes, (page,), (update,)))

    def consume(self) -> list[Event]:
        if self.loop.receive(self.now):
            self.core.resume(self.call)
        return [self.loop.events.popleft() for _ in range(len(self.loop.events))]

    def sent(self, after_s: float = 0) -> list[Any]:
        kinds = OpenWatch | ContinueWatch | CloseWatch | CheckWatches
        messages = self.turn(after_s)
        for endpoint, request in messages:
            if isinstance(request, Hello) and endpoint != self.server:  # it knows no leader
                self.receive(endpoint, welcome(request.request_id, ""))
        return [request for _, request in messages if isinstance(request, kinds)]


def test_credit_returns_only_as_the_application_consumes():
    client = Watching()
    client.update((1, 0), (2, 0), 2, size=CREDIT_BYTES)
    assert client.sent() == []

    client.consume()

    assert client.sent() == [ContinueWatch(client.id, CREDIT_BYTES)]


@pytest.mark.parametrize("fault", ["gap", "lost by the server", "redirect"])
def test_a_watch_reopens_inside_a_revision_and_delivers_it_whole(fault):
    client = Watching()
    client.update((1, 0), (1, 5), 2, size=100)

    if fault == "gap":
        client.update((2, 0), (3, 0), 3)
    elif fault == "redirect":
        client.update((1, 5), (1, 5), size=0, code=ErrorCode.NOT_LEADER)
    else:
        (check,) = client.sent(CHECK_INTERVAL_S)
        client.receive(client.server, WatchEvents(check.request_id, 0, 9, (), (), ()))

    closing, opening = client.sent(0.1)
    assert (closing, opening.credit) == (CloseWatch(client.id), CREDIT_BYTES - 100)
    command: Any = decode(opening.operations[0])
    assert (command.after, command.offset, client.consume()) == (1, 5, [])
    client.id, client.server = opening.request_id, client.core.session().endpoint
    client.update((1, 5), (2, 0), 2)
    assert [event.revision for event in client.consume()] == [2, 2]


def test_each_watch_of_a_shared_update_checks_its_own_position():
    client, ahead = Watching(), Stream(2)
    client.core.read(WAIT, ReadCall("ahead", client.call.operation, NEVER, 0, ahead))
    (opening,) = client.sent()
    update = WatchUpdate((opening.request_id, 99, client.id), 1, 0, 3, 0, 0, 0, 0)

    client.receive(client.server, WatchEvents(0, 0, 9, (), ((0,),), (update,)))

    assert (client.consume(), client.loop.revision, ahead.position) == ([], 3, (2, 0))
    assert list(map(type, client.sent())) == [CloseWatch, OpenWatch]


def test_a_watch_leaves_a_server_that_does_not_answer_its_check():
    client = Watching()
    client.update((1, 0), (2, 0), 2)

    while OpenWatch not in map(type, client.sent(client.core.due(client.now) - client.now)):
        assert client.now < 2 * CHECK_INTERVAL_S

    assert client.core.session().endpoint != client.server


def test_a_progress_notification_follows_the_events_up_to_the_current_revision():
    client = Watching()
    client.loop.request_progress()
    client.consume()
    (read,) = client.loop.calls(bool)
    client.loop.on_response(read, WatchResponse(5, []))
    client.update((1, 0), (2, 0), 2)

    assert [event.revision for event in client.consume()] == [2]
    assert client.sent() == [ContinueWatch(client.id, 1, 5)]
    client.update((2, 0), (5, 0))
    assert client.consume() == [Event(b"", None, 5, 0)]


def test_a_cancelled_watch_is_closed_and_leaves_no_timer():
    client = Watching()

    client.core.cancel(client.call)

    assert client.sent() == [CloseWatch(client.id)]
    assert client.core.due(client.now) == NEVER and client.completed == []


def test_earlier_failovers_do_not_slow_down_the_next_one():
    client = Watching()
    for _ in range(4):
        client.update((1, 0), (1, 0))
        deadline = client.now + CHECK_INTERVAL_S + 2

        while OpenWatch not in map(type, sent := client.sent(0.1)):
            assert client.now < deadline

        client.id, client.server = sent[-1].request_id, client.core.session().endpoint
