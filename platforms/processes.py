"""Child processes, their descendants, and orphans."""

import ctypes
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from .system import PROC, libc

PARENT_POLL_S = 0.1
_DAEMON_NAME = "kvorum-embedded"
_PR_SET_PDEATHSIG, _PR_GET_PDEATHSIG = 1, 2
_PR_SET_CHILD_SUBREAPER = 36


def interpreter() -> Path:
    """Return the Python that runs this process."""
    python = Path(sys.executable)
    is_python = python.name.lower().startswith("python")  # uWSGI reports its own executable
    return python if is_python else Path(sys.exec_prefix, "bin", "python3")


def child_options() -> dict[str, Any]:
    """Return the `Popen` options for a child that will call `exit_with_parent`.

    The child leads a process group of its own, so Ctrl-C does not reach it.
    """
    prctl = libc("prctl")
    if prctl and prctl(_PR_GET_PDEATHSIG, ctypes.byref(ctypes.c_int())) == 0:
        return {"start_new_session": True}  # Linux shares the CPU fairly between sessions
    # A paused child cannot poll its parent. The kernel resumes a process group when it is orphaned,
    # but only if it is in the parent's session.
    return {"process_group": 0}


def exit_with_parent(parent: int) -> None:
    """Arrange for this process to be killed when the process `parent` exits, even while paused."""
    prctl = libc("prctl")
    if not prctl or prctl(_PR_SET_PDEATHSIG, signal.SIGKILL) != 0:
        threading.Thread(target=_poll_parent, args=(parent,), daemon=True).start()
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)  # the parent had already exited


def _poll_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_POLL_S)
    os.kill(os.getpid(), signal.SIGKILL)


def _parents_in_proc() -> Iterator[tuple[int, int]]:
    if (PROC / "self").resolve().name != str(os.getpid()):
        return  # /proc shows the IDs of an outer namespace
    for directory in PROC.glob("[0-9]*"):
        with suppress(OSError, ValueError):  # the process has exited
            _, _, after_name = (directory / "stat").read_bytes().rpartition(b")")
            _state, parent, *_ = after_name.split()
            yield int(directory.name), int(parent)


def _parents() -> dict[int, int]:
    """Return the parent of each process, or nothing if that is unknown."""
    if (PROC / "self").exists():
        return dict(_parents_in_proc())
    with suppress(OSError, subprocess.CalledProcessError):
        command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid="]
        output = subprocess.check_output(command, stderr=subprocess.DEVNULL)  # noqa: S603 - no shell
        return {int(pid): int(parent) for pid, parent in map(bytes.split, output.splitlines())}
    return {}


def descendants(*pids: int) -> list[int]:
    """Return the children of these processes, then their children, and so on."""
    children: dict[int, list[int]] = {}
    for pid, parent in _parents().items():
        children.setdefault(parent, []).append(pid)
    found = [child for pid in pids for child in children.pop(pid, [])]
    for each in found:
        found += children.pop(each, [])
    return found


@contextmanager
def adopting_orphans() -> Iterator[None]:
    """On Linux, become the parent of each descendant whose own parent exits during the block."""
    with ExitStack() as stack:
        if prctl := libc("prctl"):
            prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
            stack.callback(prctl, _PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))
        yield


def reap_orphans(own_child: int) -> None:
    """Reap the children that have exited, but leave `own_child` for the caller to wait for."""
    with suppress(ChildProcessError):
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid == own_child:
                return
            os.waitpid(exited.si_pid, 0)


def pid_namespace() -> str:
    """Return a name that is equal in two running processes if they see the same process IDs."""
    with suppress(OSError):
        return str((PROC / "self/ns/pid").readlink())
    return ""


def mark_as_daemon() -> None:
    """Let `reap_daemons` recognize this process after it has exited, when only its name is left."""
    with suppress(OSError):
        (PROC / "self/comm").write_text(_DAEMON_NAME)


def reap_daemons() -> None:
    """If this is a container's first process, reap the daemons that it has inherited as orphans.

    The application's own children are left for it to wait for.
    """
    if os.getpid() != 1:
        return
    with suppress(OSError):
        if not os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            return
        own = (PROC / "self").readlink()  # /proc may show the IDs of an outer namespace
        zombie = rf"(?s)Name:\t{_DAEMON_NAME}\n.*State:\tZ.*PPid:\t{own}\n.*NSpid:[^\n]*\t(\d+)\n"
        for file in PROC.glob("[0-9]*/status"):
            with suppress(OSError):
                if match := re.match(zombie, file.read_text(errors="replace")):
                    (pid,) = match.groups()
                    os.waitpid(int(pid), os.WNOHANG)


def command_line(pid: int) -> list[str]:
    """Return a process's arguments, or `[]` if unknown. Without /proc, they are split at spaces."""
    with suppress(OSError):
        return os.fsdecode((PROC / f"{pid}/cmdline").read_bytes()).split("\0")[:-1]
    with suppress(OSError, subprocess.CalledProcessError):
        command = ["/bin/ps", "-ww", "-o", "args=", "-p", str(pid)]
        output = subprocess.check_output(command, stderr=subprocess.DEVNULL)  # noqa: S603 - no shell
        return os.fsdecode(output).split()
    return []
