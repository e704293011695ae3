"""The Changes command: complete revisions, in order, without duplicates."""

from functools import partial

import pytest

from kvorum.kv.client.op import (
    Event,
    Item,
    changes,
    compact,
    delete,
    delete_prefix,
    put,
)
from kvorum.kv.client.watch import WatchLoop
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
