"""The Changes command: complete revisions, in order, without duplicates."""

from kvorum.kv.clerk.op import Item, delete, put
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.op.results import Event


def test_events_have_the_new_and_previous_state_of_the_key(do):
    for request in (put("a", "1"), put("a", "2"), put("b", ""), delete("a")):
        do(request)

    response = do(read_changes("a", "b", 1, previous=True))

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

    assert [event.revision for event in do(read_changes(after=1, deletes=False)).events] == [2]
    assert [event.revision for event in do(read_changes(after=1, puts=False)).events] == [3]
    assert do(read_changes(after=1, puts=False, deletes=False)) == (3, [])
