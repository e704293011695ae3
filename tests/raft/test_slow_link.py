"""Snapshots of a realistic size, over a link with little bandwidth."""

from collections import deque

import pytest

from kvorum.messages.codec import encode
from kvorum.messages.peer import AppendEntries, InstallSnapshot, Message
from kvorum.raft import core
from tests.support.network import PAPER, Network, Server

TICKS_PER_S = 100
CHUNK_BYTES = 2**20
CONFIG = PAPER._replace(log_trailing_entries=0, log_behind_bytes_max=0)


class SlowLink(Network):
    """Three servers, of which S3 needs a snapshot. Its appends and chunks wait in one queue.

    All other messages arrive at once, because they take other connections.
    """

    def __init__(self, bytes_per_s: int, snapshot_bytes: int) -> None:
        super().__init__(*(Server(number, config=CONFIG) for number in (1, 2, 3)))
        self.leader, _, self.follower = self
        self.sent_bytes = 0
        self.queued_bytes_max = 0
        self._bytes_per_tick = bytes_per_s // TICKS_PER_S
        self._queue: deque[tuple[int, Message]] = deque()  # by the position of their last byte
        self._carried_bytes = 0
        self.partition({3})
        self.elect(self.leader)
        self.leader.chunk_bytes = CHUNK_BYTES
        self.leader.call(core.propose, [bytes(snapshot_bytes)])
        self.tick(PAPER.heartbeat_ticks)
        self.leader.save()
        self.heal()

    def tick(self, ticks: int = 1) -> None:
        for _ in range(ticks):
            self._carried_bytes = min(self.sent_bytes, self._carried_bytes + self._bytes_per_tick)
            while self._queue and self._queue[0][0] <= self._carried_bytes:
                _, message = self._queue.popleft()
                self.follower.call(core.step, message)
            super().tick()

    def break_connection(self) -> None:
        self._queue.clear()
        self._carried_bytes = self.sent_bytes

    def finish(self, seconds_max: float) -> None:
        for _ in range(int(seconds_max * TICKS_PER_S)):
            if self.follower.raft.last_applied:
                break
            self.tick()
        assert len(self.follower.state) == len(self.leader.state)

    def _is_deliverable(self, message: Message) -> bool:
        if not super()._is_deliverable(message):
            return False
        if message.target != 3 or not isinstance(message, AppendEntries | InstallSnapshot):
            return True
        self.sent_bytes += len(encode(message))
        self._queue.append((self.sent_bytes, message))
        self.queued_bytes_max = max(self.queued_bytes_max, self.sent_bytes - self._carried_bytes)
        return False


@pytest.mark.parametrize(
    ("bytes_per_s", "size"), [(100_000, 6_000_000), (600_000, 15_000_000), (12_000_000, 15_000_000)]
)
def test_a_snapshot_is_sent_once_and_keeps_the_link_busy(bytes_per_s, size):
    link = SlowLink(bytes_per_s, size)

    link.finish(size / bytes_per_s + 0.5)

    assert size < link.sent_bytes < 1.01 * size
    assert link.queued_bytes_max < CONFIG.snapshot_window_bytes + CHUNK_BYTES


@pytest.mark.parametrize("bytes_per_s", [100_000, 12_000_000])
def test_a_transfer_continues_soon_after_its_connection_broke(bytes_per_s):
    """On the slow link, dozens of probes are lost together with the chunks."""
    link = SlowLink(bytes_per_s, 5 * CHUNK_BYTES)
    while len(link.follower.staged) < 3 * CHUNK_BYTES:
        link.tick()

    link.break_connection()

    link.finish(2 * CHUNK_BYTES / bytes_per_s + 2)


def test_a_transfer_starts_over_within_five_seconds_of_the_followers_restart():
    link = SlowLink(12_000_000, 10 * CHUNK_BYTES)
    while not link.follower.staged:
        link.tick()
    link.partition({3})
    link.break_connection()
    link.tick(10 * TICKS_PER_S)

    link.follower.restart()
    link.heal()

    link.finish(5)
