"""A program that kills its process group once its parent has died: `guardian.py PARENT_PID`.

A runner's child shares that group. It cannot watch the parent itself, because the application's
function may hold the GIL. The program imports almost nothing, so that it stays small.
"""

import os
import signal
import sys
import time

POLL_S = 0.2


def main(parent: int) -> None:
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
        signal.signal(number, signal.SIG_IGN)
    while os.getppid() == parent:
        time.sleep(POLL_S)
    os.killpg(os.getpgrp(), signal.SIGKILL)


if __name__ == "__main__":
    main(int(sys.argv[1]))
