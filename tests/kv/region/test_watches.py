"""The server side of watch streams."""

from collections import Counter
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum.kv.clerk.op import Request, count, create_space, delete, drop_space, in_space, put, txn
from kvorum.kv.clerk.op.admin import compact
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.commands import encode
from kvorum.kv.commands.watch import Changes
from kvorum.kv.region import shared, watch_pages, watches
from kvorum.kv.region.range_index import RangeIndex
from kvorum.kv.region.scheduler import Job
from kvorum.kv.shares import watch_bytes
from kvorum.messages.client import (
    CheckWatches,
    ClientsRequest,
    CloseWatch,
    ContinueWatch,
    OpenWatch,
    WriteRequest,
)
from kvorum.messages.errors import ErrorCode
from kvorum.messages.local import FlushReason, RoleChanged
from kvorum.messages.peer import SYSTEM_REGION
from tests.kv.conftest import FOLLOWER, LIMITS, Node, open_watch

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


def watch(number, start="", end="", after=1, credit=10**6, puts=True):
    return open_watch(number, read_changes(start, end, after, puts=puts), credit)


def watch_jobs(number, after):
    return open_watch(number, in_space(b"jobs", read_changes(after=after)))


def keys_of(replies):
    """Return (watch ID, key) for each event in the responses."""
    return [
        (watch_id, reply.changes[index][0][0])
        for _, reply in replies
        for update in reply.updates
        for watch_id in update.watches
        for index in reply.pages[update.page][1:]
    ]


def spans_of(replies):
    """Return (watch ID, old revision, new revision) for each update."""
    return [(each, u.from_revision, u.revision) for u in updates_of(replies) for each in u.watches]


def updates_of(replies):
    return [update for _, reply in replies for update in reply.updates]


def groups_of(replies):
    """Return the watch IDs of each update."""
    return sorted(sorted(update.watches) for update in updates_of(replies))


def errors_of(replies):
    return [update.code for update in updates_of(replies) for _ in update.watches if update.code]


def test_a_connection_gets_one_message_in_which_each_event_appears_once(node, writer):
    assert node.send(b"clerk", watch(1, "a", "b"), watch(2, "a", "d"), watch(3, "x", "y")) == []

    replies = writer.do(txn(then=[put(key, "1") for key in "cae"]))

    assert [len(reply.changes) for _, reply in replies] == [2]
    assert keys_of(replies) == [(1, b"a"), (2, b"c"), (2, b"a")]
    assert spans_of(writer.do(put("x", "1"))) == [(3, 1, 3)]


def test_only_a_further_page_ends_a_full_message(node, writer, monkeypatch):
    monkeypatch.setattr(watch_pages, "PAGE_BYTES", 1)
    node.send(b"clerk", watch(1, "a", "b"), watch(2, "a", "b"), watch(3, "b", "c"))

    replies = writer.do(txn(then=[put("a", ""), put("b", "")]))

    assert [groups_of([each]) for each in replies] == [[[1, 2]], [[3]]]


def test_reads_of_the_history_do_not_grow_with_the_number_of_watches(node, writer, monkeypatch):
    node.send(b"clerk", *[watch(n, f"{n % 30}/", f"{n % 30}0") for n in range(90)])
    reads, apply = [], Changes.apply

    def record(command, view):
        reads.append(command)
        return apply(command, view)

    monkeypatch.setattr(Changes, "apply", record)

    assert writer.do(put("unwatched", "")) == reads == []
    assert len(keys_of(writer.do(txn(then=[put(f"{n}/", "") for n in range(20)])))) == 60
    assert len(reads) == 2


def test_identical_watches_share_one_job_and_one_update(node, writer, monkeypatch):
    node.send(b"clerk", *map(watch, range(1, 301)), watch(301, puts=False), watch(302, "a"))
    node.send(b"other", watch(1))
    new_job = Mock(wraps=Job)
    monkeypatch.setattr(watches, "Job", new_job)

    assert groups_of(writer.do(put("a", ""))) == [[1], list(range(1, 301)), [302]]
    assert new_job.call_count == 4


def test_watches_merge_once_an_event_or_a_check_brings_them_to_one_position(node, writer):
    node.send(b"clerk", watch(1, "a", "b"), watch(2, "x", "y"), watch(3, "a", "b", after=9))
    writer.do(put("m", ""))
    node.send(b"clerk", watch(4, "a", "b", after=2), watch(5, "x", "y", after=2))

    assert spans_of(writer.do(put("a", ""))) == [(1, 1, 3), (4, 2, 3)]
    assert groups_of(node.send(b"clerk", CheckWatches(6))) == [[1, 4], [2], [3], [5]]
    assert groups_of(writer.do(put("x", ""))) == [[2, 5]]


def test_a_watch_without_credit_leaves_its_group_until_it_has_caught_up(node, writer):
    node.send(b"clerk", watch(1, credit=1), watch(2), watch(3), watch(4, credit=1))

    assert groups_of(writer.do(put("a", ""))) == [[1, 2, 3, 4]]
    assert groups_of(writer.do(put("b", ""))) == [[2, 3]]
    assert keys_of(node.send(b"clerk", ContinueWatch(1, 10**6))) == [(1, b"b")]
    assert groups_of(writer.do(put("c", ""))) == [[1], [2, 3]]
    assert groups_of(node.send(b"clerk", CheckWatches(5))) == [[1, 2, 3]]


def test_each_watch_of_a_group_has_its_own_report_and_is_closed_on_its_own(node, writer):
    node.send(b"clerk", *[watch(number, "x", "y") for number in (1, 2, 3, 4)])
    node.send(b"clerk", ContinueWatch(2, 0, 2), ContinueWatch(3, 0, 3), CloseWatch(1))

    assert spans_of(writer.do(put("a", ""))) == [(2, 1, 2)]
    assert spans_of(writer.do(put("a", ""))) == [(3, 1, 3)]
    assert sorted(spans_of(writer.do(put("x", "")))) == [(2, 2, 4), (3, 3, 4), (4, 1, 4)]


def test_each_watch_of_a_group_is_charged_until_an_error_ends_them_all(node, writer):
    budget = node.server.budgets.watches
    writer.do(create_space("jobs"))
    node.send(b"clerk", watch_jobs(1, after=2), watch_jobs(2, after=2))
    node.confirm_reads(node.machine.applied_index)
    assert budget.total == 2 * watch_bytes(b"", b"")

    (update,) = updates_of(writer.do(drop_space("jobs")))

    assert (update.watches, update.code) == ((1, 2), ErrorCode.SPACE_NOT_FOUND)
    assert (budget.total, node.region.watches.count) == (0, 0)


def test_a_watch_without_credit_pauses_and_then_misses_nothing(node, writer):
    node.send(b"clerk", watch(1, credit=1))

    assert keys_of(writer.do(put("a", "1"))) == [(1, b"a")]
    assert writer.do(put("b", "1")) + writer.do(put("c", "1")) == []
    assert keys_of(node.send(b"clerk", ContinueWatch(1, 100))) == [(1, b"b"), (1, b"c")]


def test_a_check_advances_idle_watches_and_drops_those_without_credit(node, writer):
    node.send(b"clerk", watch(1, "x", "y"), watch(2, credit=0), watch(3, after=9))
    writer.do(put("a", "1"))

    assert spans_of(node.send(b"clerk", CheckWatches(4))) == [(1, 1, 2), (3, 9, 9)]
    ((_, reply),) = node.send(b"stranger", CheckWatches(5))
    assert (reply.request_id, reply.revision, reply.updates) == (5, 2, ())


def test_only_the_watches_of_a_silent_connection_expire(node, writer):
    node.send(b"alive", watch(1))
    node.send(b"silent", watch(2))
    node.now_ms += watches.SILENCE_MS_MAX // 2
    node.turn()
    node.send(b"alive", CheckWatches(3))
    node.now_ms += watches.SILENCE_MS_MAX // 2

    assert keys_of(writer.do(put("a", "1"))) == [(1, b"a")]


def test_a_requested_revision_is_reported_even_without_events(node, writer):
    node.send(b"clerk", watch(1, "x", "y"))

    assert node.send(b"clerk", ContinueWatch(1, 0, 3)) + writer.do(put("a", "1")) == []
    assert spans_of(writer.do(create_space("other"))) == [(1, 1, 3)]
    assert writer.do(put("a", "2")) == []


def test_watched_ranges_can_be_listed(node):
    node.send(b"one", watch(1, b"a", b"a\0"))
    for client in (b"some", b"others"):
        node.send(client, watch(1, b"a", b"c"))

    ((_, result),) = node.send(b"page", ClientsRequest(7))

    assert result.watches == ((b"", b"a", b"c", 2), (b"", b"a", b"a\0", 1))


def test_a_filtered_event_is_not_sent(node, writer):
    node.send(b"clerk", watch(1, puts=False))

    assert writer.do(put("a", "1")) == []
    assert keys_of(writer.do(delete("a"))) == [(1, b"a")]


def test_an_idle_watch_is_advanced_when_its_revision_is_compacted(node, writer):
    node.send(b"clerk", watch(1, "a", "b"), watch(2, puts=False))
    for _ in range(3):
        writer.do(put("b", "1"))

    assert spans_of(writer.do(compact(4))) == [(1, 1, 4), (2, 1, 4)]


def test_a_watch_from_a_future_revision_waits_for_it(node, writer):
    node.send(b"clerk", watch(1, after=3))

    assert writer.do(put("a", "1")) + writer.do(put("b", "2")) == []
    assert keys_of(writer.do(put("c", "3"))) == [(1, b"c")]


def test_a_node_without_a_leader_redirects_its_watchers(node):
    node.send(b"clerk", watch(1), watch_jobs(2, after=2))
    node.server.on_raft(RoleChanged(SYSTEM_REGION, "follower", 0, 4))
    node.now_ms += watches.LEADERLESS_MS_MAX
    assert node.turn() == []

    node.now_ms += watches.LEADERLESS_MS_MAX

    assert errors_of(node.turn()) == [ErrorCode.NOT_LEADER] * 2
    assert node.send(b"clerk", watch(3)) == [], "a new watch is not redirected at once"


def test_only_a_running_watch_reads_compacted_events_and_only_until_a_flush(node, writer):
    node.send(b"clerk", watch(1, credit=0), watch(2, credit=0))
    for key in "abc":
        writer.do(put(key, "1"))
    writer.do(compact(node.machine.revision))

    assert errors_of(node.send(b"clerk", watch(3))) == [ErrorCode.COMPACTED]
    assert len(keys_of(node.send(b"clerk", ContinueWatch(1, 1)))) == 3
    node.region.request_flush(FlushReason.AGE)
    assert errors_of(node.send(b"clerk", ContinueWatch(2, 1))) == [ErrorCode.COMPACTED]


def test_watches_continue_after_a_snapshot_is_installed(node, writer):
    writer.do(put("a", "1"))
    writer.do(put("b", "2"))
    behind = Node(FOLLOWER)
    assert behind.send(b"clerk", watch(1, after=1), watch(2, after=2)) == []

    behind.region.replica.machine = node.machine
    behind.now_ms = behind.server.timers.due_ms

    assert keys_of(behind.turn()) == [(1, b"a"), (1, b"b"), (2, b"b")]


def test_a_lagging_node_catches_up_before_it_looks_for_a_space(node, writer):
    writer.do(create_space("jobs"))
    assert node.send(b"clerk", watch_jobs(1, after=node.machine.revision + 2)) == []
    assert node.confirm_reads(node.machine.applied_index + 2) == []

    assert writer.do(drop_space("jobs")) + writer.do(create_space("jobs")) == []

    assert keys_of(writer.do(in_space(b"jobs", put("k", "")))) == [(1, b"k")]


def test_a_watch_is_removed_if_its_read_index_is_refused(node):
    node.send(b"clerk", watch_jobs(1, after=2))

    assert len(node.confirm_reads(None)) == 1
    assert not node.region.watches.count


@pytest.mark.parametrize("operations", [(), ((223,),), ((24,),), (COUNT, COUNT), (COUNT,)])
def test_a_malformed_watch_is_refused(node, operations):
    ((_, refused),) = node.send(b"clerk", OpenWatch(7, 1, operations))

    assert refused.code == ErrorCode.BAD_REQUEST


def test_watches_are_limited_and_a_closed_one_frees_its_slot(node, writer, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 2)

    assert errors_of(node.send(b"clerk", *map(watch, (1, 2, 3)))) == [ErrorCode.SHARE_EXCEEDED]
    assert node.send(b"other", CloseWatch(2)) == []
    assert node.send(b"clerk", CloseWatch(1), watch(4), CloseWatch(4), watch(5)) == []
    assert keys_of(writer.do(put("a", "1"))) == [(2, b"a"), (5, b"a")]


def test_unlimited_credit_does_not_lift_the_limit_on_unsent_responses(node, writer, monkeypatch):
    monkeypatch.setattr(shared, "LARGE_BYTES", 500)
    monkeypatch.setattr(shared, "UNSENT_BYTES_MAX", 1_000)
    node.send(b"stuck", watch(1, credit=2**60))
    assert keys_of(writer.do(put("a", bytes(600))))

    assert [each.code for _, each in writer.do(put("a", bytes(600)))] == [ErrorCode.OVERLOADED]
    assert not node.region.watches.count


def test_a_client_with_many_watches_does_not_delay_another_clients_event():
    node = Node(limits=LIMITS._replace(slice_steps=200))
    writer = Writer(node)
    node.send(b"greedy", *[watch(number, f"a{number}", "z") for number in range(100)])
    node.send(b"modest", watch(1, "k", "l"))
    while node.server.needs_turn:
        node.turn()

    first = Counter({client: len(reply.updates) for client, reply in writer.do(put("k", "v"))})

    assert first[b"modest"] == 1 and first[b"greedy"] < 20 and node.server.needs_turn


@pytest.mark.parametrize("key_count", [1, 200])
def test_the_range_index_finds_exactly_the_ranges_that_contain_a_changed_key(key_count):
    random, index = Random(key_count), RangeIndex[int]()

    def key(length_min=0):
        return bytes(random.choices(b"\0a\xff", k=random.randint(length_min, 4)))

    ranges = [(key(), key()) for _ in range(300)]
    for number, each in enumerate(ranges):
        index.add(each, number)

    for _ in range(50):
        index.remove(ranges.pop(), len(ranges))
        keys = [key(1) for _ in range(key_count)]
        assert sorted(index.matching(keys)) == [
            number
            for number, (start, end) in enumerate(ranges)
            if any(start <= each < (end or b"\xff" * 5) for each in keys)
        ]


def test_refused_watches_share_one_message(node, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_PER_CLIENT_MAX", 0)

    replies = node.send(b"clerk", *map(watch, (1, 2, 3)))

    assert (len(replies), errors_of(replies)) == (1, [ErrorCode.SHARE_EXCEEDED] * 3)


def test_a_new_watch_does_not_inherit_the_silence_of_its_connection(node, writer):
    node.send(b"clerk", watch(1), CloseWatch(1))
    node.now_ms += watches.SILENCE_MS_MAX - 1
    node.turn()
    node.send(b"clerk", watch(2))
    node.now_ms += 1_000

    assert keys_of(writer.do(put("a", "1"))) == [(2, b"a")]
