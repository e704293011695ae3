"""Progress notifications, which tell a watcher that it is up to date as of a revision."""

from kvorum.kv.client.op import Event, WatchResponse
from kvorum.kv.client.watch import WatchLoop
from kvorum.messages.client import LINEARIZABLE


def test_a_notification_follows_all_pages_and_the_late_waiting_read_adds_no_duplicates():
    second, third = Event(b"a", b"", 2, 1, None), Event(b"a", b"", 3, 2, None)
    loop = WatchLoop(after=1, progress=10)
    (waiting,) = loop.requests(0)
    assert loop.requests(9) == []

    for response in WatchResponse(5, []), WatchResponse(2, [second]), WatchResponse(5, [third]):
        (request,) = loop.requests(10)
        assert request.consistency == LINEARIZABLE
        loop.on_response(request, response)
    loop.on_response(waiting, WatchResponse(2, [second]))

    assert list(loop.events) == [second, third, Event(b"", None, 5, 0, None)]
    assert (loop.revision, loop.after) == (1, 5)


def test_compaction_during_a_notification_does_not_end_a_quiet_watch():
    """A progress request fails as compacted, but the long poll shows that no event was missed."""
    loop = WatchLoop(after=1)
    loop.request_progress()
    waiting, request = loop.requests(0)
    loop.on_response(request, WatchResponse(9, []))

    assert loop.on_compacted(loop.requests(0)[0], first_available=8)
    assert loop.requests(0) == []
    loop.on_response(waiting, WatchResponse(9, []))
    loop.on_response(loop.requests(0)[1], WatchResponse(9, []))

    assert list(loop.events) == [Event(b"", None, 9, 0, None)]


def test_a_watch_that_is_far_ahead_of_its_region_ends():
    """Its revision comes from a cluster or a space that has been replaced."""
    loop = WatchLoop(after=10**15)

    assert not loop.on_compacted(loop.requests(0)[0], first_available=8)


def test_a_notification_for_a_known_revision_sends_only_catch_up_reads():
    loop = WatchLoop(after=5)
    loop.request_progress(4)
    assert len(loop.requests(0)) == 1  # only the waiting read
    assert loop.events.popleft() == Event(b"", None, 5, 0)

    loop.request_progress(9)
    (request,) = loop.requests(0)
    loop.on_response(request, WatchResponse(9, []))
    assert list(loop.events) == [Event(b"", None, 9, 0)]
