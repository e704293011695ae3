"""What is in memory until it is flushed, and how it is taken out for that."""

from random import Random
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.messages.history import Record
from kvorum.messages.history import replay as changed
from kvorum.storage.mvcc.memtable import SAMPLE_STEP, Memtable


@given(st.dictionaries(st.binary(min_size=1, max_size=3), st.none() | st.binary(max_size=2)))
def test_its_parts_are_all_of_it_in_order(values):
    """Whatever the keys are, and however they came."""
    memtable = Memtable()
    for key, value in values.items():
        memtable.put(1, key, value)
    assert [key for part in memtable.parts(SAMPLE_STEP) for key in part] == sorted(values)


def test_a_part_is_about_as_large_as_was_asked_for():
    """However many there are: sorting one is to hold nobody up."""
    memtable = Memtable()
    for number in Random(1).sample(range(50_000), 50_000):
        memtable.put(number, b"%06d" % number, b"")
    sizes = [len(part) for part in memtable.parts(1_000)]
    assert sum(sizes) == 50_000
    assert 40 <= len(sizes) <= 60
    assert max(sizes) < 4_000


def test_fewer_keys_than_a_sample_takes_are_one_part():
    """None, or some."""
    memtable = Memtable()
    assert list(memtable.parts(1_000)) == [[]]
    memtable.put(1, b"b", b"2")
    memtable.put(1, b"a", None)
    assert list(memtable.parts(1_000)) == [[b"a", b"b"]]


def test_a_compare_goes_through_the_shorter_list(monkeypatch):
    """K6: few later changes are enough to know, however many keys the range has."""
    memtable = Memtable()
    for number in range(10_000):
        memtable.put(number, b"%06d" % number, b"")
    for number in range(3):
        memtable.put(10_000 + number, b"other", b"")
    looked_at = []
    keys = Memtable.keys

    def watched(self, first, last):
        for key in keys(self, first, last):
            looked_at.append(key)
            yield key

    monkeypatch.setattr(Memtable, "keys", watched)

    assert not memtable.is_changed(b"0", b"1", 9_999)
    assert len(looked_at) <= 3
    assert memtable.is_changed(b"0", b"1", 9_998)
    assert not memtable.is_changed(b"001234", b"001235", 1_234)
    assert memtable.is_changed(b"001234", b"001235", 1_233)
    assert len(looked_at) <= 8


@pytest.mark.parametrize("reads_own_write", [False, True])
def test_an_undo_does_not_replay_all_changes_of_a_key_again(monkeypatch, reads_own_write):
    """K6: one request holds thousands of rejected transactions, and each counts two steps."""
    replay = Mock(wraps=changed)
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
