"""The long polls behind watches."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from kvorum.kv.client.op import (
    Request,
    Text,
    WatchResponse,
    changes,
    compact,
    count,
    create_space,
    delete,
    drop_space,
    in_space,
    put,
    txn,
)
from kvorum.kv.client.watch import WatchLoop
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Bound, Name
from kvorum.kv.commands.watch import ESTABLISHED, Changes
from kvorum.kv.region import reads, watches
from kvorum.kv.region.contention import COOLDOWN_FACTOR
from kvorum.kv.region.region import PARKED_MS_MAX
from kvorum.messages.client import (
    WAIT,
    CancelRead,
    ClientsRequest,
    ErrorResponse,
    ReadRequest,
    ReadResponse,
    WatchUpdate,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import RoleChanged
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import FOLLOWER, LIMITS, Node, get, refusals

COUNT = encode(count().command)


class Writer:
    """Executes one write after another."""

    def __init__(self, node) -> None:
        self.node = node
        self.session = node.session()
        self.number = 0

    def do(self, request: Request[Any]):
        """Execute a write and return the responses to the other clients."""
        self.number += 1
        writes = WriteRequest(self.session, self.number, self.number, (encode(request.command),))
        return [reply for reply in self.node.run(b"writer", writes) if reply[0] != b"writer"]


@pytest.fixture
def writer(node):
    return Writer(node)


def poll(
    number: int, start: Text = b"", end: Text = b"", after: int = 1, *, puts: bool = True
) -> ReadRequest:
    """Build a poll for changes to a range."""
    return ReadRequest(number, WAIT, (encode(changes(start, end, after=after, puts=puts).command),))


def jobs_poll(number: int, after: int) -> ReadRequest:
    return ReadRequest(number, WAIT, (encode(in_space(b"jobs", changes(after=after)).command),))


def keys_of(replies):
    """Return (client, key) for each event in the responses."""
    return sorted((client, row[0]) for client, reply in replies for row in reply.values[0][2])


def test_a_poll_waits_until_its_range_changes(node, writer):
    assert node.send(b"one", poll(1, b"a", b"a\0")) == []
    assert node.send(b"some", poll(1, b"a", b"c")) == []
    assert node.send(b"all", poll(1)) == []

    assert keys_of(writer.do(put("b", "1"))) == [(b"all", b"b"), (b"some", b"b")]
    assert keys_of(writer.do(put("a", "1"))) == [(b"one", b"a")]
    assert writer.do(delete("a")) == [], "every poll has been answered"


def test_watched_ranges_and_sessions_can_be_listed(node, writer):
    node.send(b"one", poll(1, b"a", b"a\0"))
    for client in (b"some", b"others"):
        node.send(client, poll(1, b"a", b"c"))
    writer.do(put("x", "1"))
    writer.do(put("x", "2"))

    ((_, result),) = node.send(b"page", ClientsRequest(7))

    assert result.watches == ((b"", b"a", b"c", 2), (b"", b"a", b"a\0", 1))
    assert result.sessions == ((writer.session, 0, 2),)


def test_past_events_are_returned_immediately(node, writer):
    writer.do(put("a", "1"))
    writer.do(put("a", "2"))

    ((client, response),) = node.send(b"late", poll(7, after=2))

    assert (client, response.request_id, response.revision) == (b"late", 7, 3)
    assert response.values == ((ErrorCode.OK, 3, ((b"a", 2, 3, 2, b"2", 0),), (), 0),)


def test_a_filtered_event_does_not_end_the_poll(node, writer):
    node.send(b"clerk", poll(1, puts=False))

    assert writer.do(put("a", "1")) == []
    assert keys_of(writer.do(delete("a"))) == [(b"clerk", b"a")]


def test_an_idle_poll_is_advanced_when_its_revision_is_compacted(node, writer):
    node.send(b"quiet", poll(1, b"a", b"b"))
    node.send(b"filtered", poll(2, puts=False))
    for _ in range(3):
        writer.do(put("b", "1"))
    assert node.turn() == []

    node.machine.compact(node.machine.revision, keep_events=False)

    no_events = ((ErrorCode.OK, node.machine.revision, (), (), 0),)
    assert [(client, reply.values) for client, reply in node.turn()] == [
        (b"quiet", no_events),
        (b"filtered", no_events),
    ]


def test_a_poll_times_out_with_an_empty_response(node):
    node.send(b"clerk", poll(1))
    node.now_ms += watches.POLL_MS_MAX - 1
    assert node.turn() == []

    node.now_ms += 1

    assert node.turn() == [(b"clerk", ReadResponse(1, 1, 0, ((ErrorCode.OK, 1, (), (), 0),)))]
    assert node.turn() == []


def test_a_poll_that_was_suspended_again_times_out_before_a_newer_one(node, writer):
    node.send(b"older", poll(1, after=9))
    node.now_ms += 1
    node.turn()
    node.send(b"newer", ReadRequest(1, WAIT, (encode(changes("x", "y", 1).command),)))
    assert writer.do(put("a", "1")) == []

    node.now_ms += watches.POLL_MS_MAX - 1

    assert [client for client, _ in node.turn()] == [b"older"]


def test_a_poll_for_a_future_revision_waits_and_is_then_redirected(node, writer):
    node.send(b"clerk", poll(1, after=3))

    assert writer.do(put("a", "1")) == []
    assert writer.do(put("a", "2")) == []
    assert keys_of(writer.do(put("a", "3"))) == [(b"clerk", b"a")]

    node.send(b"clerk", poll(2, after=9))
    node.now_ms += watches.POLL_MS_MAX
    assert node.turn() == [(b"clerk", ErrorResponse(0, 2, ErrorCode.NOT_LEADER, "one:1"))]


def test_a_node_without_a_leader_redirects_its_watchers(node):
    node.send(b"clerk", poll(1))
    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, 4))
    assert node.turn() == []
    node.now_ms += PARKED_MS_MAX - 1
    assert node.send(b"late", poll(2)) == []

    node.now_ms += 1

    assert node.turn() == [
        (client, ErrorResponse(0, number, ErrorCode.NOT_LEADER, ""))
        for client, number in ((b"clerk", 1), (b"late", 2))
    ]
    assert node.send(b"clerk", poll(3)) == [], "a new poll is not redirected at once"


def test_a_compacted_revision_is_an_error(node, writer):
    writer.do(put("a", "1"))
    node.machine.compact(2, keep_events=False)

    responses = node.send(b"clerk", poll(1, after=1))

    assert responses == [(b"clerk", ReadResponse(1, 2, 0, ((ErrorCode.COMPACTED, 3),)))]


def test_an_established_watch_reads_compacted_events_until_a_flush_deletes_them(node, writer):
    for key in "abc":
        writer.do(put(key, "1"))
    writer.do(compact(node.machine.revision))

    assert keys_of(node.send(b"watcher", repeated_poll(1))) == [
        (b"watcher", key) for key in (b"a", b"b", b"c")
    ]

    node.server.system.flush()
    ((_, response),) = node.send(b"watcher", repeated_poll(2))
    assert response.values == ((ErrorCode.COMPACTED, 4),)


def test_polls_continue_after_a_snapshot_is_installed(node, writer):
    writer.do(put("a", "1"))
    writer.do(put("a", "2"))
    behind = Node(FOLLOWER)
    assert behind.send(b"early", poll(1, after=1)) == []
    assert behind.send(b"late", poll(2, after=2)) == []

    behind.server.system.machine = node.machine

    result = {client: reply.values[0][2] for client, reply in behind.turn()}
    revisions = {client: [row[2] for row in rows] for client, rows in result.items()}
    assert revisions == {b"early": [2, 3], b"late": [3]}


def test_dropping_a_space_ends_its_polls(node, writer):
    writer.do(create_space("jobs"))

    def send_poll(number, after):
        command = in_space(b"jobs", changes(after=after)).command
        return node.send(b"clerk", ReadRequest(number, WAIT, (encode(command),)))

    assert send_poll(1, after=2) == []
    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(b"clerk", b"k")]
    assert send_poll(2, after=3) == []
    ((_, result),) = writer.do(drop_space("jobs"))
    assert result.values == ((ErrorCode.SPACE_NOT_FOUND, 0),)
    assert send_poll(3, after=3) == []
    ((_, result),) = node.confirm_reads(node.machine.applied_index)
    assert result.values == ((ErrorCode.SPACE_NOT_FOUND, 0),)


def test_a_lagging_node_catches_up_before_it_reports_that_a_space_is_missing(node, writer):
    assert node.send(b"clerk", jobs_poll(1, after=2)) == []
    assert node.confirm_reads(node.machine.applied_index + 1) == []

    assert writer.do(create_space("jobs")) == []

    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(b"clerk", b"k")]


def test_a_lagging_node_does_not_end_a_poll_when_it_drops_an_older_space_of_that_name(node, writer):
    writer.do(create_space("jobs"))
    assert node.send(b"clerk", jobs_poll(1, after=node.machine.revision + 2)) == []

    assert writer.do(drop_space("jobs")) + writer.do(create_space("jobs")) == []
    assert node.confirm_reads(node.machine.applied_index) == []

    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(b"clerk", b"k")]


def test_a_lagging_node_does_not_end_an_established_watch_that_is_ahead_of_it(node, writer):
    writer.do(create_space("jobs"))
    command = Changes(
        Bound(b""), Bound(b""), node.machine.revision + 1, ESTABLISHED, 0, Name(b"jobs")
    )
    assert node.send(b"clerk", ReadRequest(1, WAIT, (encode(command),))) == []

    assert node.confirm_reads(node.machine.applied_index + 1) + writer.do(put("other", "")) == []

    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(b"clerk", b"k")]


def test_a_poll_can_be_cancelled_while_it_waits_for_a_read_index(node, writer):
    node.send(b"clerk", jobs_poll(1, after=2))
    node.send(b"clerk", CancelRead(1))
    writer.do(create_space("jobs"))

    assert node.confirm_reads(node.machine.applied_index) == []
    assert not node.region.reads.watches


def test_a_poll_ends_with_its_space_after_a_lagging_node_has_caught_up(node, writer):
    writer.do(create_space("jobs"))
    node.send(b"clerk", jobs_poll(1, after=node.machine.revision + 1))
    writer.do(put("other", ""))

    ((_, result),) = writer.do(drop_space("jobs"))

    assert result.values == ((ErrorCode.SPACE_NOT_FOUND, 0),)


@pytest.mark.parametrize("read_index", [None, 0])
def test_a_read_index_does_not_affect_a_later_poll_with_the_same_id(node, read_index):
    node.send(b"clerk", jobs_poll(1, after=2))
    node.send(b"clerk", jobs_poll(1, after=3))

    assert node.confirm_reads(read_index) == []
    assert len(node.region.reads.watches) == 1


def test_a_poll_is_redirected_if_its_read_index_is_not_applied_in_time(node):
    node.send(b"clerk", jobs_poll(1, after=2))
    node.confirm_reads(node.machine.applied_index + 1)

    node.now_ms += watches.POLL_MS_MAX

    assert [reply.code for _, reply in node.turn()] == [ErrorCode.NOT_LEADER]


def test_a_poll_is_removed_if_its_read_index_is_refused(node):
    node.send(b"clerk", jobs_poll(1, after=2))

    assert len(node.confirm_reads(None)) == 1
    assert not node.region.reads.watches


def test_a_leaderless_node_redirects_a_poll_whose_read_index_it_cannot_apply():
    node = Node(FOLLOWER)
    node.send(b"clerk", jobs_poll(1, after=2))
    node.confirm_reads(node.machine.applied_index + 1)
    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, 4))

    node.now_ms += reads.LEADERLESS_MS_MAX

    assert [reply.code for _, reply in node.turn()] == [ErrorCode.NOT_LEADER]


def test_polls_are_served_over_several_turns_and_share_executions(node, writer, monkeypatch):
    monkeypatch.setattr(reads, "WATCHES_PER_TURN", 2)
    for number in range(5):
        node.send(b"%d" % number, poll(1))

    result = [writer.do(put("a", "1"))]
    while node.server.needs_turn:
        result.append(node.turn())

    assert list(map(len, result)) == [2, 2, 1]
    assert len({id(reply.values[0]) for replies in result[:1] for _, reply in replies}) == 1


def test_waiting_polls_are_limited(node, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_MAX", 1)
    assert node.send(b"one", poll(1)) == []

    assert refusals(node.send(b"two", poll(1))) == [(ErrorCode.OVERLOADED, "one:1")]


def test_only_changes_can_wait(node):
    assert refusals(node.send(b"clerk", get(7, b"k", consistency=WAIT))) == [
        (ErrorCode.BAD_REQUEST, "one:1")
    ]


@pytest.mark.parametrize("operations", [(), ((223,),), ((-1,),), (COUNT, COUNT), (COUNT,)])
def test_a_malformed_waiting_read_is_refused(node, operations):
    ((_, refused),) = node.send(b"clerk", ReadRequest(7, WAIT, operations))

    assert refused.code == ErrorCode.BAD_REQUEST


def test_waiting_polls_are_limited_per_client(node, writer, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 1)
    node.send(b"one", poll(1))
    assert refusals(node.send(b"one", poll(2))) == [(ErrorCode.OVERLOADED, "one:1")]
    assert node.send(b"two", poll(1)) == []

    writer.do(put("a", "1"))

    assert node.send(b"one", poll(3, after=2)) == []


def test_identical_polls_are_answered_in_arrival_order(node, writer):
    """An order that depends on memory addresses would break seed replay."""
    node.send(b"clerk", *map(poll, range(1, 50)))

    replies = writer.do(put("a", ""))

    assert [reply.request_id for _, reply in replies] == list(range(1, 50))


def test_a_cancelled_poll_is_not_answered_and_frees_its_slot(node, writer, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 2)
    node.send(b"clerk", poll(1), poll(2))

    assert node.send(b"other", CancelRead(2)) == []
    assert node.send(b"clerk", CancelRead(1), poll(3), CancelRead(3), CancelRead(9), poll(4)) == []

    assert [reply.request_id for _, reply in writer.do(put("a", "1"))] == [2, 4]
    assert len(node.region.reads.watches) == 0


def test_a_client_with_many_watches_does_not_delay_another_clients_event():
    node = Node(limits=LIMITS._replace(slice_steps=500))
    writer = Writer(node)
    node.send(b"greedy", *[poll(number, b"a%d" % number, b"z") for number in range(100)])
    node.send(b"modest", poll(1, b"k", b"l"))
    while node.server.needs_turn:
        node.now_ms += 1
        node.turn()

    first = Counter(client for client, _ in writer.do(put("k", "v")))
    node.now_ms += 5

    assert first[b"modest"] == 1 and first[b"greedy"] < 10
    assert node.turn() == []  # the backlog rests
    node.now_ms += 5 * COOLDOWN_FACTOR
    assert node.turn()


@pytest.mark.parametrize("key_count", [1, 200])
def test_the_range_index_finds_exactly_the_ranges_that_contain_a_changed_key(key_count):
    random, index = Random(key_count), watches.RangeIndex(0)

    def key(length_min=0):
        return bytes(random.choices(b"\0a\xff", k=random.randint(length_min, 4)))

    table = watches.Watches()
    for number in range(300):
        operation = encode(changes(key(), key(), 0).command)
        table.add(b"client", ReadRequest(number, WAIT, (operation,)), 0, b"", None)
    polls = table.oldest(300)
    for poll in polls:
        index.add(poll)

    for _ in range(50):
        index.remove(polls.pop())
        keys = [key(1) for _ in range(key_count)]
        expected = [
            poll.request_id
            for poll in polls
            if any(poll.command.start <= each < (poll.command.end or b"\xff" * 5) for each in keys)
        ]
        assert sorted(poll.request_id for poll in index.matching(keys)) == expected


def repeated_poll(number: int) -> ReadRequest:
    loop = WatchLoop(end="h")
    loop.take(WatchResponse(1, []))
    return ReadRequest(number, WAIT, (encode(loop.next().command),))


def test_a_repeated_poll_stays_open_for_a_limited_number_of_updates(node, writer):
    node.send(b"watcher", repeated_poll(7))

    replies = [reply for _ in range(watches.UPDATES_MAX + 5) for reply in writer.do(put("a", "1"))]

    updates = [update for _, update in replies]
    assert [update.after for update in updates] == list(range(1, watches.UPDATES_MAX + 1))
    assert [update.values[0][1] for update in updates] == [each.after + 1 for each in updates]
    assert [update for update in updates if update.is_last] == updates[-1:]
    assert not node.server.system.reads.watches


def test_the_polls_of_one_connection_share_a_limit_on_updates(node, writer):
    polls = watches.UPDATES_PER_CLIENT // 4
    node.send(b"watcher", *map(repeated_poll, range(polls)))

    replies = [reply for _ in range(3) for reply in writer.do(put("a", "1"))]
    assert len(replies) == 3 * polls and not any(update.is_last for _, update in replies)
    assert writer.do(put("a", "1"))[0][1].is_last


def test_a_large_result_ends_a_repeated_poll_without_being_sent(node, writer, monkeypatch):
    """The client polls again, and the ordinary response counts against the response budget."""
    monkeypatch.setattr(reads, "UPDATE_BYTES_MAX", 200)
    node.send(b"watcher", repeated_poll(7))
    writer.do(put("a", "1"))
    writer.do(put("unwatched", "1"))

    replies = writer.do(txn(then=[put(key, "1") for key in "abcdefg"]))

    assert replies == [(b"watcher", WatchUpdate(7, 4, 2, 1, ((ErrorCode.OK, 3, (), (), 0),)))]


def test_a_poll_that_waited_long_is_not_repeated(node, writer):
    node.send(b"watcher", repeated_poll(7))
    node.now_ms += watches.REPEAT_MS

    ((_, response),) = writer.do(put("a", "1"))

    assert isinstance(response, ReadResponse) and not node.server.system.reads.watches
