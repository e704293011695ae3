"""A node's link to the supervisor process that started it.

It makes the node exit when the supervisor does, and lets the supervisor simulate a network
partition.
"""

import ctypes
import os
import signal
import sys
import threading
import time

from ..actors.host.logging import EventLog

PR_SET_PDEATHSIG = 1
POLL_INTERVAL_S = 0.2


def exit_with_parent(parent: int) -> None:
    """Arrange for this process to be killed when the process `parent` exits."""
    if sys.platform == "linux":
        # SIGKILL works even on a paused node, and acknowledged writes survive it.
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    else:
        threading.Thread(target=_poll_parent, args=(parent,), daemon=True).start()
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)  # the parent had already exited


def listen_to_parent(partitioned: threading.Event, log: EventLog) -> None:
    """Listen on standard input for the supervisor's commands to simulate a network partition.

    The line "partition" sets the `partitioned` flag, and the line "heal" clears it.
    """
    threading.Thread(target=_read_commands, args=(partitioned, log), daemon=True).start()


def _read_commands(partitioned: threading.Event, log: EventLog) -> None:
    with open(os.dup(0)) as commands:  # noqa: PTH123 - sys.stdin's lock would block shutdown
        for command in commands:
            if command == "partition\n":
                partitioned.set()
                log.event("partitioned", "warning", reason="requested through the supervisor")
            elif command == "heal\n":
                partitioned.clear()
                log.event("healed")


def _poll_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(POLL_INTERVAL_S)
    os.kill(os.getpid(), signal.SIGKILL)
