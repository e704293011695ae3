"""Keeps each operation's work within its budget. Timings on shared machines are too noisy for CI.

After an optimization, lower the budgets to what `python -m kvorum.bench.work` prints. To find the
cause of an increase, compare its output with `--functions 100` before and after the change.
"""

import pytest

from kvorum.bench.work import ROWS, Work, measure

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


@pytest.mark.parametrize("row", ROWS)
def test_work_per_operation_stays_within_its_budget(row):
    work, _ = measure(row)

    assert 0 < work.calls <= TOLERANCE * BUDGETS[row].calls
    assert work.written_bytes <= TOLERANCE * BUDGETS[row].written_bytes
