"""Lets the supervisor that started a node simulate a network partition or a slow disk."""

import os
import threading

from ...host.logging import EventLog


def listen_to_parent(partitioned: threading.Event, log: EventLog) -> None:
    """Listen on standard input for the supervisor's commands to simulate faults.

    The line "partition" sets the `partitioned` flag, and the line "heal" clears it. The line
    "slow-disk SECONDS" delays every synced write.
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
            elif command.startswith("slow-disk "):
                from ...storage.lmdb_env import Disk  # noqa: PLC0415 - commands must not load LMDB

                Disk.simulate_delay(float(command.removeprefix("slow-disk ")))
