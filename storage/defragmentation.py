"""Gives disk space back, by replacing a mostly free LMDB file with a compact copy.

LMDB reuses free pages, but never shrinks a file. This module decides when to copy which file.
`Disk` in lmdb_env.py has the steps that make the replacement safe.

LMDB does not give memory back either, until a file is closed. This module therefore also decides
when to reopen the file of a sharded region.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO, NamedTuple

from ..messages.local import Defragmented, ReopenState, StateCopied
from ..messages.peer import SYSTEM_REGION
from ..platforms.memory import trim_heap
from .errors import CopyFailed, OutOfSpace
from .lmdb_env import Disk, ReadFailed, Usage, free_bytes
from .log import LogStore
from .state import StateStore
from .state_writer import StateWriter

CHECK_INTERVAL_S = 1.0

FREE_BYTES_MIN = 16_777_216
"""A file with less free space is not worth a copy."""

USED_BYTES_MAX = 134_217_728
"""A file with more in use is copied only at startup or on request, because its writes must wait."""

REGROWN_DELAY_S = 86_400.0
"""How long a file must be mostly free, if it has grown back although its data has not shrunk."""

BUFFER_BYTES_MAX = 134_217_728
"""The most memory that LMDB may hold for a node's sharded regions together.

Regions that take writes at the same time share the memtables' budget, and stay below this. Those
that take bulk writes one after another, as in a restore, would each keep the whole budget.
"""

GOLDEN_RATIO = 1.618034
"""The fractional parts of its first multiples are far apart, however many there are."""


class Setup(NamedTuple):
    """What a node provides for defragmenting its files."""

    delay_s: float  # how long a file must be mostly free
    reserve_bytes: int  # storage.disk_reserve_bytes
    clock: Callable[[], float]  # monotonic seconds
    log_event: Callable[..., None]
    node: int = 1  # its ID

    @property
    def stagger_s(self) -> float:
        """How much longer this node waits, so that the others form a quorum while it copies."""
        fraction = (self.node - 1) * GOLDEN_RATIO % 1
        return fraction * self.delay_s / 2


class Schedule:
    """Decides when one file is due for a copy.

    A file is due at startup if it is mostly free, and later once it has been so for `delay_s` plus
    `stagger_s`. `is_new` means that it did not exist at startup.

    Some loads need the free pages. For example, rewriting every key in each flush takes about three
    times the data's size, so the file would grow back after each copy. The short delay therefore
    applies again only once most of the data that the file has held since the last copy is gone.
    """

    def __init__(self, delay_s: float, stagger_s: float = 0.0, *, is_new: bool = False) -> None:
        self._delay_s = delay_s
        self._stagger_s = stagger_s
        self._is_new = is_new
        self._peak_bytes: int | None = None  # the most in use since the last copy, if there was one
        self._file_needed_at: float | None = None  # when the file was last not mostly free
        self._peak_needed_at = 0.0  # when the data was last not far below its peak

    def is_due(self, usage: Usage, now: float) -> bool:
        """Record the file's current usage, and return whether to copy it now."""
        is_mostly_free = _is_far_below(usage.used_bytes, usage.file_bytes)
        if self._file_needed_at is None:
            self._file_needed_at = now
            return is_mostly_free and not self._is_new
        if self._peak_bytes is not None:
            self._peak_bytes = max(self._peak_bytes, usage.used_bytes)
            if not _is_far_below(usage.used_bytes, self._peak_bytes):
                self._peak_needed_at = now
        if not is_mostly_free:
            self._file_needed_at = now
            return False
        if usage.used_bytes > USED_BYTES_MAX:
            return False
        free_s = now - self._file_needed_at - self._stagger_s
        shrunk_s = now - self._peak_needed_at - self._stagger_s
        return min(free_s, shrunk_s) >= self._delay_s or free_s >= REGROWN_DELAY_S

    def has_stayed_free(self, now: float) -> bool:
        """Return whether the file has been mostly free for `delay_s`."""
        return self._file_needed_at is not None and now - self._file_needed_at >= self._delay_s

    def on_copied(self, usage: Usage, now: float) -> None:
        """Record that the file is being copied."""
        self._peak_bytes = usage.used_bytes
        self._file_needed_at = now
        self._peak_needed_at = now


def _is_far_below(used_bytes: int, size: int) -> bool:
    unused_bytes = size - used_bytes
    return unused_bytes > used_bytes and unused_bytes >= FREE_BYTES_MIN


class _Copy(NamedTuple):
    started_at: float
    usage: Usage
    # Deleting a large file is slow. It happens when the last descriptor is closed, so this one
    # keeps that work off the thread that serves clients.
    old_file: BinaryIO


class FileDefragmenter:
    """Copies one file. Its store switches to the copy between `start` and `finish`.

    Args:
        disk: The file.
        setup: The node's settings and services.
        margin_bytes: The disk space that must stay free beside any copy.
        is_new: Whether the file was created after the node started.

    Attributes:
        has_stayed_free: Whether the file had been mostly free for the delay when it was measured.
        unreturned_bytes: The free space in the file, if the file has stayed mostly free because it
            is too large for an automatic copy, or the disk has no room for one.
        awaited_bytes: The size of the copy plus the margin, if it is due but has no room; else 0.
    """

    def __init__(
        self, disk: Disk, setup: Setup, margin_bytes: int, *, is_new: bool = False
    ) -> None:
        self.has_stayed_free = False
        self.unreturned_bytes = 0
        self.awaited_bytes = 0
        self._disk = disk
        self._setup = setup
        self._margin_bytes = margin_bytes
        self._schedule = Schedule(setup.delay_s, setup.stagger_s, is_new=is_new)
        self._copy: _Copy | None = None

    def is_due(self) -> bool:
        """Measure the file, and return whether to copy it now."""
        try:
            usage = self._disk.usage()
        except ReadFailed:
            return False  # the file's owner finds the damage, and has it repaired
        now = self._setup.clock()
        is_due = self._schedule.is_due(usage, now)
        self.has_stayed_free = self._schedule.has_stayed_free(now)
        is_stuck = self.has_stayed_free and (
            usage.used_bytes > USED_BYTES_MAX or not self._has_room(usage)
        )
        self.unreturned_bytes = usage.file_bytes - usage.used_bytes if is_stuck else 0
        is_waiting = is_due and not self._has_room(usage)
        self.awaited_bytes = usage.used_bytes + self._margin_bytes if is_waiting else 0
        return is_due and not is_waiting

    def _has_room(self, usage: Usage) -> bool:
        """Return whether a copy fits without filling the disk, which would discard the history."""
        reserve_bytes = self._setup.reserve_bytes
        try:
            free = free_bytes(self._disk.path)
        except OSError:
            return False
        is_full_already = free < reserve_bytes
        is_tiny = usage.used_bytes <= reserve_bytes // 8
        margin_bytes = self._margin_bytes if is_full_already or is_tiny else 2 * reserve_bytes
        return free >= usage.used_bytes + margin_bytes

    def start(self) -> None:
        """Write the copy, or raise `CopyFailed`. Nothing may write to the file until `finish`."""
        disk = self._disk
        now = self._setup.clock()
        try:
            usage = disk.usage()
            needed_bytes = usage.used_bytes + self._margin_bytes
            if free_bytes(disk.path) < needed_bytes:
                raise CopyFailed(disk.path, f"it needs {needed_bytes:,} bytes of free disk space")
            self._schedule.on_copied(usage, now)  # even a failed copy must not be repeated at once
            disk.write_copy()
            self._copy = _Copy(now, usage, (disk.path / "data.mdb").open("rb"))
        except (OSError, ReadFailed) as error:
            disk.remove_copy()
            self._setup.log_event("defragmentation_failed", "warning", path=disk.path, reason=error)
            raise CopyFailed(disk.path, error) from error

    def finish(self) -> None:
        """Give the old file's disk space and LMDB's page buffers back to the operating system."""
        assert self._copy is not None
        self._disk.remove_copy()
        self._copy.old_file.close()
        trim_heap()
        self._setup.log_event(
            "defragmented",
            path=self._disk.path,
            old_bytes=self._copy.usage.file_bytes,
            new_bytes=self._copy.usage.used_bytes,
            copy_ms=round((self._setup.clock() - self._copy.started_at) * 1000),
        )
        self._copy = None


class StateDefragmenter:
    """Defragments a node's states, one at a time, on the StateWriter's thread.

    The KVServer keeps serving from a file while it is copied. After `StateCopied`, the KVServer
    switches to the copy, and responds with `StateSwitched`. It does the same for `ReopenState`.

    Attributes:
        unreturned_bytes: The total for all states; see `FileDefragmenter`. Any thread may read it.
        awaited_bytes: The free disk space that the smallest waiting copy needs, or 0 if no copy
            is waiting for room. Any thread may read it.
    """

    def __init__(self, writer: StateWriter[StateStore], setup: Setup) -> None:
        self.unreturned_bytes = 0
        self.awaited_bytes = 0
        self._writer = writer
        self._setup = setup
        self._files: dict[StateStore, FileDefragmenter] = {}
        for state in writer.intact_states().values():
            self._file_of(state, is_new=False)
        self._queue: deque[int] = deque()  # the regions to copy
        self._switching: FileDefragmenter | None = None
        self._is_reopening = False
        self._response: Defragmented | None = None  # to the request in progress
        self._check_at = 0.0

    @property
    def is_switching(self) -> bool:
        """Whether the KVServer is switching files, so that the StateWriter must not use any."""
        return self._switching is not None or self._is_reopening

    @property
    def has_work(self) -> bool:
        """Whether `step` has something to do."""
        return bool(self._queue) or self._response is not None

    def tick(self) -> None:
        """Look for states that are due for a copy."""
        now = self._setup.clock()
        if now < self._check_at or self.has_work:
            return
        self._check_at = now + CHECK_INTERVAL_S
        states = self._writer.intact_states()
        self._files = {state: self._file_of(state) for state in states.values()}
        for region, state in states.items():
            if self._files[state].is_due() and not self._writer.is_sending_snapshot(region):
                self._queue.append(region)
        self.unreturned_bytes = sum(file.unreturned_bytes for file in self._files.values())
        awaited = [file.awaited_bytes for file in self._files.values() if file.awaited_bytes]
        self.awaited_bytes = min(awaited, default=0)

    def limit_buffers(self) -> list[ReopenState]:
        """Ask to reopen the region with the most page buffers, if all together have too many."""
        buffer_bytes = {
            region: state.buffer_bytes
            for region, state in self._writer.intact_states().items()
            if region != SYSTEM_REGION and not self._writer.is_sending_snapshot(region)
        }
        if sum(buffer_bytes.values()) <= BUFFER_BYTES_MAX:
            return []
        self._is_reopening = True
        return [ReopenState(max(buffer_bytes, key=buffer_bytes.__getitem__))]

    def request_all(self) -> None:
        """Copy every state, whatever its size. The last `step` returns `Defragmented`."""
        self._queue = deque(self._writer.intact_states())
        self._response = Defragmented()

    def step(self) -> StateCopied | Defragmented | None:
        """Copy the next state, and return the message to send, if there is one."""
        if not self._queue:
            response = self._response
            self._response = None
            return response
        region = self._queue.popleft()
        state = self._writer.intact_states().get(region)
        if state is None:
            return None
        file = self._file_of(state)
        try:
            file.start()
        except CopyFailed as error:
            if self._response is not None:
                self._response = Defragmented(str(error))
            return None
        self._writer.close_readers_of(region, "the state is being defragmented")
        self._switching = file
        return StateCopied(region)

    def on_switched(self) -> None:
        """Continue after the KVServer has handled `StateCopied` or `ReopenState`."""
        assert self.is_switching
        if self._switching is not None:
            self._switching.finish()
        self._switching = None
        self._is_reopening = False

    def _file_of(self, state: StateStore, *, is_new: bool = True) -> FileDefragmenter:
        if state not in self._files:
            # The margin is small, so that a store which has filled its disk can give it back.
            margin_bytes = self._setup.reserve_bytes // 8
            self._files[state] = FileDefragmenter(
                state.disk, self._setup, margin_bytes, is_new=is_new
            )
        return self._files[state]


class LogDefragmenter:
    """Defragments a node's log on the LogWriter's thread, between two writes."""

    def __init__(self, log: LogStore, setup: Setup) -> None:
        self._log = log
        self._clock = setup.clock
        # With less free disk space, the log relies on its free pages (see `Reserve.has_space`).
        self._file = FileDefragmenter(log.disk, setup, margin_bytes=2 * setup.reserve_bytes)
        self._check_at = 0.0
        self._checked_usage: Usage | None = None

    @property
    def has_stayed_free(self) -> bool:
        """Whether the log has been mostly free for the delay of a defragmentation."""
        return self._file.has_stayed_free

    def tick(self) -> None:
        """Defragment the log if that is due."""
        now = self._clock()
        if now < self._check_at:
            return
        self._check_at = now + CHECK_INTERVAL_S
        usage = self._log.disk.usage()
        if usage == self._checked_usage:  # there are no writes that would delete them
            self._delete_compacted_entries()
        self._checked_usage = usage
        if self._file.is_due():
            self.defragment()

    def defragment(self) -> Defragmented:
        """Replace the log's file now, whatever its size."""
        self._delete_compacted_entries()
        try:
            self._file.start()
        except CopyFailed as error:
            return Defragmented(str(error))
        self._log.switch_to_copy()
        self._file.finish()
        return Defragmented()

    def _delete_compacted_entries(self) -> None:
        with suppress(OutOfSpace):
            self._log.delete_compacted()
