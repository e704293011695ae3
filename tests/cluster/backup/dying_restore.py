"""Runs a restore that kills itself after KEYS keys.

python -m tests.cluster.backup.dying_restore FILE ENDPOINT KEYS
"""

import os
import signal
import sys
from pathlib import Path

from kvorum.backup.file import BackupReader
from kvorum.backup.restore import restore_backup, restore_target
from kvorum.client import Clerk, Target

if __name__ == "__main__":
    path, endpoint, count = sys.argv[1:]
    remaining = int(count)

    def count_down(keys: int) -> None:
        """Kill this process once enough keys are restored."""
        global remaining  # noqa: PLW0603 - a script
        remaining -= keys
        if remaining <= 0:
            os.kill(os.getpid(), signal.SIGKILL)

    with Path(path).open("rb") as file:
        backup = BackupReader(file)
        with Clerk(restore_target(Target([endpoint]), backup)) as clerk:
            restore_backup(clerk, backup, count_down)
