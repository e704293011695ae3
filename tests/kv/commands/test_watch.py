"""The Changes command: complete revisions, in order, without duplicates."""

from functools import partial

import pytest

from kvorum.kv.client.op import (
    Event,
    Item,
    WatchResponse,
    changes,
    compact,
    delete,
    delete_prefix,
    put,
    txn,
)
from kvorum.kv.client.watch import WatchLoop
from kvorum.kv.commands import watch
from kvorum.kv.commands.command import Rejected
from kvorum.messages.errors import ErrorCode
from tests.kv import requests


@pytest.fixture
def do(model):
    return partial(requests.do, model)


def test_events_have_the_new_and_previous_state_of_the_key(do):
    for request in (put("a", "1"), put("a", "2"), put("b", ""), delete("a")):
        do(request)

    response = do(changes("a", "b", 1, previous=True))

    assert response == (
        5,
        [
            Event(b"a", b"1", 2, 1, None, 2),
            Event(b"a", b"2", 3, 2, Item(b"a", b"1", 1, 2, 2), 2),
            Event(b"a", None, 5, 0, Item(b"a", b"2", 2, 2, 3)),
        ],
    )
    created, changed, deleted = response.events
    assert (created.is_create, changed.is_create, deleted.is_create) == (True, False, False)
    assert (changed.is_delete, deleted.is_delete) == (False, True)


def test_filters_omit_events_but_the_revision_advances(do):
    do(put("a", "1"))
    do(delete("a"))

    assert [event.revision for event in do(changes(after=1, deletes=False)).events] == [2]
    assert [event.revision for event in do(changes(after=1, puts=False)).events] == [3]
    assert do(changes(after=1, puts=False, deletes=False)) == (3, [])


def test_revision_is_never_split_across_responses(do, monkeypatch):
    monkeypatch.setattr(watch, "PAGE_EVENTS", 2)
    do(txn(then=[put(key, "1234") for key in "abc"]))
    do(put("d", ""))

    loop = WatchLoop(after=1)
    pages = [loop.take(do(loop.next())) for _ in range(3)]

    assert [[event.key for event in page] for page in pages] == [[b"a", b"b", b"c"], [b"d"], []]
    monkeypatch.setattr(watch, "REVISION_BYTES_MAX", 14)
    with pytest.raises(Rejected) as rejected:
        do(changes(after=1))
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 14)


def test_response_revision_never_skips_undelivered_events(do, monkeypatch):
    monkeypatch.setattr(watch, "PAGE_EVENTS", 1)
    for key in "abc":
        do(put(key, ""))

    assert [event.key for event in do(changes(after=1)).events] == [b"a"]
    assert do(changes(after=1)).revision == 2
    assert do(changes("c", after=1)).revision == do(changes("d", after=1)).revision == 4


def test_long_history_is_searched_in_bounded_steps(do, monkeypatch):
    monkeypatch.setattr(watch, "PAGE_STEPS", 102)
    for value in "12345":
        do(put("a", value))
    do(delete("a"))

    loop = WatchLoop(after=1, puts=False)
    responses: list[WatchResponse] = []
    while not responses or responses[-1].revision < 7:
        responses.append(do(loop.next()))
        loop.take(responses[-1])

    assert [(revision, len(events)) for revision, events in responses] == [(3, 0), (5, 0), (7, 1)]


def test_slow_watcher_gets_every_event_or_a_compaction_error(do):
    loop = WatchLoop(after=1)
    for value in "123":
        do(put("a", value))
    assert [event.value for event in loop.take(do(loop.next()))] == [b"1", b"2", b"3"]

    do(delete("a"))
    do(put("b", ""))
    do(compact(6))

    with pytest.raises(Rejected) as rejected:
        do(loop.next())
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, 6)


def test_watch_starts_at_the_current_revision(do):
    do(put("a", "old"))
    loop = WatchLoop("a")
    assert loop.take(do(loop.next())) == []

    do(put("a", "new"))
    do(delete_prefix("a"))

    assert [event.value for event in loop.take(do(loop.next()))] == [b"new", None]
    assert loop.take(do(loop.next())) == []
