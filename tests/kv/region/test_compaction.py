"""kv/region/compaction.py: the past is kept for so long, or less if much is written."""

import pytest

from kvorum.kv.client import op
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.region.compaction import MARKS_MAX, Retention
from kvorum.messages.client import WriteRequest
from kvorum.messages.local import Committed
from kvorum.messages.payload import decode_payload
from kvorum.messages.peer import COMMAND, SYSTEM_REGION, Entry
from tests.kv.conftest import LIMITS, Node, opening, put

HOUR_MS = 3_600_000


def test_the_past_is_kept_for_its_time():
    """Every revision that was the latest one within that time, and little more."""
    retention = Retention(HOUR_MS, 10**9)
    for minute in range(300):
        retention.note(minute * 60_000, revision=minute, size=1)
        assert minute - 60 - 60 // MARKS_MAX - 2 <= retention.oldest <= max(0, minute - 60)

    assert retention.oldest > 0


def test_of_much_that_is_written_less_is_kept():
    """The past lies on disk: its size has a bound, whatever its age."""
    retention = Retention(HOUR_MS, 1_000)
    for revision in range(1, 500):
        retention.note(0, revision, size=10)
        assert revision - 100 - 4 <= retention.oldest <= max(0, revision - 100)

    assert retention.oldest > 0


def test_what_was_the_present_during_a_pause_is_kept():
    """A reader that began before the first write after a day finds its revision, and its events."""
    retention = Retention(HOUR_MS, 1_000)
    retention.note(0, revision=5, size=1)

    retention.note(24 * HOUR_MS, revision=6, size=1)

    assert retention.oldest == 4


@pytest.mark.parametrize("step_ms", [0, 1, 1_000])
def test_few_moments_are_remembered(step_ms):
    """However many entries there are, and however large."""
    retention = Retention(HOUR_MS, 1_000_000)
    for number in range(20_000):
        retention.note(number * step_ms, number, size=number % 5_000)
        assert len(retention._marks) <= 2 * MARKS_MAX + 2


def test_a_leader_writes_into_the_log_what_is_forgotten():
    """So that all nodes forget the same; it says so once, and nothing while nothing is old."""
    node = Node()
    session = node.session()
    told = []
    for number in range(1, 6):
        node.now_ms += LIMITS.history_ms // 2 + 1
        node.says(b"clerk", put(session, number))
        told += [decode_payload(message.payload, 1).compact for message in node.log]
        node.place()
        node.commit()

    assert told == [0, 0, 0, 1, 2]
    assert node.machine.compacted == 2


def test_what_a_node_applies_at_its_start_is_not_taken_for_old():
    """It does so before its first turn, when it does not know the time yet."""
    before = Node()
    before.says(b"clerk", opening(1, 1))
    node = Node()
    replayed = tuple([Entry(1, COMMAND, message.payload) for message in before.log])
    node.server.on_raft(Committed(SYSTEM_REGION, 1, replayed))
    node.now_ms = 10 * HOUR_MS
    node.turn()

    forgotten = []
    for number in range(1, 4):
        node.says(b"clerk", put(1, number))
        forgotten += [
            decode_payload(message.payload, FEATURE_LEVEL).compact for message in node.log
        ]
        node.place()
        node.commit()

    assert forgotten == [0, 0, 0]


@pytest.mark.parametrize(
    ("write", "forgets"), [(op.put("k", keep_value=True), True), (op.append("k", "+"), False)]
)
def test_the_history_counts_the_bytes_that_a_write_stores(write, forgets):
    """A put that keeps the value stores it again; appends within one flush do not."""
    node = Node(limits=LIMITS._replace(history_bytes=3_000))
    session = node.session()
    node.run(b"clerk", put(session, 1, value=bytes(1_000)))

    for number in range(2, 30):
        node.run(b"clerk", WriteRequest(session, number, number, (encode(write.command),)))

    assert bool(node.machine.compacted) is forgets
