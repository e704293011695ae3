"""Merging the nodes' samples into the history of the cluster."""

import pytest

from kvorum.gateways.web.model.history import Sample, history

NAMES = {1: "node1", 2: "node2"}
NOW = 1_000_000.0


def samples(seconds, leader=2, term=1, late_ms=0, rates=None):
    """Return a node's samples, one for each of these numbers of seconds ago."""
    rows = []
    for ago in seconds:
        counts = {name: rate * (100 - ago) for name, rate in (rates or {}).items()}
        sample = Sample(1000 * ago - late_ms, term, leader, 100 - ago, 0, 0, 0, 0, 5, 6)
        rows.append(tuple(sample._replace(**counts)))
    return rows


def test_each_row_combines_all_nodes():
    """Reads are summed; writes and their latency come from the leader."""
    rates = {"reads": 1, "writes": 40, "batches": 5, "batches_ns": 10_000_000}
    by_node = {
        "node1": samples([3, 2, 1], rates={"reads": 10, "writes": 40}),
        "node2": samples([3, 2, 1], late_ms=9, rates=rates),
    }

    before, row = history(by_node, NAMES, NOW)

    assert (row["leader"], row["term"]) == ("node2", 1)
    assert (row["writes_per_s"], row["reads_per_s"], row["write_ms"]) == (40, 11, 2)
    assert row["nodes"]["node1"] == {"lag_ms": 0, "memory": 5, "disk": 6}
    assert row["at"] - before["at"] == 1000
    assert NOW - row["at"] == pytest.approx(1000, abs=10)


def test_followers_supply_the_write_rate_of_a_dead_leader():
    by_node = {
        "node1": samples([9, 8], rates={"writes": 40})
        + samples([7, 6], leader=0)
        + samples([5], leader=1),
        "node2": samples([5], leader=1),
    }

    with_leader, *_, leaderless, now = history(by_node, NAMES, NOW)

    assert (with_leader["leader"], with_leader["writes_per_s"], with_leader["write_ms"]) == (
        "node2",
        40,
        None,
    )
    assert (leaderless["leader"], leaderless["writes_per_s"], leaderless["reads_per_s"]) == (
        None,
        None,
        None,
    )
    assert now["leader"] == "node1"


def test_lag_is_derived_from_applied_indexes():
    late = [(*row[:3], 90, *row[4:]) for row in samples([3, 2, 1])]

    *_, row = history({"node1": samples([12, *range(11, 0, -1)]), "node2": late}, NAMES, NOW)

    assert row["nodes"]["node2"]["lag_ms"] == 8000


def test_history_is_empty_without_two_samples():
    assert history({}, NAMES, NOW) == history({"node1": samples([1])}, NAMES, NOW) == []


def test_writes_to_sharded_spaces_are_summed_over_their_leaders():
    """They continue while the system region has no leader."""
    by_node = {
        "node1": samples([2, 1], leader=0, rates={"writes": 50, "leader_writes": 30}),
        "node2": samples([2, 1], leader=0, rates={"writes": 60, "leader_writes": 45}),
    }

    (row,) = history(by_node, NAMES, NOW)

    assert row["writes_per_s"] == 75
