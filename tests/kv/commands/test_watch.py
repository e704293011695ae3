"""What was changed since a revision: whole revisions, in order, none twice."""

from functools import partial

import pytest

from kvorum.kv.client.op import Event, WatchResponse, changes, compact, delete, delete_range, put
from kvorum.kv.client.op import txn as transaction
from kvorum.kv.client.watch import Watching
from kvorum.kv.commands import watch
from kvorum.kv.commands.command import Bound, Rejected
from kvorum.kv.commands.watch import Changes
from kvorum.messages.errors import ErrorCode
from tests.kv import requests

GOLDEN = [(Changes(Bound(b"a"), Bound(b"b"), 5, 3), (98, b"a", b"b", 5, 3))]
"""Each operation as it travels; test_definition.py checks it."""


@pytest.fixture
def do(keys):
    """Do a request on the simplest store there is."""
    return partial(requests.do, keys)


def test_an_event_tells_what_became_of_a_key(do):
    """And what was there before, if that is asked for."""
    for request in (put("a", "1"), put("a", "2"), put("b", ""), delete("a")):
        do(request)

    news = do(changes("a", "b", 1, previous=True))

    assert news == (
        5,
        [
            Event(b"a", b"1", 2, 1, None),
            Event(b"a", b"2", 3, 2, b"1"),
            Event(b"a", None, 5, 0, b"2"),
        ],
    )
    create_revision, changed, deleted = news.events
    assert (create_revision.is_create, changed.is_create, deleted.is_create) == (True, False, False)
    assert (changed.is_delete, deleted.is_delete) == (False, True)


def test_a_watch_may_leave_out_kinds_of_events(do):
    """The answer still tells how far it is."""
    do(put("a", "1"))
    do(delete("a"))

    assert [event.revision for event in do(changes(after=1, deletes=False)).events] == [2]
    assert [event.revision for event in do(changes(after=1, puts=False)).events] == [3]
    assert do(changes(after=1, puts=False, deletes=False)) == (3, [])


def test_a_revision_is_told_as_a_whole(do, monkeypatch):
    """W1, atomic: a page may become longer for that, up to a bound."""
    monkeypatch.setattr(watch, "PAGE_EVENTS", 2)
    do(transaction(then=[put(key, "1234") for key in "abc"]))
    do(put("d", ""))

    watching = Watching(after=1)
    pages = [watching.take(do(watching.next())) for _ in range(3)]

    assert [[event.key for event in page] for page in pages] == [[b"a", b"b", b"c"], [b"d"], []]
    monkeypatch.setattr(watch, "REVISION_BYTES_MAX", 14)
    with pytest.raises(Rejected) as rejected:
        do(changes(after=1))
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.TOO_LARGE, 14)


def test_an_answer_names_no_revision_behind_its_events(do, monkeypatch):
    """W4: whoever goes on from there misses nothing."""
    monkeypatch.setattr(watch, "PAGE_EVENTS", 1)
    for key in "abc":
        do(put(key, ""))

    assert [event.key for event in do(changes(after=1)).events] == [b"a"]
    assert do(changes(after=1)).revision == 2
    assert do(changes("c", after=1)).revision == do(changes("d", after=1)).revision == 4


def test_a_long_past_is_searched_in_parts(do, monkeypatch):
    """K6: also where a filter leaves nothing to tell; each answer says how far it is."""
    monkeypatch.setattr(watch, "PAGE_STEPS", 102)
    for value in "12345":
        do(put("a", value))
    do(delete("a"))

    watching = Watching(after=1, puts=False)
    found: list[WatchResponse] = []
    while not found or found[-1].revision < 7:
        found.append(do(watching.next()))
        watching.take(found[-1])

    assert [(revision, len(events)) for revision, events in found] == [(3, 0), (5, 0), (7, 1)]


def test_a_slow_client_misses_nothing_or_is_told(do):
    """W2, W3: it asks from where it is, and what it has not heard of is there, or is an error."""
    watching = Watching(after=1)
    for value in "123":
        do(put("a", value))
    assert [event.value for event in watching.take(do(watching.next()))] == [b"1", b"2", b"3"]

    do(delete("a"))
    do(compact(5))

    with pytest.raises(Rejected) as rejected:
        do(watching.next())
    assert (rejected.value.code, rejected.value.limit) == (ErrorCode.COMPACTED, 5)


def test_a_watch_begins_now(do):
    """Not with what was before, and with all that comes after it was begun."""
    do(put("a", "old"))
    watching = Watching("a")
    assert watching.take(do(watching.next())) == []

    do(put("a", "new"))
    do(delete_range("a"))

    assert [event.value for event in watching.take(do(watching.next()))] == [b"new", None]
    assert watching.take(do(watching.next())) == []
