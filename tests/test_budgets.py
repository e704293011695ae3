"""Keeps each operation's work within its budget. Timings on shared machines are too noisy for CI.

After an optimization, lower the budgets to what `python -m kvorum.bench.work` prints. To find the
cause of an increase, compare its output with `--functions 100` before and after the change.
"""

import pytest

from kvorum.bench.work import ROWS, Work, measure

TOLERANCE = 1.1

BUDGETS = {
    "put-1": Work(calls=816, written_bytes=2_045),
    "put-1000": Work(calls=67, written_bytes=2_077),
    "txn-1": Work(calls=923, written_bytes=2_168),
    "txn-1000": Work(calls=178, written_bytes=2_200),
    "get-1": Work(calls=309, written_bytes=0),
    "get-1000": Work(calls=42, written_bytes=0),
    "scan-1": Work(calls=406, written_bytes=0),
    "scan-1000": Work(calls=0.7, written_bytes=0),
    "watch-1": Work(calls=1_203, written_bytes=2_168),
    "watch-100": Work(calls=131, written_bytes=22),
}
"""Recorded with Python 3.11 and pages of 4 KiB. Later versions inline comprehensions."""


@pytest.mark.parametrize("row", ROWS)
def test_work_per_operation_stays_within_its_budget(row):
    work, _ = measure(row)

    assert 0 < work.calls <= TOLERANCE * BUDGETS[row].calls
    assert work.written_bytes <= TOLERANCE * BUDGETS[row].written_bytes
