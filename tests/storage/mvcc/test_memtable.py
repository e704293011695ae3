"""Tests the memtable's key ordering and counting."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from kvorum.storage.mvcc.database import DictDatabase
from kvorum.storage.mvcc.keyspace import Keyspace
from kvorum.storage.mvcc.memtable import SAMPLE_STEP, Memtable, SortedKeys
from kvorum.storage.mvcc.tables import Layout

KEYS = st.binary(min_size=1, max_size=2)


def memtable_of(keys) -> Memtable:
    keyspace = Keyspace(DictDatabase(), Layout())
    for key in keys:
        keyspace.put(1, key, b"")
    return keyspace.memtable


@given(st.lists(KEYS))
def test_parts_yield_all_keys_in_order(keys):
    assert [key for part in memtable_of(keys).parts(SAMPLE_STEP) for key in part] == sorted({*keys})


def test_parts_have_about_the_requested_size():
    memtable = memtable_of(b"%06d" % number for number in Random(1).sample(range(50_000), 50_000))
    sizes = [len(part) for part in memtable.parts(1_000)]
    assert sum(sizes) == 50_000
    assert 40 <= len(sizes) <= 60
    assert max(sizes) < 4_000


def test_few_keys_form_a_single_part():
    assert list(Memtable().parts(1_000)) == [[]]
    assert list(memtable_of([b"b", b"a"]).parts(1_000)) == [[b"a", b"b"]]


@given(st.lists(st.tuples(st.lists(KEYS, max_size=5), KEYS, KEYS)))
def test_sorted_keys_count_a_range_between_additions(rounds):
    keys, model = SortedKeys(), []
    for added, *bounds in rounds:
        for key in added:
            keys.add(key)
        model += added
        start, end = sorted(bounds)
        assert keys.count(start, end) == sum(start <= key < end for key in model)
