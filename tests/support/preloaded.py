"""A fork server that runs pytest with its dependencies already imported.

Importing them takes longer than most tests that catch a mutant. Each input line is the JSON array
`[folder, timeout_seconds, pytest_args]`. Each output line is the exit code, or the negated signal
number if the run was killed.
"""

import json
import os
import signal
import sys

import hypothesis.strategies  # noqa: F401 - imported so that each fork inherits them
import lmdb  # noqa: F401
import msgpack  # noqa: F401
import pytest
import rich.progress  # noqa: F401
import yaml  # noqa: F401
import zmq  # noqa: F401

OUTPUT = "pytest.log"
"""The file, inside the folder, that receives pytest's output."""


def main() -> None:
    """Serve requests until standard input is closed."""
    for line in sys.stdin:
        folder, seconds_max, arguments = json.loads(line)
        pid = os.fork()
        if not pid:
            signal.alarm(seconds_max)
            os.chdir(folder)
            output = os.open(OUTPUT, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
            os.dup2(output, 1)
            os.dup2(output, 2)
            code = pytest.main(arguments)
            sys.stdout.flush()
            os._exit(code)
        _, status = os.waitpid(pid, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)


if __name__ == "__main__":
    main()
