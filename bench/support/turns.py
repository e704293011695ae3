"""Lets one of the compared systems run at a time.

Even an idle cluster slows the others: it uses the cores, and may make them lower their clock.
"""

import os
import signal
import time
from collections.abc import Hashable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Self

from ...cluster.files.data_directory import read_record
from ...platforms.processes import descendants

SETTLE_S = 2.0
"""How long a resumed cluster gets for its overdue timers, and for an election."""


class Turns:
    """Pauses the processes of all systems but one. Leaving its block resumes them."""

    def __init__(self, settle_s: float = SETTLE_S) -> None:
        self._settle_s = settle_s
        self._pids: dict[Hashable, Sequence[int]] = {}
        self._current: Hashable = None

    def add(self, system: Hashable, pids: Sequence[int]) -> None:
        """Add a system, which consists of these processes and their descendants."""
        self._pids[system] = pids

    def give_to(self, system: Hashable) -> None:
        """Pause the other systems, resume this one, and wait until it has settled."""
        if system == self._current:
            return
        self._current = system
        for other in self._pids.keys() - {system}:
            self._signal(other, signal.SIGSTOP)
        self._signal(system, signal.SIGCONT)
        time.sleep(self._settle_s)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for system in self._pids:
            self._signal(system, signal.SIGCONT)

    def _signal(self, system: Hashable, number: int) -> None:
        pids = self._pids[system]
        for pid in (*pids, *descendants(*pids)):
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def supervisor_of(data: Path) -> int:
    """Return the process that runs an embedded node, which is not a child of the benchmark."""
    record = read_record(data)
    assert record is not None
    return record.pid
