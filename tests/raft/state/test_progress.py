"""raft/state/progress.py: what a leader may send in each state, and what is in flight."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from kvorum.messages.peer import Membership, Snapshot
from kvorum.raft.state.progress import BACKOFF_MAX, OutgoingSnapshot, Progress, ProgressState

MESSAGES_MAX, BYTES_MAX = 4, 100
SNAPSHOT = Snapshot(7, 2, Membership((1, 2, 3)))


class ProgressAgainstALedger(RuleBasedStateMachine):
    """Progress agrees with a ledger of the appends sent since the last change of state."""

    def __init__(self) -> None:
        super().__init__()
        self.progress = Progress(10)
        self.ledger: list[tuple[int, int]] = []
        self.match = 0

    @rule(entries=st.integers(0, 3), size=st.integers(1, 60))
    def send(self, entries: int, size: int) -> None:
        """Send an append if that is allowed; only a pipeline records it."""
        if self.paused():
            return
        last = self.progress.next_index + entries - 1
        self.progress.on_sent(last, size)
        if self.progress.state is ProgressState.REPLICATE and entries:
            self.ledger.append((last, size))

    @rule(index=st.integers(0, 40))
    def acknowledge(self, index: int) -> None:
        """Replies arrive late, twice and in any order; only a higher index is new."""
        news = index > self.match
        self.match = max(self.match, index)
        assert self.progress.on_match(index) is news
        while self.ledger and self.ledger[0][0] <= index:
            self.ledger.pop(0)

    @rule(to=st.sampled_from(ProgressState))
    def become(self, to: ProgressState) -> None:
        """A change of state forgets the appends in flight."""
        if to is ProgressState.SNAPSHOT:
            self.progress.become_snapshot(SNAPSHOT)
        elif to is ProgressState.PROBE:
            self.progress.become_probe()
        else:
            self.progress.become_replicate()
        self.ledger.clear()

    @invariant()
    def keeps_its_account(self) -> None:
        """The ledger has the same appends in flight, and match_index stays below next_index."""
        assert list(self.progress.inflight) == self.ledger
        assert self.progress.inflight_bytes == sum(size for _, size in self.ledger)
        assert self.progress.match_index == self.match < self.progress.next_index

    @invariant()
    def is_bounded(self) -> None:
        """A pipeline is paused exactly while the ledger is full; a snapshot stops all appends."""
        if self.progress.state is ProgressState.REPLICATE:
            size = sum(size for _, size in self.ledger)
            assert self.paused() == (len(self.ledger) >= MESSAGES_MAX or size >= BYTES_MAX)
        elif self.progress.state is ProgressState.SNAPSHOT:
            assert self.paused()
        assert (self.progress.install is not None) == (
            self.progress.state is ProgressState.SNAPSHOT
        )

    def paused(self) -> bool:
        """Whether this test's bounds allow no further append."""
        return self.progress.is_paused(MESSAGES_MAX, BYTES_MAX)


ProgressAgainstALedger.TestCase.settings = settings(max_examples=60, stateful_step_count=25)
TestProgressAgainstALedger = ProgressAgainstALedger.TestCase


def test_one_probe_is_sent_until_it_is_answered():
    """§5.3: one append at a time is enough while the leader does not know where the logs agree."""
    probing = Progress(5)
    assert not probing.is_paused(MESSAGES_MAX, BYTES_MAX)

    probing.on_sent(7, 50)

    assert probing.is_paused(MESSAGES_MAX, BYTES_MAX)
    assert probing.next_index == 5, "what a probe carries is not counted on"


def test_a_pipeline_runs_ahead_of_the_replies():
    """Thesis §10.2.1: next_index moves when an append is sent, within the window."""
    streaming = replicating(match_index=4)

    for last in (5, 6, 7):
        streaming.on_sent(last, 10)
    assert streaming.next_index == 8
    assert list(streaming.inflight) == [(5, 10), (6, 10), (7, 10)]

    streaming.on_match(6)
    assert list(streaming.inflight) == [(7, 10)]


@pytest.mark.parametrize(("messages_max", "bytes_max"), [(2, 1_000), (1_000, 20)])
def test_a_full_window_pauses_the_pipeline(messages_max, bytes_max):
    """O3: it is bounded in messages and in bytes."""
    streaming = replicating()
    streaming.on_sent(1, 10)
    assert not streaming.is_paused(messages_max, bytes_max)

    streaming.on_sent(2, 10)
    assert streaming.is_paused(messages_max, bytes_max)

    streaming.on_match(1)
    assert not streaming.is_paused(messages_max, bytes_max)


def test_an_append_without_entries_fills_no_window():
    """It only probes; nothing of it would have to be sent again."""
    streaming = replicating(match_index=4)

    streaming.on_sent(4, 0)

    assert not streaming.inflight
    assert streaming.next_index == 5


def test_probing_starts_after_match_index():
    """Later entries that were sent are probably lost."""
    streaming = replicating(match_index=4)
    streaming.on_sent(9, 10)

    streaming.become_probe()

    assert (streaming.next_index, streaming.probe_due) == (5, True)
    assert (len(streaming.inflight), streaming.inflight_bytes) == (0, 0)


def test_a_snapshot_stops_appends_until_it_is_over():
    """§7: the follower needs compacted entries, so it could accept no append."""
    behind = Progress(3)
    behind.become_snapshot(SNAPSHOT)
    behind.probe_due = True

    assert behind.is_paused(MESSAGES_MAX, BYTES_MAX)

    behind.on_match(7)
    behind.become_replicate()
    assert not behind.is_paused(MESSAGES_MAX, BYTES_MAX)
    assert (behind.next_index, behind.install) == (8, None)


def test_a_late_reply_changes_nothing():
    """D8: match_index never falls, and next_index stays above it."""
    streaming = replicating(match_index=9)

    assert not streaming.on_match(3)
    assert (streaming.match_index, streaming.next_index) == (9, 10)


def test_resuming_a_snapshot_requests_its_chunk_again():
    """Figure 13: the driver's answer to the earlier request no longer counts."""
    sending = OutgoingSnapshot(
        SNAPSHOT,
        5,
        acked_offset=10,
        sent_offset=30,
        chunk_requested=True,
        all_sent=True,
        idle_ticks=9,
    )

    sending.resume()

    assert (sending.acked_offset, sending.sent_offset) == (5, 5)
    assert (sending.chunk_requested, sending.all_sent, sending.idle_ticks) == (False, False, 0)


def test_patience_grows_without_replies_and_resets_with_one():
    """Figure 13: a slow network may still carry the first copies, and more would choke it."""
    sending = OutgoingSnapshot(SNAPSHOT)
    grown = []
    for _ in range(6):
        sending.resume()
        grown.append(sending.backoff)
    assert grown == [2, 4, 8, 16, BACKOFF_MAX, BACKOFF_MAX]

    sending.idle_ticks = 3
    sending.on_acknowledged(7)

    assert (sending.acked_offset, sending.backoff, sending.idle_ticks) == (7, 1, 0)


def replicating(match_index: int = 0) -> Progress:
    """A follower in state REPLICATE that agrees up to this index."""
    progress = Progress(match_index + 1, match_index)
    progress.become_replicate()
    return progress
