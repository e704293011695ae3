"""`up --detach`: a supervisor in its own session, which reports once how its start went."""

import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from .child import REFUSED_CODE
from .logs import last_reason

ARGUMENT = "--result-fd"
"""The file descriptor to which a detached supervisor writes the result of its start."""


def start_detached(command: Sequence[str], log: Path) -> tuple[int, str]:
    """Start a supervisor; returns 0 when the cluster serves, or its exit code and the reason."""
    reading, writing = os.pipe()
    with log.open("ab") as out:
        process = subprocess.Popen(  # noqa: S603 - it is our own command
            [*command, ARGUMENT, str(writing)],
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            pass_fds=[writing],
            start_new_session=True,
        )
    os.close(writing)
    try:
        with os.fdopen(reading) as result:
            line = result.readline()  # empty if the supervisor ends without a result
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    if line == "\n":
        process.returncode = 0  # Popen would warn that the process still runs, which is intended
        return 0, ""
    code = process.wait()
    refusal = last_reason(log).removeprefix("kvorum: ") if code == REFUSED_CODE else ""
    ended = f"the supervisor ended with exit code {code}, see {log}"
    return code or 1, line.strip() or refusal or ended


def result_writer(descriptor: int) -> Callable[[str], None]:
    """A function that writes why the start failed, or an empty line; to be called once."""

    def write(reason: str) -> None:
        try:
            with os.fdopen(descriptor, "w") as parent:
                parent.write(reason.replace("\n", " ") + "\n")
        except BrokenPipeError:
            pass  # the process that waited for it has ended

    return write
