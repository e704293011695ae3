"""The StateWriter actor: the thread that writes the key-value state and snapshots to disk.

The logic is in storage/state_writer.py and storage/defragmentation.py.
"""

import math
import time
from collections.abc import Sequence

from ..messages import local_codec
from ..messages.local import Defragment, Defragmented, FromStateWriter, StateSwitched, ToStateWriter
from ..net.sockets import (
    INPROC_LOGWRITER,
    INPROC_STATEWRITER,
    Context,
    Socket,
    local_dealer,
    local_router,
)
from ..storage.defragmentation import StateDefragmenter
from ..storage.disk_watchdog import DiskWatchdog
from ..storage.state import StateStore
from ..storage.state_writer import StateWriter
from .log_writer import STATE_WRITER
from .loop import Actor, Handler, send_local

TICK_MS = 100

BUSY_CPU_SHARE, LOAD_WINDOW_S = 0.06, 1.0
"""The node counts as busy while its other threads use more than this share of a core.

That is twice what an idle node uses, so it includes a follower that only confirms reads. The
window spans the gaps between their requests.
"""

STARTUP_S = 1.0
"""A node counts as busy for this long after it starts.

It uses little CPU while it waits for an election, but a full-speed scan would delay that election,
the replay of the log, and other nodes that are starting on the same host.
"""

BUSY_VERIFY_SHARE = 0.1
"""The share of the time that a busy node spends checking its stored data for corruption.

That includes the time spent waiting for the disk, so the share also holds for cold data.
"""


class StateWriterActor(Actor):
    """The thread that writes the state machine's changes to disk, and handles Raft snapshots.

    Between requests, it scans the stored data for corruption: continuously while the node is idle,
    and briefly on each timer tick while the node is busy.
    """

    def __init__(
        self,
        context: Context,
        writer: StateWriter[StateStore],
        defragmenter: StateDefragmenter,
        watchdog: DiskWatchdog,
    ) -> None:
        super().__init__(TICK_MS)
        self._writer = writer
        self._defragmenter = defragmenter
        self._requests: list[ToStateWriter] = []  # they wait while the KVServer switches files
        self._log_writer = local_dealer(context, INPROC_LOGWRITER, STATE_WRITER)
        self._watchdog = watchdog
        self._socket = local_router(context, INPROC_STATEWRITER)
        self._kvserver = b""  # the KVServer's address, known from its first frame
        self._unsent: list[FromStateWriter] = []  # damage may be found before that frame
        self._has_ticked = False
        self._is_busy = True
        self._verify_debt_s = 0.0  # by how much the last steps have exceeded their share
        self._startup_ends_at = time.monotonic() + STARTUP_S
        self._measured_at, self._other_cpu_s = time.monotonic(), _cpu_s_of_other_threads()

    def sockets(self) -> dict[Socket, Handler]:
        """Return the sockets for the KVServer's requests and the LogWriter's responses."""
        return {self._socket: self._on_kvserver, self._log_writer: self._on_log_writer}

    def tick(self) -> None:
        """Do the periodic upkeep of Raft snapshots, and look for files to defragment or reopen.

        This closes snapshots that are no longer being read, and retries installations that a full
        disk has delayed.
        """
        if self._defragmenter.is_switching:
            return
        with self._watchdog:
            self._respond(self._writer.tick())
            self._defragmenter.tick()
            self._respond(self._defragmenter.limit_buffers())
        self._has_ticked = True

    def is_idle(self) -> bool:
        """Return whether no check for corruption is under way."""
        return not self._writer.verification.has_work

    def flush(self) -> None:
        """Do one step of background work. The event loop calls this at the end of each turn.

        A step copies keys for a region split, defragments a state, or checks some of the stored
        data for corruption.
        """
        if self._defragmenter.is_switching:
            return
        with self._watchdog:
            self._background_step()

    def _background_step(self) -> None:
        verification, now = self._writer.verification, time.monotonic()
        if self._writer.has_copies:
            self._respond(self._writer.copy_step())
        elif self._defragmenter.has_work:
            self._defragment_next()
        elif self._has_ticked:
            self._has_ticked = False
            earned_s = BUSY_VERIFY_SHARE * TICK_MS / 1000
            self._measure_load(now)
            stop_at = now + earned_s - self._verify_debt_s
            while verification.has_work and time.monotonic() < stop_at:
                self._respond(self._writer.verify_step())
            self._verify_debt_s = max(0.0, time.monotonic() - stop_at)
        elif not self._is_busy:
            self._respond(self._writer.verify_step())

    def wait_ms(self) -> int:
        """Return how long the thread may sleep, which is 0 while it has background work to do.

        Background work is copying keys for a region split, defragmenting, or checking for
        corruption on an idle node.
        """
        if self._defragmenter.is_switching:
            return super().wait_ms()
        if self._writer.has_copies:
            return min(super().wait_ms(), math.ceil(1000 * self._writer.copy_delay_s()))
        if self._defragmenter.has_work:
            return 0
        return super().wait_ms() if self._is_busy or not self._writer.verification.has_work else 0

    def close(self) -> None:
        """Close the open snapshots and the sockets."""
        self._writer.close_readers()
        super().close()

    def _measure_load(self, now: float) -> None:
        cpu_s = _cpu_s_of_other_threads()
        elapsed_s = now - self._measured_at
        has_load = cpu_s - self._other_cpu_s > BUSY_CPU_SHARE * max(elapsed_s, LOAD_WINDOW_S)
        if has_load or elapsed_s >= LOAD_WINDOW_S:
            self._is_busy = has_load or now < self._startup_ends_at
            self._measured_at, self._other_cpu_s = now, cpu_s

    def _on_kvserver(self, frames: list[bytes]) -> None:
        self._kvserver = frames[0]
        self._respond([])
        for request in local_codec.decode(frames[-1]):
            if isinstance(request, Defragment):
                self._defragmenter.request_all()
            elif isinstance(request, StateSwitched):
                self._defragmenter.on_switched()
            else:
                self._requests.append(request)
        if not self._defragmenter.is_switching:
            for request in self._requests:
                with self._watchdog:
                    self._respond(self._writer.handle(request))
            self._requests.clear()

    def _defragment_next(self) -> None:
        message = self._defragmenter.step()
        if isinstance(message, Defragmented) and not message.error:  # only the log is left
            send_local(self._log_writer, [local_codec.encode([Defragment()])])
        elif message is not None:
            self._respond([message])

    def _on_log_writer(self, frames: list[bytes]) -> None:
        self._respond(local_codec.decode(frames[-1]))

    def _respond(self, responses: Sequence[FromStateWriter]) -> None:
        self._unsent += responses
        if self._unsent and self._kvserver:
            send_local(self._socket, [self._kvserver, local_codec.encode(self._unsent)])
            self._unsent.clear()


def _cpu_s_of_other_threads() -> float:
    return time.process_time() - time.thread_time()
