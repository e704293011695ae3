"""raft/state/log.py, compared with a plain list: operations in any order, and illegal calls."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from kvorum.messages.peer import COMMAND, Entry
from kvorum.raft.state.log import ENTRY_OVERHEAD_BYTES, Log


class LogAgainstAList(RuleBasedStateMachine):
    """The log gives the same answers as a plain list with two indexes into it."""

    def __init__(self) -> None:
        super().__init__()
        self.log = Log(0, 0, ())
        self.model: list[Entry | None] = []  # None: an entry before a snapshot, which is unknown
        self.terms = [0]
        self.truncated = self.stable = 0

    @rule(steps=st.lists(st.tuples(st.integers(0, 2), st.binary(max_size=40)), max_size=6))
    def append(self, steps: list[tuple[int, bytes]]) -> None:
        """Add entries at the end; terms never decrease."""
        entries = []
        for rise, payload in steps:
            self.terms.append(max(1, self.terms[-1] + rise))
            entries.append(Entry(self.terms[-1], COMMAND, payload))
        self.model += entries
        self.log.append(entries)

    @precondition(lambda self: len(self.model) > self.truncated)
    @rule(data=st.data())
    def truncate(self, data: st.DataObject) -> None:
        """A conflict deletes an entry and all that follow."""
        first = data.draw(st.integers(self.truncated + 1, len(self.model)))
        del self.model[first - 1 :], self.terms[first:]
        self.stable = min(self.stable, first - 1)
        self.log.truncate_from(first)

    @rule(data=st.data())
    def persist(self, data: st.DataObject) -> None:
        """The disk catches up, partly or wholly."""
        self.stable = data.draw(st.integers(self.stable, len(self.model)))
        self.log.stable_index = self.stable

    @precondition(lambda self: self.stable > self.truncated)
    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        """Delete durable entries."""
        self.truncated = data.draw(st.integers(self.truncated + 1, self.stable))
        self.log.compact_to(self.truncated)

    @rule(ahead=st.integers(1, 9), rise=st.integers(0, 2))
    def reset(self, ahead: int, rise: int) -> None:
        """A snapshot replaces everything."""
        index, term = self.truncated + ahead, self.terms[-1] + rise
        self.model = [None] * index
        self.terms = [0] * index + [term]
        self.truncated = self.stable = index
        self.log.reset(index, term)

    @invariant()
    def knows_its_ends(self) -> None:
        """The indexes, and the last entry's term, even if that is compacted."""
        assert self.log.last_index == len(self.model)
        assert self.log.last_term == self.terms[-1]
        assert self.log.stable_index == self.stable
        assert (self.log.truncated_index, self.log.truncated_term) == (
            self.truncated,
            self.terms[self.truncated],
        )

    @invariant()
    def knows_every_entry(self) -> None:
        """Terms from the last compacted entry on, entries from the next one on, nothing else."""
        held = range(self.truncated + 1, len(self.model) + 1)
        assert [self.log.entry_at(index) for index in held] == self.model[self.truncated :]
        known = [self.log.term_at(index) for index in range(len(self.model) + 3)]
        assert known == [None] * self.truncated + self.terms[self.truncated :] + [None, None]

    @rule(data=st.data())
    def cut_a_slice(self, data: st.DataObject) -> None:
        """Compare between() and bytes_between()."""
        first = data.draw(st.integers(self.truncated + 1, len(self.model) + 1))
        last = data.draw(st.integers(first - 1, len(self.model)))
        expected = self.model[first - 1 : last]
        assert list(self.log.between(first, last)) == expected
        assert self.log.bytes_between(first - 1, last) == weight(expected)

    @precondition(lambda self: len(self.model) > self.truncated)
    @rule(data=st.data(), bytes_max=st.integers(0, 200))
    def fill_a_message(self, data: st.DataObject, bytes_max: int) -> None:
        """last_within() takes as many entries as fit, but at least one."""
        first = data.draw(st.integers(self.truncated + 1, len(self.model)))
        last = data.draw(st.integers(first, len(self.model)))
        fitting = first
        while fitting < last and weight(self.model[first - 1 : fitting + 1]) <= bytes_max:
            fitting += 1
        assert self.log.last_within(first, last, bytes_max) == fitting

    @rule(data=st.data(), term=st.integers(0, 30))
    def look_for_agreement(self, data: st.DataObject, term: int) -> None:
        index = data.draw(st.integers(self.truncated, len(self.model) + 5))
        agreeing = [
            place
            for place in range(self.truncated, min(index, len(self.model)) + 1)
            if self.terms[place] <= term
        ]
        assert self.log.last_possible_match(index, term) == max(
            agreeing, default=self.truncated - 1
        )


LogAgainstAList.TestCase.settings = settings(max_examples=60, stateful_step_count=25)
TestLogAgainstAList = LogAgainstAList.TestCase


def test_a_log_that_was_loaded_is_durable():
    """D2: entries from the disk need no write; their terms follow the compacted one."""
    loaded = log(3, 3, behind=(10, 2))

    assert (loaded.truncated_index, loaded.stable_index, loaded.last_index) == (10, 12, 12)
    assert loaded.term_at(10) == 2
    assert log(behind=(10, 2)).last_term == 2


def test_an_empty_entry_counts_some_bytes():
    """O3: else nothing would bound a log of empty entries."""
    assert log(1, 1).bytes_between(0, 2) == 2 * ENTRY_OVERHEAD_BYTES


def test_sizes_survive_compaction():
    """O3: compacted entries no longer count."""
    long = Log(0, 0, [Entry(1, COMMAND, bytes(size)) for size in (5, 7, 9)])

    long.compact_to(1)

    assert long.bytes_between(1, 3) == 7 + 9 + 2 * ENTRY_OVERHEAD_BYTES


def test_a_hint_skips_a_whole_term():
    """§5.3: one exchange is enough for many entries of one conflicting term."""
    follower = log(1, 1, 2, 2, 2, 2, 2)
    leader = log(1, 1, 1, 1, 3, 3, 3, 3)

    hint = follower.last_possible_match(7, 3)
    assert leader.last_possible_match(hint, 2) == 4, "the last place whose term is not above 2"
    assert follower.last_possible_match(4, 1) == 2, "where both hold term 1"


@pytest.mark.parametrize("term", [0, 1])
def test_terms_never_fall(term):
    """§5.3: no sequence of leaders could create such a log."""
    with pytest.raises(AssertionError):
        log(1, 2).append([Entry(term, COMMAND, b"")])
    with pytest.raises(AssertionError):
        log(term, behind=(10, 2))


@pytest.mark.parametrize("first", [0, 2, 5])
def test_compacted_and_missing_entries_cannot_be_truncated(first):
    """D7: a conflict in the compacted part would be one with committed entries."""
    short = log(1, 1, behind=(2, 1))

    with pytest.raises(AssertionError):
        short.truncate_from(first)


@pytest.mark.parametrize("index", [1, 2, 4])
def test_only_durable_entries_can_be_compacted(index):
    """D11: a crash would lose entries that are only in memory."""
    short = log(1, behind=(2, 1))
    short.append([Entry(1, COMMAND, b"")])

    with pytest.raises(AssertionError):
        short.compact_to(index)


@pytest.mark.parametrize("index", [0, 2, 4])
def test_a_missing_entry_cannot_be_read(index):
    """An index out of bounds is our bug, and must never return another entry."""
    short = log(1, behind=(2, 1))

    with pytest.raises(AssertionError):
        short.entry_at(index)
    with pytest.raises(AssertionError):
        short.between(index, max(index, 3))


def test_a_log_is_never_reset_to_an_earlier_index():
    """D11: an older snapshot must not bring back compacted entries."""
    with pytest.raises(AssertionError):
        log(1, behind=(2, 1)).reset(2, 1)


def log(*terms: int, behind: tuple[int, int] = (0, 0)) -> Log:
    """A log of empty commands of these terms, after a compacted index and term."""
    return Log(*behind, [Entry(term, COMMAND, b"") for term in terms])


def weight(entries: list[Entry | None]) -> int:
    """The size of these entries, counted one by one."""
    return sum(len(entry.payload) + ENTRY_OVERHEAD_BYTES for entry in entries if entry)
