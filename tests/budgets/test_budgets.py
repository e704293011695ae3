"""Keeps each operation's work within its budget. Timings on shared machines are too noisy for CI.

After an optimization, lower the budgets to what `python -m tests.budgets.work` prints. To find the
cause of an increase, compare its output with `--functions 100` before and after the change.
"""

from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

import pytest

from tests.budgets.sharded import Counts, count_gets_and_puts
from tests.budgets.work import ROWS, Work, measure

pytestmark = pytest.mark.slow

TOLERANCE = 1.1

BUDGETS = {
    "put-1": Work(calls=556, written_bytes=2_066),
    "put-1000": Work(calls=37.6, written_bytes=1_960),
    "txn-1": Work(calls=630, written_bytes=2_189),
    "txn-1000": Work(calls=109.3, written_bytes=2_083),
    "get-1": Work(calls=212, written_bytes=0),
    "get-1000": Work(calls=30.1, written_bytes=0),
    "scan-1": Work(calls=303, written_bytes=0),
    "scan-1000": Work(calls=0.6, written_bytes=0),
    "watch-1": Work(calls=788, written_bytes=2_189),
    "watch-100": Work(calls=76.4, written_bytes=22),
}
"""Recorded with Python 3.15 and pages of 4 KiB."""

SHARDED_BUDGETS = {
    "3x12": {
        "get": Counts(calls=29.6, messages=0.72, messages_max=0.73, syncs=0, client_calls=79.5),
        "put": Counts(
            calls=60.6, messages=0.79, messages_max=0.81, syncs=0.0385, client_calls=84.5
        ),
    },
    "9x9": {
        "get": Counts(calls=10.1, messages=0.27, messages_max=0.3, syncs=0, client_calls=79.3),
        "put": Counts(
            calls=19.6, messages=0.28, messages_max=0.31, syncs=0.0175, client_calls=84.4
        ),
    },
}
"""From `python -m tests.budgets.sharded`."""

SPARE_SYNCS = 0.005
"""A run has only dozens of syncs, and any change that shifts the batches adds or removes a few."""


@pytest.mark.parametrize("row", ROWS)
def test_work_per_operation_stays_within_its_budget(row):
    work, _ = measure(row)

    assert 0 < work.calls <= TOLERANCE * BUDGETS[row].calls
    assert work.written_bytes <= TOLERANCE * BUDGETS[row].written_bytes


@pytest.mark.parametrize("layout", ["3x12", pytest.param("9x9", marks=pytest.mark.exhaustive)])
def test_the_busiest_node_and_the_client_of_a_sharded_space_stay_within_their_budgets(layout):
    with ProcessPoolExecutor(1, get_context("spawn")) as process:
        measured = process.submit(count_gets_and_puts, layout).result()

    for load, budget in SHARDED_BUDGETS[layout].items():
        counts, _ = measured[load]
        assert 0 < counts.calls <= TOLERANCE * budget.calls, load
        assert 0 < counts.messages <= TOLERANCE * budget.messages, load
        assert counts.messages_max <= TOLERANCE * budget.messages_max, load
        assert counts.syncs <= TOLERANCE * budget.syncs + SPARE_SYNCS, load
        assert 0 < counts.client_calls <= TOLERANCE * budget.client_calls, load
