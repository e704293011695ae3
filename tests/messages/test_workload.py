"""Adding up samples of work."""

import pytest

from kvorum.messages.client import Workload, WorkSample
from kvorum.messages.workload import (
    NO_CULPRIT,
    SIGNIFICANT_STEPS_PER_S,
    WorkRow,
    describe_unexplained,
    rows_without_secrets,
    work_rows,
)

SAMPLE = WorkSample(b"app", 7, "10.0.0.1", b"ann", "get", b"", b"k", steps=10, calls=1, size=4)


def node(*samples: WorkSample, duration_ms=1_000):
    return Workload(0, duration_ms, 50, samples)


def of_keys(*keys: bytes):
    return [node(*(SAMPLE._replace(key=key) for key in keys))]


def shares(rows):
    return {row.keys: row.work_percent for row in rows}


def test_the_nodes_rates_are_added_up_and_sorted_by_work():
    scan = SAMPLE._replace(operation="scan", key=b"bulk/1", steps=30, calls=3, size=600)

    rows = work_rows([node(SAMPLE, scan), node(scan._replace(key=b"bulk/2"), duration_ms=3_000)])

    assert rows == [
        WorkRow(80, 4, 800, "app[7] on 10.0.0.1", "ann", "scan", "", "bulk/"),
        WorkRow(20, 1, 4, "app[7] on 10.0.0.1", "ann", "get", "", "k"),
    ]


def test_a_prefix_shows_one_more_segment_and_keeps_the_shares():
    workloads = of_keys(b"a/b:1", b"a/b:2", b"a/c", b"/registry/pods", b"")

    assert shares(work_rows(workloads)) == {"a/": 60, "/registry/": 20, "*": 20}
    assert shares(work_rows(workloads, b"a/")) == {"a/b:": 40, "a/c": 20}


def test_a_client_with_many_groups_of_keys_has_one_large_row():
    workloads = of_keys(*(b"user%d" % number for number in range(90)), *[b"hot"] * 10)

    assert shares(work_rows(workloads)) == {"*": 90, "hot": 10}
    assert len(work_rows(workloads, by="keys")) == 91


def test_many_small_workers_and_their_hot_key_stand_out_when_added_up():
    workers = [
        SAMPLE._replace(program=b"worker", pid=pid, address=f"10.0.0.{pid % 4}", key=b"hot")
        for pid in range(1, 101)
    ]
    workloads = [node(SAMPLE._replace(steps=250), *workers)]

    assert work_rows(workloads)[0].client == "app[7] on 10.0.0.1"
    assert work_rows(workloads, by="client")[0] == WorkRow(
        80, 100, 400, "worker (100 processes) on 4 hosts", "ann", "", "", ""
    )
    assert work_rows(workloads, by="keys")[0] == WorkRow(80, 100, 400, "", "", "", "", "hot")


def test_text_for_others_has_no_whole_key():
    workloads = of_keys(b"secret1", b"/secret2", b"token:secret3", b"")

    assert shares(rows_without_secrets(workloads)) == {"*": 75, "token:": 25}


@pytest.mark.parametrize("field", ["program", "user", "space", "key"])
def test_untrusted_text_is_escaped(field):
    hostile = "é\n\x1b[2J\u202e".encode() + b"\xff"

    (row,) = work_rows([node(SAMPLE._replace(**{field: hostile}))])  # type: ignore[arg-type]

    assert r"é\n\x1b[2J\u202e\xff" in " ".join(map(str, row))


def test_a_client_without_an_introduction_is_known_by_its_address():
    (row,) = work_rows([node(SAMPLE._replace(program=b"", pid=0))])

    assert row.client == "unnamed on 10.0.0.1"


def test_only_a_saturated_node_with_little_work_is_unexplained():
    heavy = SAMPLE._replace(steps=SIGNIFICANT_STEPS_PER_S)
    workloads = {
        "quiet": node(SAMPLE),
        "loaded": node(heavy)._replace(busy_percent=90),
        "throttled": node(heavy, duration_ms=5_000)._replace(busy_percent=90),
        "silent": None,
    }

    assert describe_unexplained(workloads) == [f"throttled is saturated, but {NO_CULPRIT}"]
