"""The latency breakdown of `bench.profile`."""

import socket

import pytest

from kvorum.bench.figures.stages import STAGES, compute_stages, node_cost
from kvorum.bench.profile import read_counters

pytestmark = pytest.mark.exhaustive

COUNTERS = {
    "kvserver_turns": 30,
    "kvserver_busy_ns": 5_000_000,
    "operations": 100,
    "frames": 100,
    "frames_decode_ns": 100 * 20_000,
    "frames_gather_ns": 100 * 300_000,
    "frames_batched": 100,
    "frames_batch_ns": 100 * 2_000_000,
    "frames_apply_ns": 100 * 40_000,
    "frames_reply_ns": 100 * 60_000,
    "batches": 10,
    "batches_ns": 10 * 1_000_000,
    "raft_turns": 40,
    "raft_busy_ns": 8_000_000,
    "writes": 10,
    "entries": 10,
    "writes_ns": 10 * 500_000,
    "syncs_ns": 10 * 300_000,
    "commits": 10,
    "commits_ns": 10 * 800_000,
}


def test_stages_add_up_to_the_client_latency():
    stages = compute_stages(COUNTERS, clerk_us=50.0, mean_us=3_000.0)

    assert {stage.name: round(stage.us) for stage in stages} == {
        "clerk": 50,
        "decode": 20,
        "previous batch": 300,
        "propose": 400,
        "log write": 1_000,
        "replicate": 600,
        "apply": 40,
        "reply": 60,
        "network and waiting": 530,
    }
    assert sum(stage.us for stage in stages) == pytest.approx(3_000)


def test_replication_counts_only_beyond_the_leaders_own_write():
    quick = COUNTERS | {"commits_ns": 10 * 450_000}
    values = {
        stage.name: stage.us for stage in compute_stages(quick, clerk_us=0.0, mean_us=3_000.0)
    }

    assert (values["log write"], values["replicate"]) == (1_000, 0)


def test_an_idle_node_has_zero_costs():
    zero_counters = dict.fromkeys(COUNTERS, 0)

    assert node_cost("node1", zero_counters, 5) == ("node1", 0, 0, 0, 0, 0)
    assert [us for _, us in compute_stages(zero_counters, 1.0, 3.0)] == [1, *[0] * 7, 2]


def test_profile_prints_charts_and_saves_an_svg(cluster, run, tmp_path):
    file = tmp_path / "put.svg"
    options = ("--clients", "1,8", "--seconds", "0.4", "--keys", "50", "--svg", str(file))
    code, output, errors = run(
        "kvorum.bench.profile", *options, "--endpoints", ",".join(cluster.endpoints)
    )

    assert (code, errors) == (0, "")
    assert "\nclients: 1; " in output and "\nclients: 8; " in output
    assert all(output.count(f" {name} ") >= 2 for name in STAGES)
    assert "node1 (leader)" in output
    assert b"<svg" in file.read_bytes()


def test_nodes_count_the_stages_of_each_put(cluster):
    """With a single client, each put is its own batch, log write and commit."""
    before = read_counters(cluster.endpoints[0], 5.0)
    with cluster.clerk(30.0) as clerk:
        for number in range(20):
            clerk.put(b"%d" % number, b"v")
    after = read_counters(cluster.endpoints[0], 5.0)

    assert before and after
    deltas = {name: after[name] - before.get(name, 0) for name in after}
    assert deltas["operations"] == 20
    assert deltas["batches"] >= 20 and deltas["writes"] >= 20 and deltas["commits"] >= 20
    assert deltas["syncs_ns"] > 0 and deltas["writes_ns"] > 0
    assert deltas["batches_ns"] > 0


def test_reading_counters_from_a_silent_port_times_out():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert read_counters("{}:{}".format(*silent.getsockname()), 0.2) is None
