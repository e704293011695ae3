"""Remembers across restarts that a node's log or state is damaged.

    log/damaged, state/damaged   why the node stopped using that environment
    crash.log                    the Python stacks, if the process was killed by a fatal signal

A marker is inside the directory that it describes, so replacing the directory also clears it.
"""

import faulthandler
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .errors import LOG, STATE, Damaged
from .lmdb_env import sync_directory
from .page_check import META_PAGES

MARKER = "damaged"
CRASH_REPORT = "crash.log"

_FRAME = re.compile(r'^  File "(.*)", line \S+ in (\S+)$', re.MULTILINE)
_LOG_MODULES = {"log", "log_writer", "tail"}


def mark_damaged(node: Path, damage: Damaged) -> None:
    """Write a marker file that makes the node repair its log or state at the next start."""
    # If the disk refuses the marker, a restarted node finds the same damage again.
    with suppress(OSError), (node / damage.part / MARKER).open("w") as file:
        file.write(damage.detail + "\n")
        file.flush()
        os.fsync(file.fileno())
        sync_directory(node / damage.part)


def clear_mark(node: Path, damage: Damaged) -> None:
    """Delete the marker file of `mark_damaged`, so that the next start attempts no repair."""
    (node / damage.part / MARKER).unlink(missing_ok=True)


def check_usable(environment: Path) -> None:
    """Raise `Damaged` if an LMDB environment's directory is marked as damaged or has no data."""
    marker, file = environment / MARKER, environment / "data.mdb"
    if marker.exists():
        raise Damaged(environment.name, marker.read_text(errors="replace").strip())
    # Without both of its meta pages, LMDB would silently create a new environment.
    if not file.exists() or file.stat().st_size < META_PAGES * os.sysconf("SC_PAGE_SIZE"):
        raise Damaged(environment.name, f"{file} is missing or empty")


@contextmanager
def crash_reports(node: Path, log_event: Callable[..., None]) -> Iterator[None]:
    """Write a stack trace on a fatal signal, and check whether the previous run left one.

    LMDB does not validate its pages, so a damaged page can kill the process with SIGSEGV, SIGBUS or
    SIGABRT. If the previous run crashed inside LMDB, the environment that it was using (the log or
    the state) is marked as damaged.
    """
    with (node / CRASH_REPORT).open("a+", errors="replace") as file:
        file.seek(0)
        if report := file.read():
            log_event("crashed", "error", trace=report)
            if damage := damage_behind(report):
                mark_damaged(node, damage)
            file.truncate(0)
            os.fsync(file.fileno())  # an old report must not condemn the repaired data
        faulthandler.enable(file)
        try:
            yield
        finally:
            faulthandler.disable()


def damage_behind(report: str) -> Damaged | None:
    """Return a `Damaged` error if a `faulthandler` report shows a crash in the storage code.

    Return None if the process crashed anywhere else.
    """
    stack = report.partition("\nCurrent thread ")[2].partition("\n\n")[0]
    frames = [(Path(file), function) for file, function in _FRAME.findall(stack)]
    if not frames or "storage" not in frames[0][0].parts[-3:-1]:
        return None
    is_log = any(file.stem in _LOG_MODULES or function == "open_log" for file, function in frames)
    signal = report.partition("\n")[0].rpartition(": ")[2]
    return Damaged(LOG if is_log else STATE, f"it crashed the process inside LMDB ({signal})")
