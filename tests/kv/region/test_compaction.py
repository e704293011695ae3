"""Automatic compaction by age and by bytes written."""

from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.region.compaction import CHECKPOINTS, LARGE_DELETION_BYTES, AutoCompaction
from kvorum.kv.region.region import ACTIVE_TIMER_MS
from kvorum.kv.region.writes import IDLE_COMPACTION_MS
from kvorum.messages.client import STALE, ReadRequest, WriteRequest
from kvorum.messages.local import Committed
from kvorum.messages.payload import decode_payload
from kvorum.messages.peer import COMMAND, SYSTEM_REGION, Entry
from kvorum.storage.mvcc.keyspaces import STORED_VERSION_BYTES
from tests.kv.conftest import LIMITS, Node, make_keyspaces, open_session, put

HOUR_MS = 3_600_000


def apply(compaction, now_ms, revision, size):
    compaction.on_applied(now_ms, revision, size)
    compaction.update(now_ms, now_ms)


@pytest.mark.parametrize(("step_ms", "size"), [(60_000, 0), (0, 1_000)], ids=["age", "size"])
def test_both_limits_hold_although_the_node_restarts_after_every_write(step_ms, size):
    saved: tuple[Any, ...] = ()
    for revision in range(1, 200):
        compaction = AutoCompaction(HOUR_MS, 60_000, saved=saved)
        apply(compaction, revision * step_ms, revision, size)
        saved = compaction.dump()

        assert compaction.revision == max(0, revision - 62)


def test_history_is_kept_for_the_retention_period():
    compaction = AutoCompaction(HOUR_MS, 10**9)
    for minute in range(300):
        apply(compaction, minute * 60_000, revision=minute, size=1)
        assert minute - 60 - 60 // CHECKPOINTS - 2 <= compaction.revision <= max(0, minute - 60)

    assert compaction.revision > 0


def test_history_is_limited_by_bytes_written():
    compaction = AutoCompaction(HOUR_MS, 1_000)
    for revision in range(1, 500):
        apply(compaction, 0, revision, size=10)
        assert revision - 100 - 4 <= compaction.revision <= max(0, revision - 100)

    assert compaction.revision > 0


def test_the_revision_that_was_current_while_idle_is_kept():
    compaction = AutoCompaction(HOUR_MS, 1_000)
    apply(compaction, 0, revision=5, size=1)

    apply(compaction, 24 * HOUR_MS, revision=6, size=1)

    assert compaction.revision == 4


@pytest.mark.parametrize("step_ms", [0, 1, 1_000])
def test_the_number_of_checkpoints_is_bounded(step_ms):
    compaction = AutoCompaction(HOUR_MS, 1_000_000)
    for number in range(20_000):
        apply(compaction, number * step_ms, number, size=number % 5_000)
        assert len(compaction._checkpoints) <= 2 * CHECKPOINTS + 2


def test_the_leader_logs_the_revision_to_compact_to_with_the_next_write():
    node = Node()
    session = node.session()
    node.run(b"clerk", *(put(session, number) for number in range(1, 4)))
    revision = node.machine.revision

    number = 4
    while node.machine.compacted < revision - 1:
        assert node.now_ms < 1.1 * LIMITS.history_ms
        node.now_ms += 500
        node.run(b"clerk", put(session, number, acknowledged_below=number))
        number += 1

    assert node.now_ms > LIMITS.history_ms


def test_entries_replayed_at_startup_are_not_treated_as_old():
    before = Node()
    before.send(b"clerk", open_session(1, 1))
    node = Node()
    replayed = tuple([Entry(1, COMMAND, message.payload) for message in before.log])
    node.server.on_raft(Committed(SYSTEM_REGION, 1, replayed))
    node.now_ms = 10 * HOUR_MS
    node.turn()

    compacted = []
    for number in range(1, 4):
        node.send(b"clerk", put(1, number))
        compacted += [
            decode_payload(message.payload, FEATURE_LEVEL).compact for message in node.log
        ]
        node.append()
        node.commit()

    assert compacted == [0, 0, 0]


@pytest.mark.parametrize(
    ("write", "compacts"), [(op.put("k", keep_value=True), True), (op.append("k", "+"), False)]
)
def test_retention_counts_the_bytes_that_a_write_stores(write, compacts):
    """A put with `keep_value` stores the whole value again, but an unflushed append does not."""
    node = Node(limits=LIMITS._replace(history_bytes=10_000))
    session = node.session()
    node.run(b"clerk", put(session, 1, value=bytes(1_000)))

    for number in range(2, 30):
        node.now_ms += ACTIVE_TIMER_MS
        node.run(b"clerk", WriteRequest(session, number, number, (encode(write.command),)))

    assert bool(node.machine.compacted) is compacts


@pytest.mark.parametrize(
    ("change", "size"),
    [
        (lambda spaces: spaces[0].put(2, b"k", b""), 1_001 + STORED_VERSION_BYTES),
        (lambda spaces: spaces[0].delete(2, b"k"), 1_002 + 2 * STORED_VERSION_BYTES),
        (lambda spaces: spaces.clear(0), 0),
    ],
    ids=["overwrite", "delete", "drop the space"],
)
def test_history_consists_of_the_old_versions_and_their_overhead(change, size):
    spaces = make_keyspaces({b"k": bytes(1_000)})
    spaces.freeze()
    _, before = spaces.sizes()

    change(spaces)

    _, after = spaces.sizes()
    assert after - before == size


def test_an_idle_leader_compacts_expired_history():
    node = Node()
    session = node.session()
    node.run(b"clerk", *(put(session, number) for number in range(1, 4)))

    while node.now_ms < LIMITS.history_ms + 2 * IDLE_COMPACTION_MS:
        node.now_ms += 500
        node.run(b"clerk")

    assert node.machine.compacted == node.machine.revision - 1


@pytest.mark.parametrize(("size", "revision"), [(LARGE_DELETION_BYTES, 5), (1_000_000, 0)])
def test_a_clients_compaction_discards_the_events_of_only_a_large_deletion(size, revision):
    compaction = AutoCompaction(HOUR_MS, 10**9)
    compaction.on_applied(0, revision=5, size=size)
    compaction.on_compacted(4)
    assert compaction.revision == 0

    compaction.on_compacted(5)

    assert compaction.revision == revision


def test_new_keys_do_not_count_as_history():
    node = Node(limits=LIMITS._replace(history_bytes=3_000))
    session = node.session()

    for number in range(1, 30):
        node.now_ms += ACTIVE_TIMER_MS
        node.run(b"clerk", put(session, number, b"k%d" % number, bytes(1_000), number))

    assert not node.machine.compacted


@pytest.mark.parametrize(
    ("writes", "interval_ms", "is_readable"),
    [(20, ACTIVE_TIMER_MS, True), (60, ACTIVE_TIMER_MS, False), (20, 900, False)],
    ids=["scan in progress", "history too large", "scan abandoned"],
)
def test_a_paginated_scan_delays_compaction_within_bounds(writes, interval_ms, is_readable):
    node = Node(limits=LIMITS._replace(history_bytes=3_000))
    session = node.session()
    node.run(b"clerk", put(session, 1, b"a"), put(session, 2, b"b"))
    revision = node.machine.revision
    node.send(b"reader", ReadRequest(1, STALE, (encode(op.page(limit=1).command),)))

    for number in range(3, writes):
        node.now_ms += interval_ms
        node.run(b"clerk", put(session, number, b"a", bytes(1_000), number))

    assert (node.machine.compacted <= revision) is is_readable


def test_a_long_scan_keeps_its_revision_through_a_stall_of_a_minute():
    compaction = AutoCompaction(history_ms=1_000, history_bytes=1_000)
    for revision in range(1, 6):  # the scan outlasts both limits
        compaction.on_scan(1_000 * revision, 1)
        apply(compaction, 1_000 * revision, revision, size=1_000)

    compaction.update(65_000, 65_000)
    assert compaction.revision == 0

    compaction.update(75_000, 75_000)
    assert compaction.revision == 4


@pytest.mark.parametrize(("region_mib", "overwritten_mib"), [(100, 512), (1_024, 2_048)])
def test_a_scan_of_a_larger_region_survives_more_writes(region_mib, overwritten_mib):
    compaction = AutoCompaction(HOUR_MS, 256 * 2**20)
    compaction.scale_to(region_mib * 2**20)
    compaction.on_scan(0, 1)
    revision = 1
    while compaction.revision <= 1:
        revision += 1
        apply(compaction, 0, revision, size=2**20)

    assert revision == pytest.approx(overwritten_mib, abs=8)
