"""Lets a follower that needs a snapshot catch up, however fast clients write.

After its snapshot, the follower needs every entry that was written meanwhile, or else another
snapshot. The leader keeps this *backlog* in memory, so it slows the region's writers until the
backlog will fit. A follower that has stalled does not slow the writers, but it can continue where
it was until the backlog overflows or it has been silent for a minute.
"""

from ..messages.local import SnapshotProgress, ToServer
from ..messages.peer import SYSTEM_REGION, LimitWrites
from ..raft import core
from ..raft.state.progress import Progress
from ..raft.state.record import Raft
from .member_tracker import MemberTracker

UPDATE_TICKS = 10

CAUGHT_UP_BYTES = 4_194_304
"""A follower has caught up once it lacks at most this much of the committed log."""

BACKLOG_FACTOR = 2
"""The limit on a backlog, as a multiple of `log_behind_bytes_max`.

A snapshot is the state on disk, so it may be up to two flushes behind when its transfer begins.
"""

FREE_SHARE = 1 / 8
"""Writers are not slowed during a snapshot until the backlog reaches this share of its limit."""

STALL_S = 10.0
"""A follower has stalled if it has not advanced for this long, which outlasts a flush."""

LOST_S = 60.0
"""The leader keeps neither a snapshot nor a backlog for a follower that is silent for this long."""

INSTALL_S = 5.0
"""The time that is allowed between a snapshot's last chunk and the first acknowledged entries."""

HORIZON_S = 60.0
"""The rest of a transfer is assumed to take at most this much longer than its part so far.

Otherwise one late chunk at the start would make it look endless, and nearly stop the writers.
"""

BYTES_PER_S_MIN = 65_536


def is_behind(raft: Raft, server: int) -> bool:
    """Return whether a follower would make writes wait if they needed its vote."""
    match_index = min(raft.progress[server].match_index, raft.commit_index)
    if match_index < raft.log.truncated_index:
        return True
    return raft.log.bytes_between(match_index, raft.commit_index) > CAUGHT_UP_BYTES


class _CatchUp:
    """One follower's way through one snapshot and its backlog."""

    def __init__(self, progress: Progress, now_s: float) -> None:
        self._progress = progress
        self._install = progress.install
        self._started_s = now_s
        self._advanced_s = now_s
        self._first_position = (progress.match_index, 0)
        self._best_position = self._first_position

    def continues(self, progress: Progress) -> bool:
        """Return False if the term has changed, or another snapshot has begun."""
        is_same_snapshot = progress.install is None or progress.install is self._install
        return progress is self._progress and is_same_snapshot

    def observe(self, now_s: float) -> None:
        """Record an advance. A follower that keeps starting over, for lack of room, makes none."""
        install = self._progress.install
        position = (self._progress.match_index, install.acked_offset if install else 0)
        if position > self._best_position:
            self._best_position = position
            self._advanced_s = now_s

    @property
    def has_begun(self) -> bool:
        return self._best_position > self._first_position

    def has_stalled(self, now_s: float) -> bool:
        return now_s - self._advanced_s >= STALL_S

    @property
    def needed_after(self) -> int:
        """The index after which its backlog starts."""
        install = self._progress.install
        return install.snapshot.last_included_index if install else self._progress.match_index

    @property
    def copied_share(self) -> float:
        install = self._progress.install
        if install is None:
            return 1.0
        return install.acked_offset / max(install.expected_bytes, install.sent_offset, 1)

    def bytes_per_s(self, backlog: int, backlog_max: int, now_s: float) -> float | None:
        """Return how fast the log may grow, or None if there is no need for a limit."""
        room = backlog_max - backlog
        elapsed_s = now_s - self._started_s
        remaining_s = HORIZON_S + elapsed_s
        if self._progress.install is None:
            # The rate keeps falling, so that even a slow follower overtakes the writers.
            return min(room / INSTALL_S, backlog_max / remaining_s)
        if backlog < FREE_SHARE * backlog_max:
            return None
        share = max(self.copied_share, 0.001)
        remaining_s = min(remaining_s, elapsed_s * (1 - share) / share)
        return room / (remaining_s + INSTALL_S)


class CatchUps:
    """Tracks a leader's followers from the start of a snapshot until they have caught up."""

    def __init__(self, raft: Raft, member_tracker: MemberTracker, tick_ms: int) -> None:
        self._raft = raft
        self._member_tracker = member_tracker
        self._tick_ms = tick_ms
        self._backlog_max = BACKLOG_FACTOR * raft.config.log_behind_bytes_max
        self._followers: dict[int, _CatchUp] = {}
        self.percent: int | None = None  # as last reported

    def needed_after(self, *, is_disk_tight: bool) -> int | None:
        """Return the index beyond which the log must not be compacted, if there is one."""
        self._observe()
        viable = [each for server, each in self._followers.items() if self._is_viable(server)]
        if is_disk_tight:  # nothing slows the growth of a stalled follower's backlog
            viable = [each for each in viable if not each.has_stalled(self._now_s)]
        return min((each.needed_after for each in viable), default=None)

    def update(self, *, is_disk_tight: bool) -> list[ToServer]:
        """Return the limits on writes and any change in progress. Call this every `UPDATE_TICKS`.

        Args:
            is_disk_tight: Whether this node lacks the disk space for a longer backlog.
        """
        raft = self._raft
        self._observe()
        messages: list[ToServer] = []
        percents = []
        silent = self._member_tracker.silent()
        for server, each in self._followers.items():
            if each.has_stalled(self._now_s):
                if each.needed_after < raft.log.truncated_index or self._is_lost(server):
                    # The snapshot is useless, and the state's file grows while it stays open.
                    core.snapshot_failed(raft, server)
            elif each.has_begun:
                percents.append(min(99, int(100 * each.copied_share)))
                limit = self._limit(server, is_disk_tight=is_disk_tight)
                if limit and server not in silent:
                    messages.append(LimitWrites(raft.group, server, raft.server_id, limit))
        percent = min(percents, default=None)
        if percent != self.percent:
            self.percent = percent
            messages.append(SnapshotProgress(raft.group, percent))
        return messages

    @property
    def _now_s(self) -> float:
        return self._raft.clock * self._tick_ms / 1000

    def _observe(self) -> None:
        raft = self._raft
        earlier = self._followers
        self._followers = {}
        for server, progress in raft.progress.items():
            each = earlier.get(server)
            is_candidate = each or progress.install or server in raft.membership.learners
            if is_candidate and is_behind(raft, server):
                if each is None or not each.continues(progress):
                    each = _CatchUp(progress, self._now_s)
                each.observe(self._now_s)
                self._followers[server] = each

    def _backlog(self, each: _CatchUp) -> int:
        return self._raft.log.bytes_between(each.needed_after, self._raft.log.last_index)

    def _is_lost(self, server: int) -> bool:
        return self._member_tracker.silent_ticks(server) * self._tick_ms >= LOST_S * 1000

    def _is_viable(self, server: int) -> bool:
        each = self._followers[server]
        if self._is_lost(server) or each.needed_after < self._raft.log.truncated_index:
            return False
        return self._backlog(each) < self._backlog_max

    def _limit(self, server: int, *, is_disk_tight: bool) -> int | None:
        # Every node replicates the system region, and one slow node must not slow all leases.
        if self._raft.group == SYSTEM_REGION or not self._is_viable(server):
            return None
        each = self._followers[server]
        rate = each.bytes_per_s(self._backlog(each), self._backlog_max, self._now_s)
        if rate is None:
            return None
        return BYTES_PER_S_MIN if is_disk_tight else max(BYTES_PER_S_MIN, int(rate))
