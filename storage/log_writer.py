"""Commits Raft's log writes and handles a full disk, in both production and simulations."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol

from ..messages.local import DiskSpace, LogWritten, WriteLog
from ..messages.peer import HardState, Snapshot
from .errors import OutOfSpace
from .log import LogWrite

SLOW_WRITE_NS = 100_000_000
"""The duration above which a Raft log write is reported as slow."""

LogResponse = LogWritten | DiskSpace


class Log(Protocol):
    """The interface through which `LogWriter` stores the Raft logs on disk."""

    def write_all(self, writes: Sequence[LogWrite], /) -> None:
        """Commit the writes in one transaction, or raise `OutOfSpace`."""

    def reset(self, region: int, hard_state: HardState, snapshot: Snapshot, /) -> None:
        """Empty a region's log so that it continues after `snapshot`, or raise `OutOfSpace`."""

    def delete_compacted(self) -> None:
        """Free the space of compacted entries."""

    def unused_bytes(self) -> int:
        """Return the reusable space inside the log file."""

    def unmap_pages(self) -> None:
        """Unmap the log file's pages that were read, to reduce resident memory."""


class DiskReserve(Protocol):
    """The interface to the disk space that is held back for when the disk fills up."""

    def has_space(self, unused: int, /) -> bool:
        """Return whether there is enough free disk space to accept client writes.

        `unused` is the number of reusable bytes inside the log file.
        """

    def has_spare_space(self, unused: int, /) -> bool:
        """Return whether the log may keep old entries without growing into the reserve."""

    def has_space_for_deletions(self, unused: int, /) -> bool:
        """Return whether there is enough disk space to accept commands that delete data.

        `unused` is the number of reusable bytes inside the log file.
        """

    def release(self) -> bool:
        """Give up the disk space reserved for emergencies, so that writes can use it.

        Return False if no space was reserved.
        """

    def release_for_states(self, unused: int, awaited: int, /) -> None:
        """Give up that space if a state's copy then fits, and the log can do without it."""

    def refill(self, unused: int, /) -> None:
        """Reserve the emergency disk space again after a release, if enough space is free."""


class LogWriter:
    """Writes the logs of all regions on a node, with one sync per batch.

    If the disk is full, the failed write is retried on every tick. Meanwhile, other regions can
    still persist their terms and votes. Any other storage error stops the node.

    Args:
        log: The node's log store.
        reserve: The disk space to fall back on when a write does not fit.
        clock: Returns monotonic time in seconds.
        log_event: Records an event, given its name, level and fields.

    Attributes:
        is_out_of_space: Whether a write did not fit even when it was last retried. The first
            failure does not count, because deleting compacted entries often makes room for it.
            Any thread may read this.
    """

    def __init__(
        self,
        log: Log,
        reserve: DiskReserve,
        clock: Callable[[], float],
        log_event: Callable[..., None],
    ) -> None:
        self.is_out_of_space = False
        self._log = log
        self._reserve = reserve
        self._clock = clock
        self._log_event = log_event
        self._held: dict[int, WriteLog] = {}  # by region; each has at most one write in flight
        self._space = DiskSpace(has_space=True)

    @property
    def has_held_writes(self) -> bool:
        """Whether any write is waiting for disk space."""
        return bool(self._held)

    def write(self, batch: Sequence[WriteLog]) -> list[LogResponse]:
        """Commit a batch with at most one write per region, and return the responses for Raft."""
        responses: list[LogResponse] = []
        appends = []
        for write in batch:
            assert write.region not in self._held, "two writes in flight for one region"
            if write.snapshot is None:
                appends.append(write)
            else:
                self._commit([write], responses)
        if appends:
            self._commit(appends, responses)
        return responses

    def tick(self) -> list[LogResponse]:
        """Check the free disk space, and retry the writes that failed because the disk was full.

        Return the messages for Raft: any disk space report, and the results of the retried writes.
        """
        responses: list[LogResponse] = []
        unused, reserve = self._log.unused_bytes(), self._reserve
        has_space = reserve.has_space(unused)
        is_tight = has_space and not reserve.has_spare_space(unused)
        space = DiskSpace(has_space, reserve.has_space_for_deletions(unused), is_tight)
        self._report_space(space, responses)
        self._log.unmap_pages()
        if is_tight or not has_space:
            with suppress(OutOfSpace):
                self._log.delete_compacted()
        if not self._held:
            reserve.refill(unused)
            return responses
        held, self._held = self._held, {}
        responses += self.write(list(held.values()))
        self.is_out_of_space = bool(self._held)
        return responses

    def on_state_full(self, *, has_log_stayed_free: bool, awaited_bytes: int) -> None:
        """Handle a report that a region's state refuses writes for lack of disk space.

        A state can use neither the log's free pages nor those of other states, and even a tiny copy
        needs some free disk space. Without the reserve's, an emptied store could stay full forever.

        Args:
            has_log_stayed_free: Whether the log has been mostly free for the delay of a
                defragmentation. If not, it may still need the reserve itself.
            awaited_bytes: The free disk space for which a state's copy is waiting, or 0. Without
                such a copy, the states' files would only grow into the released space.
        """
        if has_log_stayed_free and awaited_bytes:
            self._reserve.release_for_states(self._log.unused_bytes(), awaited_bytes)

    def _commit(self, writes: list[WriteLog], responses: list[LogResponse]) -> None:
        started = self._clock()
        try:
            self._execute(writes)
        except OutOfSpace:
            self._on_disk_full(writes, responses)
            return
        duration_ns = int((self._clock() - started) * 1e9)
        if duration_ns > SLOW_WRITE_NS:
            self._log_event("slow_disk", "warning", write_ms=duration_ns // 1_000_000)
        responses += [LogWritten(write.region, write.number, duration_ns) for write in writes]

    def _execute(self, writes: list[WriteLog]) -> None:
        region, _, hard_state, snapshot, *_ = writes[0]
        if snapshot is not None:
            self._log.reset(region, hard_state, snapshot)
            return
        self._log.write_all(
            [
                LogWrite(region, hard_state, base, first_index, entries)
                for region, _, hard_state, _, base, first_index, entries in writes
            ]
        )

    def _on_disk_full(self, writes: list[WriteLog], responses: list[LogResponse]) -> None:
        # Retrying is safe here, unlike after a failed sync, because nothing was written.
        released = self._reserve.release()
        self._report_space(DiskSpace(has_space=False, has_space_for_deletions=released), responses)
        if released:
            self._commit(writes, responses)
        elif len(writes) > 1:
            for write in writes:  # a vote may fit even though another region's entries do not
                self._commit([write], responses)
        else:
            self._held[writes[0].region] = writes[0]

    def _report_space(self, space: DiskSpace, responses: list[LogResponse]) -> None:
        if space != self._space:
            self._space = space
            responses.append(space)
