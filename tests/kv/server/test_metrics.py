"""The KVServer's timing counters and its history of samples."""

from types import SimpleNamespace as Fake

import pytest

from kvorum.kv.server.metrics import SAMPLES_MAX, OperationTotals, ProcessProbe, ServerMetrics
from kvorum.messages.client import SamplesRequest
from tests.kv.conftest import Node, get, put


@pytest.fixture
def metrics():
    return ServerMetrics()


def nonzero(metrics):
    """Return the non-zero counters, without histograms."""
    return {
        name: count
        for name, count in metrics.counters()
        if count and not name.startswith("batch_") and "_ns_" not in name
    }


def receive(metrics, frames, now, *, proposed=True):
    """Run a turn of 30 ns that receives frames, and proposes or queues them."""
    metrics.on_frames(frames, now)
    if proposed:
        metrics.on_proposed(now + 10)
    metrics.on_turn_end(now + 30, queued_writes=0 if proposed else frames)


def commit(metrics, now):
    """Run a turn that applies a batch after 5 ns and responds 7 ns later."""
    metrics.on_local_message(now)
    if metrics.timed_region is not None:
        metrics.on_applied(now, now + 5)
    metrics.on_turn_end(now + 12)


def test_turns_frames_and_batches_are_counted(metrics):
    receive(metrics, 3, 1_000)
    commit(metrics, 2_010)

    assert nonzero(metrics) == {
        "kvserver_turns": 2,
        "kvserver_busy_ns": 30 + 12,
        "frames": 3,
        "batches": 1,
        "batches_ns": 1_000,
    }


def test_the_stages_of_a_batch_add_up_to_its_latency(metrics):
    receive(metrics, 1, 1_000)
    receive(metrics, 2, 1_500, proposed=False)
    metrics.on_local_message(2_000)
    metrics.on_applied(2_000, 2_005)
    metrics.on_proposed(2_010)
    metrics.on_turn_end(2_020)
    commit(metrics, 3_010)

    values = dict(metrics.counters())
    assert values["batch_waits_ns"] == (1_010 - 1_000) + (2_010 - 1_500)
    assert values["batches_ns"] == (2_000 - 1_010) + (3_010 - 2_010)
    assert values["batch_applies_ns"] == 5 + 5
    assert values["batch_replies_ns"] == 15 + 7
    assert values["batch_answers_ns"] == (2_020 - 1_000) + (3_022 - 1_500)
    assert values["batch_answers"] == 2


def test_an_entry_without_requests_is_not_counted(metrics):
    receive(metrics, 1, 1_000)
    commit(metrics, 2_010)
    metrics.on_proposed(9_000)
    metrics.on_turn_end(9_010)
    commit(metrics, 9_500)

    assert nonzero(metrics)["batches"] == 1


def test_only_one_batch_is_timed_at_a_time(metrics):
    receive(metrics, 1, 1_000)
    receive(metrics, 4, 1_200)
    commit(metrics, 2_010)
    commit(metrics, 2_100)

    values = nonzero(metrics)
    assert (values["batches"], values["batches_ns"]) == (1, 1_000)


def test_a_discarded_batch_is_not_timed(metrics):
    receive(metrics, 1, 1_000)
    metrics.discard_batch()
    commit(metrics, 9_000)

    assert "batches" not in nonzero(metrics)


def test_an_idle_turn_is_not_counted(metrics):
    metrics.on_turn_end(1_010)

    assert nonzero(metrics) == {}


def test_a_node_takes_one_sample_per_second():
    node = Node(probe=ProcessProbe(memory_and_disk_bytes=lambda: (50, 60)))
    session = node.session()
    for now_ms in (999, 1_010, 1_050, 2_030):
        node.now_ms = now_ms
        node.run(b"clerk", put(session, now_ms, acknowledged_below=now_ms))

    ((_, samples),) = node.send(b"page", SamplesRequest(7))

    assert samples.request_id == 7
    assert [row[0] for row in samples.rows] == [2_030, 1_020, 0]
    assert samples.rows[1][1:5] == (3, 1, node.machine.applied_index - 3, 0)
    assert {row[-2:] for row in samples.rows} == {(50, 60)}


def test_samples_are_kept_for_ten_minutes(node):
    for second in range(SAMPLES_MAX + 5):
        node.now_ms = second * 1_000
        node.turn()

    ((_, samples),) = node.send(b"page", SamplesRequest(7))

    assert len(samples.rows) == SAMPLES_MAX
    assert samples.rows[0][0] == (SAMPLES_MAX - 1) * 1_000


def test_totals_survive_a_snapshot_and_the_deletion_of_a_peer():
    def region(region_id, writes, *, is_leader=False):
        machine, reads = Fake(executed=Fake(operations=writes)), Fake(operations_served=1)
        return Fake(id=region_id, machine=machine, reads=reads, replica=Fake(is_leader=is_leader))

    totals = OperationTotals()
    totals.update([region(0, 10), region(5, 100, is_leader=True)])
    totals.forget(5)
    totals.update([region(0, 3)])  # a snapshot has replaced its state machine
    totals.update([region(0, 4, is_leader=True), region(5, 200)])

    assert (totals.writes, totals.leader_writes, totals.reads) == (314, 101, 3)


def test_a_read_is_timed_from_its_turn_until_its_response_is_sent():
    node = Node()
    metrics = node.server.metrics
    metrics.reads.on_first_request(1_000)
    node.send(b"client", get(1, b"k"), get(2, b"k"))
    metrics.on_turn_end(1_100)

    metrics.reads.on_first_request(2_000)
    node.confirm_reads(0)
    metrics.on_turn_end(2_500)

    counters = dict(metrics.counters())
    assert (counters["read_answers"], counters["read_answers_ns"]) == (2, 2 * 1_500)


def test_a_server_with_a_backlog_is_busy_between_its_turns(metrics):
    metrics.on_frames(1, 1_000)
    metrics.on_turn_end(1_100, has_backlog=True)
    metrics.on_turn_end(1_500)
    metrics.on_turn_end(9_000)

    assert metrics.busy_ns == 500
