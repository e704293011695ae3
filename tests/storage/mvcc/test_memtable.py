"""Tests the memtable's key ordering, change checks and undo."""

from random import Random
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.messages.history import Record
from kvorum.messages.history import replay as real_replay
from kvorum.storage.mvcc.memtable import SAMPLE_STEP, Memtable


@given(st.dictionaries(st.binary(min_size=1, max_size=3), st.none() | st.binary(max_size=2)))
def test_parts_yield_all_keys_in_order(values):
    memtable = Memtable()
    for key, value in values.items():
        memtable.put(1, key, value)
    assert [key for part in memtable.parts(SAMPLE_STEP) for key in part] == sorted(values)


def test_parts_have_about_the_requested_size():
    memtable = Memtable()
    for number in Random(1).sample(range(50_000), 50_000):
        memtable.put(number, b"%06d" % number, b"")
    sizes = [len(part) for part in memtable.parts(1_000)]
    assert sum(sizes) == 50_000
    assert 40 <= len(sizes) <= 60
    assert max(sizes) < 4_000


def test_few_keys_form_a_single_part():
    memtable = Memtable()
    assert list(memtable.parts(1_000)) == [[]]
    memtable.put(1, b"b", b"2")
    memtable.put(1, b"a", None)
    assert list(memtable.parts(1_000)) == [[b"a", b"b"]]


def test_is_changed_stops_at_the_end_of_the_shorter_list(monkeypatch):
    memtable = Memtable()
    for number in range(10_000):
        memtable.put(number, b"%06d" % number, b"")
    for number in range(3):
        memtable.put(10_000 + number, b"other", b"")
    visited = []
    keys = Memtable.keys

    def recording_keys(self, start, end):
        for key in keys(self, start, end):
            visited.append(key)
            yield key

    monkeypatch.setattr(Memtable, "keys", recording_keys)

    assert not memtable.is_changed(b"0", b"1", 9_999)
    assert len(visited) <= 3
    assert memtable.is_changed(b"0", b"1", 9_998)
    assert not memtable.is_changed(b"001234", b"001235", 1_234)
    assert memtable.is_changed(b"001234", b"001235", 1_233)
    assert len(visited) <= 8


@pytest.mark.parametrize("reads_own_write", [False, True])
def test_undo_does_not_replay_all_changes_of_a_key(monkeypatch, reads_own_write):
    """One request can hold thousands of rejected transactions, so each must be cheap."""
    replay = Mock(wraps=real_replay)
    monkeypatch.setattr("kvorum.storage.mvcc.memtable.replay", replay)
    memtable = Memtable()
    for revision in range(1, 1_001):
        memtable.put(revision, b"busy", b"kept")

    for _ in range(50):
        assert memtable.record(b"busy", lambda _: None) == Record(1, 1_000, 1_000, b"kept")
        memtable.put(1_001, b"busy", b"undone")
        if reads_own_write:
            assert memtable.record(b"busy", lambda _: None) == Record(1, 1_001, 1_001, b"undone")
        memtable.undo(1_000)

    assert sum(len(call.args[1]) for call in replay.call_args_list) <= 2 * 1_000 + 50
