"""Runs a command as if on macOS: `python -m tests.support.without_linux COMMAND...`."""

import os
import sys

from tests.support.without_linux import without_calls, without_proc

prefix = without_proc()
if prefix is None:
    print("/proc stays visible, because hiding it needs a mount namespace", file=sys.stderr)
command = [*(prefix or ()), *sys.argv[1:]]
os.execvpe(command[0], command, without_calls())
