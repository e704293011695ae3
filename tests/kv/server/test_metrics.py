"""kv/server/metrics.py: what is counted of a put's way through a KVServer, and remembered."""

import pytest

from kvorum.kv.server.metrics import SAMPLES_MAX, ServerCounters
from kvorum.messages.client import SamplesRequest
from tests.kv.conftest import put


@pytest.fixture
def counters():
    """Of a node that has just started."""
    return ServerCounters()


def told(counters):
    """What was counted, without what is 0."""
    return {
        name: count
        for name, count in counters.counted()
        if count and not name.startswith("batch_") and "_ns_" not in name
    }


def hear(counters, frames, now, *, left=True):
    """A turn of so many frames, that begins now and ends 30 later; they leave or wait."""
    counters.on_first_frame(now)
    counters.heard += frames
    counters.on_flush(now + 10)
    counters.waiting = 0 if left else frames
    if left:
        counters.on_left(now + 10)
    counters.on_end(now + 30)


def commit(counters, now):
    """Word from Raft in a turn of its own: applied 5 later, answered 7 after that."""
    counters.on_message(now)
    if counters.left_at:
        counters.on_applied(now, now + 5)
    counters.on_flush(now + 6)
    counters.on_end(now + 12)


def test_a_batch_counts_once_for_each_of_its_frames(counters):
    """So the mean over frames is what their clients see."""
    hear(counters, 3, 1_000)
    commit(counters, 2_010)

    assert told(counters) == {
        "kvserver_turns": 2,
        "kvserver_busy_ns": 30 + 12,
        "frames": 3,
        "frames_decode_ns": 3 * 10,
        "frames_batched": 3,
        "frames_batch_ns": 3 * 1_000,
        "frames_apply_ns": 3 * 5,
        "frames_reply_ns": 3 * 7,
        "batches": 1,
        "batches_ns": 1_000,
    }


def test_the_stages_of_a_batch_add_up_to_the_time_until_its_answers(counters):
    """From the first frame of the batch: here the second one comes while another is on its way."""
    hear(counters, 1, 1_000)
    hear(counters, 2, 1_500, left=False)
    counters.on_message(2_000)
    counters.on_applied(2_000, 2_005)
    counters.on_flush(2_010)
    counters.waiting = 0
    counters.on_left(2_010)
    counters.on_end(2_020)
    commit(counters, 3_010)

    found = dict(counters.counted())
    assert found["batch_waits_ns"] == (1_010 - 1_000) + (2_010 - 1_500)
    assert found["batches_ns"] == (2_000 - 1_010) + (3_010 - 2_010)
    assert found["batch_applies_ns"] == 5 + 5
    assert found["batch_replies_ns"] == 15 + 7
    assert found["batch_answers_ns"] == (2_020 - 1_000) + (3_022 - 1_500)
    assert found["batch_answers"] == 2


def test_a_batch_that_only_tells_the_time_is_no_write(counters):
    """The leader writes it for sessions and leases, while no client waits."""
    hear(counters, 1, 1_000)
    commit(counters, 2_010)
    counters.on_left(9_000)
    counters.on_end(9_010)
    commit(counters, 9_500)

    assert told(counters)["batches"] == 1


def test_what_comes_while_a_batch_is_on_its_way_waits_for_it(counters):
    """From the end of its own turn's reading to the turn that lets it leave."""
    hear(counters, 1, 1_000)
    hear(counters, 2, 1_500, left=False)
    counters.on_message(2_000)
    counters.on_applied(2_000, 2_005)
    counters.on_flush(2_010)
    counters.waiting = 0
    counters.on_left(2_010)
    counters.on_end(2_020)
    commit(counters, 3_010)

    found = told(counters)
    assert found["frames_gather_ns"] == 2 * 500
    assert (found["batches"], found["batches_ns"]) == (2, 990 + 1_000)
    assert found["frames_reply_ns"] == 1 * 15 + 2 * 7


def test_of_batches_one_is_timed_at_a_time(counters):
    """The second, which need not wait when the first takes long, is not."""
    hear(counters, 1, 1_000)
    hear(counters, 4, 1_200)
    commit(counters, 2_010)
    commit(counters, 2_100)

    found = told(counters)
    assert (found["batches"], found["frames_batched"], found["batches_ns"]) == (1, 1, 1_000)


def test_a_batch_that_is_refused_or_unseated_is_not_timed(counters):
    """It would count until some later batch comes back."""
    hear(counters, 1, 1_000)
    counters.abandon()
    commit(counters, 9_000)

    assert "batches" not in told(counters)


def test_a_turn_in_which_nothing_came_is_none(counters):
    """A node that idles is not busy."""
    counters.on_flush(1_000)
    counters.on_end(1_010)

    assert told(counters) == {}


def test_a_node_remembers_its_figures_of_each_second(node):
    """How long ago, term, leader, applied index, writes, reads, answers, sizes."""
    node.server.last_minutes.measure = lambda: (50, 60)
    session = node.session()
    for now_ms in (999, 1_010, 1_050, 2_030):
        node.now_ms = now_ms
        node.run(b"clerk", put(session, now_ms, below=now_ms))

    ((_, told),) = node.says(b"page", SamplesRequest(7))

    assert told.request_id == 7
    assert [row[0] for row in told.rows] == [2_030, 1_020, 0]
    assert told.rows[1][1:5] == (3, 1, node.machine.applied_index - 3, 0)
    assert {row[-2:] for row in told.rows} == {(50, 60)}


def test_a_node_forgets_what_is_older_than_ten_minutes(node):
    """So it takes no more memory, however long the node runs."""
    for second in range(SAMPLES_MAX + 5):
        node.now_ms = second * 1_000
        node.turn()

    ((_, told),) = node.says(b"page", SamplesRequest(7))

    assert len(told.rows) == SAMPLES_MAX
    assert told.rows[0][0] == (SAMPLES_MAX - 1) * 1_000
