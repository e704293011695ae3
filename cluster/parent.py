"""What a node does for its supervisor: it ends with it, and cuts itself off when told to."""

import ctypes
import os
import signal
import sys
import threading
import time

from ..actors.host.logging import EventLog

PR_SET_PDEATHSIG = 1
CHECK_S = 0.2


def end_with_parent(parent: int) -> None:
    """End this process when its parent, the process with that pid, ends.

    On Linux the kernel sends SIGKILL, which ends even a paused node; no node loses data by it. On
    other systems a thread checks.
    """
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    else:
        threading.Thread(target=_watch, args=(parent,), daemon=True).start()
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)  # the parent ended before the call above


def obey_parent(cut_off: threading.Event, log: EventLog) -> None:
    """Set and clear cut_off as the parent says: `cut` and `heal` are lines on standard input."""
    threading.Thread(target=_read, args=(cut_off, log), daemon=True).start()


def _read(cut_off: threading.Event, log: EventLog) -> None:
    with open(os.dup(0)) as orders:  # noqa: PTH123 - a descriptor of its own: sys.stdin has a lock
        for order in orders:
            if order == "cut\n":
                cut_off.set()
                log.event("cut_off", "warning", reason="its supervisor was told to")
            elif order == "heal\n":
                cut_off.clear()
                log.event("healed")


def _watch(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(CHECK_S)
    os.kill(os.getpid(), signal.SIGKILL)
