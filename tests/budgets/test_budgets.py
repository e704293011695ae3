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
    "put-1": Work(calls=519, written_bytes=2_051),
    "put-1000": Work(calls=35.2, written_bytes=2_077),
    "txn-1": Work(calls=589, written_bytes=2_174),
    "txn-1000": Work(calls=102.1, written_bytes=2_200),
    "get-1": Work(calls=200, written_bytes=0),
    "get-1000": Work(calls=27.6, written_bytes=0),
    "scan-1": Work(calls=291, written_bytes=0),
    "scan-1000": Work(calls=0.55, written_bytes=0),
    "watch-1": Work(calls=753, written_bytes=2_174),
    "watch-100": Work(calls=73, written_bytes=22),
}
"""Recorded with Python 3.11 and pages of 4 KiB. Later versions inline comprehensions."""

SHARDED_BUDGETS = {
    "3x12": {
        "get": Counts(calls=28.2, messages=0.71, messages_max=0.74, syncs=0, client_calls=75.4),
        "put": Counts(
            calls=60.3, messages=0.81, messages_max=0.83, syncs=0.0395, client_calls=81.4
        ),
    },
    "9x9": {
        "get": Counts(calls=9.5, messages=0.3, messages_max=0.32, syncs=0, client_calls=75.3),
        "put": Counts(
            calls=18.3, messages=0.28, messages_max=0.32, syncs=0.0215, client_calls=81.2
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
