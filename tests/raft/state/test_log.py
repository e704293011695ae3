"""Tests for raft/state/log.py, including a model-based comparison with a plain list."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kvorum.messages.peer import COMMAND, Entry
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES, Log


class LogModel(RuleBasedStateMachine):
    """Checks that Log behaves like a plain list with truncated and stable indexes."""

    def __init__(self) -> None:
        super().__init__()
        self.log = Log(0, 0, ())
        self.model: list[Entry | None] = []  # None stands for an entry replaced by a snapshot
        self.terms = [0]
        self.truncated = self.stable = 0

    @rule(steps=st.lists(st.tuples(st.integers(0, 2), st.binary(max_size=40)), max_size=6))
    def append(self, steps: list[tuple[int, bytes]]) -> None:
        entries = []
        for term_step, payload in steps:
            self.terms.append(max(1, self.terms[-1] + term_step))
            entries.append(Entry(self.terms[-1], COMMAND, payload))
        self.model += entries
        self.log.append(entries)

    @precondition(lambda self: len(self.model) > self.truncated)
    @rule(data=st.data())
    def truncate(self, data: st.DataObject) -> None:
        first = data.draw(st.integers(self.truncated + 1, len(self.model)))
        del self.model[first - 1 :], self.terms[first:]
        self.stable = min(self.stable, first - 1)
        self.log.truncate_from(first)

    @rule(data=st.data())
    def persist(self, data: st.DataObject) -> None:
        self.stable = data.draw(st.integers(self.stable, len(self.model)))
        self.log.stable_index = self.stable

    @precondition(lambda self: self.stable > self.truncated)
    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        self.truncated = data.draw(st.integers(self.truncated + 1, self.stable))
        self.log.compact_to(self.truncated)

    @rule(ahead=st.integers(1, 9), term_step=st.integers(0, 2))
    def reset(self, ahead: int, term_step: int) -> None:
        index, term = self.truncated + ahead, self.terms[-1] + term_step
        self.model = [None] * index
        self.terms = [0] * index + [term]
        self.truncated = self.stable = index
        self.log.reset(index, term)

    @invariant()
    def indexes_and_last_term_match(self) -> None:
        assert self.log.last_index == len(self.model)
        assert self.log.last_term == self.terms[-1]
        assert self.log.stable_index == self.stable
        assert (self.log.truncated_index, self.log.truncated_term) == (
            self.truncated,
            self.terms[self.truncated],
        )

    @invariant()
    def entries_and_terms_match(self) -> None:
        indexes = range(self.truncated + 1, len(self.model) + 1)
        assert [self.log.entry_at(index) for index in indexes] == self.model[self.truncated :]
        terms = [self.log.term_at(index) for index in range(len(self.model) + 3)]
        assert terms == [None] * self.truncated + self.terms[self.truncated :] + [None, None]

    @rule(data=st.data())
    def read_range(self, data: st.DataObject) -> None:
        first = data.draw(st.integers(self.truncated + 1, len(self.model) + 1))
        last = data.draw(st.integers(first - 1, len(self.model)))
        expected = self.model[first - 1 : last]
        assert list(self.log.between(first, last)) == expected
        assert self.log.bytes_between(first - 1, last) == total_bytes(expected)

    @precondition(lambda self: len(self.model) > self.truncated)
    @rule(data=st.data(), bytes_max=st.integers(0, 200))
    def limit_by_bytes(self, data: st.DataObject, bytes_max: int) -> None:
        """last_within() includes as many entries as fit, but at least one."""
        first = data.draw(st.integers(self.truncated + 1, len(self.model)))
        last = data.draw(st.integers(first, len(self.model)))
        expected_last = first
        while (
            expected_last < last
            and total_bytes(self.model[first - 1 : expected_last + 1]) <= bytes_max
        ):
            expected_last += 1
        assert self.log.last_within(first, last, bytes_max) == expected_last

    @rule(data=st.data(), term=st.integers(0, 30))
    def find_possible_match(self, data: st.DataObject, term: int) -> None:
        index = data.draw(st.integers(self.truncated, len(self.model) + 5))
        candidates = [
            candidate
            for candidate in range(self.truncated, min(index, len(self.model)) + 1)
            if self.terms[candidate] <= term
        ]
        assert self.log.last_possible_match(index, term) == max(
            candidates, default=self.truncated - 1
        )


LogModel.TestCase.settings = settings(max_examples=60, stateful_step_count=25)
TestLogModel = LogModel.TestCase


def test_loaded_log_is_stable():
    loaded = log(3, 3, base=(10, 2))

    assert (loaded.truncated_index, loaded.stable_index, loaded.last_index) == (10, 12, 12)
    assert loaded.term_at(10) == 2
    assert log(base=(10, 2)).last_term == 2


def test_empty_entry_has_nonzero_size():
    """Otherwise byte limits would not bound a log of empty entries."""
    assert log(1, 1).bytes_between(0, 2) == 2 * ENTRY_OVERHEAD_BYTES


def test_sizes_are_correct_after_compaction():
    long = Log(0, 0, [Entry(1, COMMAND, bytes(size)) for size in (5, 7, 9)])

    long.compact_to(1)

    assert long.bytes_between(1, 3) == 7 + 9 + 2 * ENTRY_OVERHEAD_BYTES


def test_hint_skips_a_whole_term():
    """§5.3: one exchange is enough for many entries of one conflicting term."""
    follower = log(1, 1, 2, 2, 2, 2, 2)
    leader = log(1, 1, 1, 1, 3, 3, 3, 3)

    hint = follower.last_possible_match(7, 3)
    assert leader.last_possible_match(hint, 2) == 4, "the last index with a term of at most 2"
    assert follower.last_possible_match(4, 1) == 2, "the last index where both have term 1"


@pytest.mark.parametrize("term", [0, 1])
def test_terms_cannot_decrease(term):
    """§5.3: no sequence of leaders could create such a log."""
    with pytest.raises(AssertionError):
        log(1, 2).append([Entry(term, COMMAND, b"")])
    with pytest.raises(AssertionError):
        log(term, base=(10, 2))


@pytest.mark.parametrize("first", [0, 2, 5])
def test_compacted_and_missing_entries_cannot_be_truncated(first):
    """Compacted entries are committed, so they can never conflict."""
    short = log(1, 1, base=(2, 1))

    with pytest.raises(AssertionError):
        short.truncate_from(first)


@pytest.mark.parametrize("index", [1, 2, 4])
def test_only_durable_entries_can_be_compacted(index):
    short = log(1, base=(2, 1))
    short.append([Entry(1, COMMAND, b"")])

    with pytest.raises(AssertionError):
        short.compact_to(index)


@pytest.mark.parametrize("index", [0, 2, 4])
def test_missing_entry_cannot_be_read(index):
    """An out-of-range index must fail rather than return a different entry."""
    short = log(1, base=(2, 1))

    with pytest.raises(AssertionError):
        short.entry_at(index)
    with pytest.raises(AssertionError):
        short.between(index, max(index, 3))


def test_log_is_never_reset_to_an_earlier_index():
    """An older snapshot must not bring back compacted entries."""
    with pytest.raises(AssertionError):
        log(1, base=(2, 1)).reset(2, 1)


def log(*terms: int, base: tuple[int, int] = (0, 0)) -> Log:
    """Build a log of empty commands with these terms, after the `(index, term)` in `base`."""
    return Log(*base, [Entry(term, COMMAND, b"") for term in terms])


def total_bytes(entries: list[Entry | None]) -> int:
    return sum(len(entry.payload) + ENTRY_OVERHEAD_BYTES for entry in entries if entry)
