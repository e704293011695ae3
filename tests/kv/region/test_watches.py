"""kv/region/watches.py: who waits is told once there is something to tell."""

from typing import Any

import pytest

from kvorum.kv.client.op import (
    Request,
    Text,
    changes,
    count_page,
    create_space,
    delete,
    drop_space,
    in_space,
    put,
)
from kvorum.kv.commands import encode
from kvorum.kv.region import watches
from kvorum.kv.region.region import PARKED_MS_MAX
from kvorum.messages.client import (
    WAIT,
    ClientsRequest,
    ErrorResponse,
    ReadRequest,
    ReadResponse,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import RoleChanged
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import FOLLOWER, Node, get, refusals

COUNT = encode(count_page().command)


class Writer:
    """Has one request after the other executed."""

    def __init__(self, node) -> None:
        self.node = node
        self.session = node.session()
        self.number = 0

    def do(self, request: Request[Any]):
        """The answers that this leads to, without the writer's own."""
        self.number += 1
        writes = WriteRequest(self.session, self.number, self.number, (encode(request.command),))
        return [reply for reply in self.node.run(b"writer", writes) if reply[0] != b"writer"]


@pytest.fixture
def writer(node):
    """A client that writes."""
    return Writer(node)


def asks(
    number: int, first: Text = b"", last: Text = b"", after: int = 1, *, puts: bool = True
) -> ReadRequest:
    """A read that waits for a change in a range."""
    return ReadRequest(number, WAIT, (encode(changes(first, last, after, puts=puts).command),))


def keys_of(replies):
    """Who is told of which keys."""
    return sorted((client, row[1]) for client, reply in replies for row in reply.values[0][2])


def test_a_read_waits_until_its_keys_are_changed(node, writer):
    """Others are not told."""
    assert node.says(b"one", asks(1, b"a", b"a\0")) == []
    assert node.says(b"some", asks(1, b"a", b"c")) == []
    assert node.says(b"all", asks(1)) == []

    assert keys_of(writer.do(put("b", "1"))) == [(b"all", b"b"), (b"some", b"b")]
    assert keys_of(writer.do(put("a", "1"))) == [(b"one", b"a")]
    assert writer.do(delete("a")) == [], "nobody asks any more"


def test_what_is_watched_can_be_listed(node, writer):
    """Most clients first; of a session only the end of its number is told."""
    node.says(b"one", asks(1, b"a", b"a\0"))
    for client in (b"some", b"others"):
        node.says(client, asks(1, b"a", b"c"))
    writer.do(put("x", "1"))
    writer.do(put("x", "2"))

    ((_, told),) = node.says(b"page", ClientsRequest(7))

    assert told.watches == ((b"", b"a", b"c", 2), (b"", b"a", b"a\0", 1))
    assert told.sessions == ((writer.session, 0, 2),)


def test_what_has_happened_is_told_at_once(node, writer):
    """So nothing is lost between two questions."""
    writer.do(put("a", "1"))
    writer.do(put("a", "2"))

    ((client, answer),) = node.says(b"late", asks(7, after=2))

    assert (client, answer.request_id, answer.revision) == (b"late", 7, 3)
    assert answer.values == ((ErrorCode.OK, 3, ((3, b"a", (2, 3, 2, b"2", 0), None),)),)


def test_a_change_that_is_filtered_wakes_nobody(node, writer):
    """A watch for deletions only goes on waiting."""
    node.says(b"clerk", asks(1, puts=False))

    assert writer.do(put("a", "1")) == []
    assert keys_of(writer.do(delete("a"))) == [(b"clerk", b"a")]


def test_a_watch_whose_keys_do_not_change_stays_up_to_date(node, writer):
    """W3: before what its client knows is forgotten, the client is told how far it is."""
    node.says(b"quiet", asks(1, b"a", b"b"))
    node.says(b"filtered", asks(2, puts=False))
    for _ in range(3):
        writer.do(put("b", "1"))
    assert node.turn() == []

    node.machine.compacted = node.machine.revision

    nothing = ((ErrorCode.OK, node.machine.revision, ()),)
    assert [(client, reply.values) for client, reply in node.turn()] == [
        (b"quiet", nothing),
        (b"filtered", nothing),
    ]


def test_a_wait_has_an_end(node):
    """The client may be gone; one that is there asks again from the revision it is told."""
    node.says(b"clerk", asks(1))
    node.now_ms += watches.HELD_MS_MAX - 1
    assert node.turn() == []

    node.now_ms += 1

    assert node.turn() == [(b"clerk", ReadResponse(1, 1, 0, ((ErrorCode.OK, 1, ()),)))]
    assert node.turn() == []


def test_a_revision_to_come_is_waited_for(node, writer):
    """W3: this node may lag; nothing earlier is told."""
    node.says(b"clerk", asks(1, after=3))

    assert writer.do(put("a", "1")) == []
    assert writer.do(put("a", "2")) == []
    assert keys_of(writer.do(put("a", "3"))) == [(b"clerk", b"a")]

    node.says(b"clerk", asks(2, after=9))
    node.now_ms += watches.HELD_MS_MAX
    assert node.turn() == [(b"clerk", ErrorResponse(0, 2, ErrorCode.NOT_LEADER, "one:1"))]


def test_a_node_without_a_leader_sends_its_watchers_elsewhere(node):
    """It may be cut off, and hear of nothing; the others go on."""
    node.says(b"clerk", asks(1))
    node.server.on_local(RoleChanged(SYSTEM_REGION, "follower", 0, 4))
    assert node.turn() == []
    node.now_ms += PARKED_MS_MAX - 1
    assert node.says(b"late", asks(2)) == []

    node.now_ms += 1

    assert node.turn() == [
        (client, ErrorResponse(0, number, ErrorCode.NOT_LEADER, ""))
        for client, number in ((b"clerk", 1), (b"late", 2))
    ]
    assert node.says(b"clerk", asks(3)) == [], "they do not go round in circles for no leader"


def test_a_forgotten_revision_is_an_error(node, writer):
    """W3: it names the oldest one left."""
    writer.do(put("a", "1"))
    node.machine.compacted = 2

    answers = node.says(b"clerk", asks(1, after=1))

    assert answers == [(b"clerk", ReadResponse(1, 2, 0, ((ErrorCode.COMPACTED, 2),)))]


def test_a_node_that_installs_a_snapshot_goes_on(node, writer):
    """W5: each watch hears what it has missed, and nothing again."""
    writer.do(put("a", "1"))
    writer.do(put("a", "2"))
    behind = Node(FOLLOWER)
    assert behind.says(b"early", asks(1, after=1)) == []
    assert behind.says(b"late", asks(2, after=2)) == []

    behind.server.system.machine = node.system.machine

    told = {client: reply.values[0][2] for client, reply in behind.turn()}
    revisions = {client: [row[0] for row in rows] for client, rows in told.items()}
    assert revisions == {b"early": [2, 3], b"late": [3]}


def test_a_watched_space_may_be_dropped(node, writer):
    """Its watchers hear of it at once, also where another one of that name comes."""
    writer.do(create_space("jobs"))

    def ask(number, after):
        command = in_space(b"jobs", changes(after=after)).command
        return node.says(b"clerk", ReadRequest(number, WAIT, (encode(command),)))

    assert ask(1, after=2) == []
    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(b"clerk", b"k")]
    assert ask(2, after=3) == []
    ((_, told),) = writer.do(drop_space("jobs"))
    assert told.values == ((ErrorCode.SPACE_NOT_FOUND, 0),)
    assert [reply.values for _, reply in ask(3, after=3)] == [((ErrorCode.SPACE_NOT_FOUND, 0),)]


def test_many_answers_take_several_turns(node, writer, monkeypatch):
    """K6: everybody else would wait for them; and what all ask is looked up once."""
    monkeypatch.setattr(watches, "ANSWERED_MAX", 2)
    for number in range(5):
        node.says(b"%d" % number, asks(1))

    told = [writer.do(put("a", "1"))]
    while node.server.is_delayed:
        told.append(node.turn())

    assert list(map(len, told)) == [2, 2, 1]
    assert len({id(reply.values[0]) for replies in told[:1] for _, reply in replies}) == 1


def test_only_so_many_may_wait(node, monkeypatch):
    """Further ones are told to back off."""
    monkeypatch.setattr(watches, "HELD_MAX", 1)
    assert node.says(b"one", asks(1)) == []

    assert refusals(node.says(b"two", asks(1))) == [(ErrorCode.OVERLOADED, "one:1")]


def test_not_every_read_can_wait(node):
    """There is always something to tell of a value."""
    assert refusals(node.says(b"clerk", get(7, b"k", level=WAIT))) == [
        (ErrorCode.BAD_REQUEST, "one:1")
    ]


@pytest.mark.parametrize("operations", [(), ((223,),), ((-1,),), (COUNT, COUNT), (COUNT,)])
def test_what_cannot_wait_is_refused(node, operations):
    """C5: a frame of four bytes must not end a node."""
    ((_, refused),) = node.says(b"clerk", ReadRequest(7, WAIT, operations))

    assert refused.reason == ErrorCode.BAD_REQUEST


def test_one_client_does_not_take_all_places(node, writer, monkeypatch):
    """K6: and a place is free again with the answer."""
    monkeypatch.setattr(watches, "HELD_OF_CLIENT_MAX", 1)
    node.says(b"one", asks(1))
    assert refusals(node.says(b"one", asks(2))) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.says(b"two", asks(1)) == []

    writer.do(put("a", "1"))

    assert node.says(b"one", asks(3, after=2)) == []


def test_equal_watches_are_answered_in_the_order_in_which_they_came(node, writer):
    """An order by memory addresses made a failed seed pass when it was replayed."""
    node.says(b"clerk", *map(asks, range(1, 50)))

    replies = writer.do(put("a", ""))

    assert [reply.request_id for _, reply in replies] == list(range(1, 50))
