"""Tests for raft/state/progress.py: flow control in each replication state."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from kvorum.messages.peer import Membership, Snapshot
from kvorum.raft.state.progress import BACKOFF_MAX, OutgoingSnapshot, Progress, ProgressState

MESSAGES_MAX, BYTES_MAX = 4, 100
SNAPSHOT = Snapshot(7, 2, Membership((1, 2, 3)))


class ProgressModel(RuleBasedStateMachine):
    """Checks Progress against a plain list of the appends sent since the last state change."""

    def __init__(self) -> None:
        super().__init__()
        self.progress = Progress(10)
        self.inflight: list[tuple[int, int]] = []
        self.match = 0

    @rule(entries=st.integers(0, 3), size=st.integers(1, 60))
    def send(self, entries: int, size: int) -> None:
        """Send an append unless paused. Only the REPLICATE state tracks it as in flight."""
        if self.paused():
            return
        last = self.progress.next_index + entries - 1
        self.progress.on_sent(last, size)
        if self.progress.state is ProgressState.REPLICATE and entries:
            self.inflight.append((last, size))

    @rule(index=st.integers(0, 40))
    def acknowledge(self, index: int) -> None:
        """Acks may be delayed, duplicated or reordered; only a higher index is progress."""
        advanced = index > self.match
        self.match = max(self.match, index)
        assert self.progress.on_match(index) is advanced
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight.pop(0)

    @rule(to=st.sampled_from(ProgressState))
    def become(self, to: ProgressState) -> None:
        """A state change clears the appends in flight."""
        if to is ProgressState.SNAPSHOT:
            self.progress.become_snapshot(SNAPSHOT)
        elif to is ProgressState.PROBE:
            self.progress.become_probe()
        else:
            self.progress.become_replicate()
        self.inflight.clear()

    @invariant()
    def inflight_and_indexes_match(self) -> None:
        assert list(self.progress.inflight) == self.inflight
        assert self.progress.inflight_bytes == sum(size for _, size in self.inflight)
        assert self.progress.match_index == self.match < self.progress.next_index

    @invariant()
    def is_bounded(self) -> None:
        """REPLICATE pauses exactly when the window is full, and SNAPSHOT always pauses."""
        if self.progress.state is ProgressState.REPLICATE:
            size = sum(size for _, size in self.inflight)
            assert self.paused() == (len(self.inflight) >= MESSAGES_MAX or size >= BYTES_MAX)
        elif self.progress.state is ProgressState.SNAPSHOT:
            assert self.paused()
        assert (self.progress.install is not None) == (
            self.progress.state is ProgressState.SNAPSHOT
        )

    def paused(self) -> bool:
        return self.progress.is_paused(MESSAGES_MAX, BYTES_MAX)


ProgressModel.TestCase.settings = settings(max_examples=60, stateful_step_count=25)
TestProgressModel = ProgressModel.TestCase


def test_probe_state_sends_one_append_at_a_time():
    """§5.3: pipelining is wasteful until the leader knows where the logs match."""
    probing = Progress(5)
    assert not probing.is_paused(MESSAGES_MAX, BYTES_MAX)

    probing.on_sent(7, 50)

    assert probing.is_paused(MESSAGES_MAX, BYTES_MAX)
    assert probing.next_index == 5, "a probe does not advance next_index"


def test_pipeline_runs_ahead_of_the_replies():
    """Thesis §10.2.1: next_index moves when an append is sent, within the window."""
    streaming = replicating(match_index=4)

    for last in (5, 6, 7):
        streaming.on_sent(last, 10)
    assert streaming.next_index == 8
    assert list(streaming.inflight) == [(5, 10), (6, 10), (7, 10)]

    streaming.on_match(6)
    assert list(streaming.inflight) == [(7, 10)]


@pytest.mark.parametrize(("messages_max", "bytes_max"), [(2, 1_000), (1_000, 20)])
def test_full_window_pauses_the_pipeline(messages_max, bytes_max):
    """The window is limited both by message count and by bytes."""
    streaming = replicating()
    streaming.on_sent(1, 10)
    assert not streaming.is_paused(messages_max, bytes_max)

    streaming.on_sent(2, 10)
    assert streaming.is_paused(messages_max, bytes_max)

    streaming.on_match(1)
    assert not streaming.is_paused(messages_max, bytes_max)


def test_empty_append_does_not_use_the_window():
    streaming = replicating(match_index=4)

    streaming.on_sent(4, 0)

    assert not streaming.inflight
    assert streaming.next_index == 5


def test_probing_starts_after_match_index():
    """The entries that were sent beyond `match_index` were probably lost."""
    streaming = replicating(match_index=4)
    streaming.on_sent(9, 10)

    streaming.become_probe()

    assert (streaming.next_index, streaming.probe_due) == (5, True)
    assert (len(streaming.inflight), streaming.inflight_bytes) == (0, 0)


def test_snapshot_stops_appends_until_it_is_over():
    """§7: the follower needs compacted entries, so it could accept no append."""
    behind = Progress(3)
    behind.become_snapshot(SNAPSHOT)
    behind.probe_due = True

    assert behind.is_paused(MESSAGES_MAX, BYTES_MAX)

    behind.on_match(7)
    behind.become_replicate()
    assert not behind.is_paused(MESSAGES_MAX, BYTES_MAX)
    assert (behind.next_index, behind.install) == (8, None)


def test_stale_ack_is_ignored():
    streaming = replicating(match_index=9)

    assert not streaming.on_match(3)
    assert (streaming.match_index, streaming.next_index) == (9, 10)


def test_resuming_a_snapshot_requests_its_chunk_again():
    """Figure 13: after rewinding, the leader no longer waits for the chunk it had requested."""
    outgoing = OutgoingSnapshot(
        SNAPSHOT,
        5,
        acked_offset=10,
        sent_offset=30,
        chunk_requested=True,
        all_sent=True,
        resend_due=True,
    )

    outgoing.resume()

    assert (outgoing.acked_offset, outgoing.sent_offset) == (5, 5)
    assert (outgoing.chunk_requested, outgoing.all_sent, outgoing.resend_due) == (False,) * 3


def test_snapshot_timeout_doubles_and_an_ack_only_restarts_the_timer():
    """With a short timeout after each ack, a follower with a slow disk would get duplicates."""
    outgoing = OutgoingSnapshot(SNAPSHOT)
    backoffs = []
    for _ in range(3):
        outgoing.on_timeout()
        backoffs.append(outgoing.backoff)
    assert backoffs == [2, 4, BACKOFF_MAX]

    outgoing.idle_ticks = 3
    outgoing.on_acknowledged(7)

    assert (outgoing.acked_offset, outgoing.backoff, outgoing.idle_ticks) == (7, BACKOFF_MAX, 0)


def replicating(match_index: int = 0) -> Progress:
    progress = Progress(match_index + 1, match_index)
    progress.become_replicate()
    return progress
