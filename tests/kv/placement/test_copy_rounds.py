"""A copy catches up with writers that would be faster than it, by limiting them."""

from types import SimpleNamespace
from typing import Any

import pytest

from kvorum.kv.placement.copy_rounds import LAST_ROUND_BYTES, STALLED_MS, CopyRounds
from kvorum.messages.local import CopyProgress

MIB = 2**20
STEP_MS = 100


class Parent:
    """A region whose flushes take no time."""

    def __init__(self) -> None:
        self.state = SimpleNamespace(is_flushing=False, memtable_bytes=0)
        self.limits: list[int] = []
        self.writes = SimpleNamespace(limit=self.limits.append)
        self.uncopied = self.flush_count = 0

    def request_flush(self, _reason):
        self.uncopied += self.state.memtable_bytes
        self.state.memtable_bytes = 0
        self.flush_count += 1


@pytest.mark.parametrize("step_bytes", [MIB // 10, 4 * MIB])
def test_writers_that_use_their_whole_limit_leave_little_for_the_seal(step_bytes):
    size = 2_048 * MIB
    parent: Any = Parent()
    parent.uncopied = size
    copy_rounds = CopyRounds([parent], 0)
    now_ms = copied = 0

    while not copy_rounds.is_prepared:
        assert copied < 1.4 * size
        now_ms += STEP_MS
        step = min(step_bytes, parent.uncopied)
        parent.uncopied -= step
        copied += step
        percent = min(100, 100 * copied // size)
        copy_rounds.on_progress(CopyProgress(1, (), percent, parent.uncopied > 0, 1, step))
        copy_rounds.turn(now_ms)
        parent.state.memtable_bytes += parent.limits[-1] * STEP_MS // 1000

    assert parent.uncopied + parent.state.memtable_bytes < 2 * LAST_ROUND_BYTES
    assert parent.flush_count <= 6 and copied > 1.2 * size


def test_a_copy_that_stands_still_holds_back_neither_the_writers_nor_the_seal():
    parent: Any = Parent()
    copy_rounds = CopyRounds([parent], 0)
    copy_rounds.on_progress(CopyProgress(1, (), 40, is_behind=True, step_keys=1))
    copy_rounds.turn(STALLED_MS - 1)
    assert (copy_rounds.is_gaining, len(parent.limits)) == (True, 1)

    copy_rounds.turn(STALLED_MS)

    assert (copy_rounds.is_gaining, len(parent.limits)) == (False, 1)
