"""The tables of `bench.versus`."""

import pytest

from kvorum.bench.versus.tables import HEADLINES, results_table, summary_table
from kvorum.bench.versus.workloads import FRESH_ROWS, LOADS, QUICK, row_load
from kvorum.loadgen.measurements import LoadResult

pytestmark = pytest.mark.slow


def load_result(
    per_s: float, p50_ms: float = 1.0, p99_ms: float = 2.0, cpu: float = 1.0
) -> LoadResult:
    times = {"p50_ms": p50_ms, "p99_ms": p99_ms}
    return {"per_s": per_s, "cpu_s_per_10k": cpu, "failed": 0} | times


def cells(table: str) -> list[list[str]]:
    """Parse a Markdown table into rows of cells."""
    rows = [line for line in table.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in row.strip("|").split("|")] for row in rows]


def test_every_headline_refers_to_an_existing_row():
    assert {headline.row for headline in HEADLINES} <= {*LOADS, *FRESH_ROWS}


@pytest.mark.parametrize("op", ["put", "get"])
def test_a_thousand_requests_run_in_both_shapes(op):
    loads = (row_load(row, QUICK) for row in (f"{op}-1000", f"{op}-1000-conns"))
    assert [(load.clients, load.conns) for load in loads] == [(1_000, 100), (1_000, 1_000)]


def test_results_show_medians_and_ratios():
    kvorum = [load_result(30_000), load_result(100), load_result(40_000)]
    results = {"put-16": {"kvorum": kvorum, "etcd": [load_result(10_000)] * 3}}

    _, _, ours, peer = cells(results_table(results))

    assert ours == ["put-16", "kvorum", "30,000", "1.00", "2.00", "1.00", "", "0", "3.00"]
    assert peer[-1] == "1.00"


def test_the_summary_compares_the_metric_of_each_headline():
    results = {
        "put-1000": {"kvorum": [load_result(61_000)], "etcd": [load_result(10_000)]},
        "put-1": {"kvorum": [load_result(1, p50_ms=1.7)], "etcd": [load_result(1)]},
        "gap": {"kvorum": [{"gap_ms": 390.0}], "etcd": [{"gap_ms": 1300.0}]},
    }

    ratios = {row[0]: row[3] for row in cells(summary_table(results))[2:]}

    assert ratios == {
        "puts/s, 1,000 requests on 100 connections": "6.10 x",
        "put p50, 1 client": "1.70 x",
        "downtime after leader kill": "0.30 x",
    }


def test_headlines_need_etcd_results():
    assert "without etcd" in summary_table({"put-1": {"kvorum": [load_result(1)]}})
