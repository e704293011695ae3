"""Percentiles, summaries and merging of measurements."""

from collections import Counter

import pytest

from kvorum.loadgen.measurements import Measurement, merge, percentile_ms, summarize

pytestmark = pytest.mark.slow


def test_percentiles_index_the_sorted_latencies():
    latencies = Counter({microseconds * 1000: 1 for microseconds in range(1, 101)})

    assert [percentile_ms(latencies, share) for share in (0.0, 0.5, 0.99, 1.0)] == [1, 50, 99, 100]
    assert percentile_ms(Counter(), 0.5) == 0


def test_throughput_is_measured_up_to_the_last_success():
    result = summarize(Measurement(10.0, 12.0, 0.5, 3, [Counter({2000: 10})], 0.25))

    assert (result["ops"], result["failed"], result["seconds"], result["per_s"]) == (
        10,
        3,
        2.0,
        5.0,
    )
    assert (result["p50_ms"], result["pause_ms"], result["client_cpu_s"]) == (2.0, 500.0, 0.25)
    assert "minutes" not in result


def test_a_long_run_reports_each_complete_minute():
    minutes = [Counter({1000: 600}), Counter({2000: 300}), Counter({9000: 1})]

    result = summarize(Measurement(0.0, 121.0, 0.0, 0, minutes, 0.0))

    assert result["ops"] == 901
    assert result["minutes"] == [{"per_s": 10.0, "p99_ms": 1.0}, {"per_s": 5.0, "p99_ms": 2.0}]


def test_measurements_of_processes_are_merged():
    one = Measurement(1.0, 5.0, 0.1, 1, [Counter({1000: 2}), Counter({1000: 1})], 1.0)
    other = Measurement(1.5, 6.0, 0.3, 2, [Counter({1000: 1, 3000: 1})], 2.0)

    merged = merge([one, other])

    minutes = [Counter({1000: 3, 3000: 1}), Counter({1000: 1})]
    assert merged == Measurement(1.0, 6.0, 0.3, 3, minutes, 3.0)
