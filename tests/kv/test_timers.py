"""The timer queue."""

from functools import partial

from kvorum.kv.timers import NEVER_MS, Timers


def test_each_callback_runs_once_at_its_earliest_deadline():
    timers, runs = Timers(), list[tuple[str, int]]()
    a, b = (partial(lambda name: runs.append((name, timers.now_ms)), name) for name in "ab")
    for delay_ms, callback in (30, a), (20, b), (10, a), (40, b):
        timers.call_within(delay_ms, callback)

    while timers.due_ms != NEVER_MS:
        timers.advance(timers.due_ms)

    assert runs == [("a", 10), ("b", 20)]
