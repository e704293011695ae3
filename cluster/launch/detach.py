"""Starts a supervisor in the background and waits for it to report the result of startup."""

import os
import select
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...concurrency.threads import new_poll
from ...platforms.processes import mark_as_daemon
from ..files.logs import last_reason
from .child import REFUSED_CODE

ARGUMENT = "--result-fd"
"""The command-line option that gives a supervisor a pipe for reporting its startup result."""


def start_detached(command: Sequence[str], log: Path) -> tuple[int, str]:
    """Start a supervisor in the background with `command`, and wait for its cluster to start.

    The supervisor's output is appended to `log`.

    Returns:
        `(0, "")` once the cluster is serving, or else an exit code and the reason for the failure.
    """
    process, read_fd = _spawn(command, log)
    try:
        with os.fdopen(read_fd) as result:
            line = result.readline()  # empty if the supervisor exits without reporting
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    if line == "\n":
        process.returncode = 0  # suppresses Popen's warning that the process is still running
        return 0, ""
    code = process.wait()
    refusal = last_reason(log).removeprefix("kvorum: ") if code == REFUSED_CODE else ""
    fallback = f"the supervisor exited with code {code}: see {log}"
    return code or 1, line.strip() or refusal or fallback


def start_daemon(
    command: Sequence[str], log: Path, environment: Mapping[str, str], owner: os.stat_result
) -> str:
    """Start a supervisor that calls `daemonize`. Return "", or why its cluster did not start.

    `owner` is the status of a file. The supervisor runs as that file's user and group, because
    that user could not open the files that a supervisor of another user creates.
    """
    user: dict[str, Any] = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": ()}
    options = {} if owner.st_uid == os.geteuid() else user
    process, read_fd = _spawn(command, log, env=environment, **options)
    with process, os.fdopen(read_fd) as result:
        poll = new_poll()
        poll.register(read_fd, select.POLLIN)
        poll.poll()  # unlike the read, this lets other greenlets run
        line = result.readline()
    return line.strip() if line else f"{last_reason(log).removeprefix('kvorum: ')} (see {log})"


def daemonize() -> None:
    """Continue in a process that the parent need not reap, and drop the state it inherited."""
    if os.fork():
        os._exit(0)
    mark_as_daemon()
    os.chdir("/")
    os.umask(0o077)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def _spawn(
    command: Sequence[str],
    log: Path,
    **options: Any,  # noqa: ANN401
) -> tuple[subprocess.Popen[bytes], int]:
    read_fd, write_fd = os.pipe()
    try:
        with log.open("ab") as output:
            process = subprocess.Popen(  # noqa: S603 - our own command
                [*command, ARGUMENT, str(write_fd)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=[write_fd],
                start_new_session=True,
                **options,
            )
    except OSError:
        os.close(read_fd)
        raise
    finally:
        os.close(write_fd)
    return process, read_fd


def result_writer(descriptor: int) -> Callable[[str], None]:
    """Return a function that tells the waiting parent process whether the cluster started.

    Call it once, with "" for success or with the reason for the failure.
    """

    def write(reason: str) -> None:
        with suppress(BrokenPipeError), os.fdopen(descriptor, "w") as parent:  # it may have exited
            parent.write(reason.replace("\n", " ") + "\n")

    return write
