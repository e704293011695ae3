"""Progress marks beside the read that waits."""

from kvorum.kv.client.op import Event, WatchResponse
from kvorum.kv.client.watch import WatchLoop
from kvorum.messages.client import LINEARIZABLE


def test_a_mark_follows_all_pages_and_leaves_no_waiting_read_behind():
    """The waiting read's late answer adds nothing that was heard."""
    second, third = Event(b"a", b"", 2, 1, None), Event(b"a", b"", 3, 2, None)
    watching = WatchLoop(after=1, progress=10)
    (waiting,) = watching.requests(0)
    assert watching.requests(9) == []

    for news in WatchResponse(5, []), WatchResponse(2, [second]), WatchResponse(5, [third]):
        (question,) = watching.requests(10)
        assert question.consistency == LINEARIZABLE
        watching.on_response(question, news)
    watching.on_response(waiting, WatchResponse(2, [second]))

    assert list(watching.events) == [second, third, Event(b"", None, 5, 0, None)]
    assert (watching.revision, watching.after) == (1, 5)


def test_a_mark_does_not_end_a_quiet_watch_whose_revision_is_forgotten():
    """The node that holds the waiting read knows that nothing was missed."""
    watching = WatchLoop(after=1)
    watching.want_mark()
    waiting, question = watching.requests(0)
    watching.on_response(question, WatchResponse(9, []))

    assert watching.on_compacted(watching.requests(0)[0], first_available=8)
    assert watching.requests(0) == []
    watching.on_response(waiting, WatchResponse(9, []))
    watching.on_response(watching.requests(0)[1], WatchResponse(9, []))

    assert list(watching.events) == [Event(b"", None, 9, 0, None)]
