"""Remembers across restarts that a node's log or state is damaged.

    log/damaged, state/damaged   why the node stopped using the Raft log or the state database
    regions/*/damaged            the same for the state database of a replica in a sharded space
    regions/unexplained          an LMDB crash had no known cause, so state/ was marked as a guess
    crash.log                    the Python stacks, if the process was killed by a fatal signal

A marker is inside the directory that it describes, so replacing the directory also clears it.
"""

import faulthandler
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TextIO

from ..platforms.files import exists, sync, sync_directory
from .errors import LOG, REGIONS, STATE, Damaged, Inaccessible

MARKER = "damaged"
CRASH_REPORT = "crash.log"
UNEXPLAINED = "unexplained"

_FRAME = re.compile(r'^  File "(.*)", line \S+ in (\S+)$', re.MULTILINE)
_CRASHED_CHECK = re.compile(r"^Checking (\S+)\nFatal Python error: (.*)$", re.MULTILINE)
_LOG_MODULES = {"log", "log_writer"}
_MEMORY_READERS = {"read_memory", "string_at"}  # with them, page_finder.py reads LMDB's map


def mark_damaged(node: Path, damage: Damaged) -> None:
    """Write a marker file that makes the node repair its log or state at the next start."""
    # If the disk refuses the marker, a restarted node finds the same damage again.
    with suppress(OSError), (node / damage.part / MARKER).open("w") as file:
        file.write(damage.detail + "\n")
        file.flush()
        sync(file.fileno())
        sync_directory(node / damage.part)


def clear_mark(node: Path, damage: Damaged) -> None:
    """Delete the file that marks a directory as damaged, so that a restart does not repair it."""
    (node / damage.part / MARKER).unlink(missing_ok=True)


def check_usable(environment: Path) -> None:
    """Raise `Damaged` if an LMDB environment's directory is marked as damaged or has no data."""
    marker, file = environment / MARKER, environment / "data.mdb"
    try:
        size = file.stat().st_size
    except FileNotFoundError, NotADirectoryError:
        size = 0
    except PermissionError as error:  # intact data must not be replaced because of its owner
        raise Inaccessible(file, error) from error
    if exists(marker):
        raise Damaged(environment.name, marker.read_text(errors="replace").strip())
    if not size:  # LMDB would silently start a new one
        raise Damaged(environment.name, f"{file} is missing or empty")


@contextmanager
def crash_reports(
    node: Path, log_event: Callable[..., None], check_state: Callable[[Path], None]
) -> Iterator[None]:
    """Write a stack trace on a fatal signal, and check whether the previous run left one.

    LMDB does not validate its pages, so a damaged page can kill the process with SIGSEGV, SIGBUS or
    SIGABRT. If the previous run crashed inside LMDB, the environment that it was using (the log or
    a state) is marked as damaged.

    Args:
        node: The node's data directory.
        log_event: Records an event, given its name, level and fields.
        check_state: Reads the whole state in a directory, and raises `Damaged` if it is damaged.
    """
    with (node / CRASH_REPORT).open("a+", errors="replace") as file:
        file.seek(0)
        report = file.read()
        faulthandler.enable(file)
        try:
            if report:
                log_event("crashed", "error", trace=report)
                for damage in _diagnose(node, report, file, check_state):
                    mark_damaged(node, damage)
                file.truncate(0)
                sync(file.fileno())  # an old report must not condemn the repaired data
            yield
        finally:
            faulthandler.disable()


def _diagnose(
    node: Path, report: str, file: TextIO, check_state: Callable[[Path], None]
) -> list[Damaged]:
    """Return a `Damaged` error for each LMDB environment that may have caused the last crash.

    `report` is the stack trace of that crash. It may show that a region's store was in use, but not
    which region's, so `check_state` reads each store in full. That may crash again, so each store's
    name is first appended to `file`, the new crash report.
    """
    if crashed := _CRASHED_CHECK.search(report):
        return [Damaged(crashed[1], f"it crashed the process inside LMDB ({crashed[2]})")]
    damage = damage_behind(report)
    directories = sorted(path for path in (node / REGIONS).glob("*-*") if not path.suffix)
    peers = [f"{REGIONS}/{path.name}" for path in directories]
    if damage is None or damage.part == LOG or not peers:
        return [damage] if damage else []
    found = []
    for part in (STATE, *peers):
        file.write(f"Checking {part}\n")
        file.flush()
        try:
            check_state(node / part)
        except Damaged as error:
            found.append(Damaged(part, error.detail))
    file.write("Checked all states\n")
    file.flush()
    return found or [Damaged(part, damage.detail) for part in _next_suspects(node, peers)]


def _next_suspects(node: Path, peers: list[str]) -> list[str]:
    """Guess which directories are damaged when LMDB has crashed but the checks find nothing.

    Successive calls alternate between the system region's state directory, which is tried first,
    and `peers`, the state directories of the other regions. A marker file remembers whose turn it
    is across restarts.
    """
    marker = node / REGIONS / UNEXPLAINED
    if exists(marker):
        marker.unlink()
        return peers
    with suppress(OSError):
        marker.touch()
        sync_directory(marker.parent)
    return [STATE]


def damage_behind(report: str) -> Damaged | None:
    """Return a `Damaged` error if a `faulthandler` report shows a crash in the storage code.

    Return None if the process crashed anywhere else.
    """
    stack = report.partition("\nCurrent thread ")[2].partition("\n\n")[0]
    frames = [(Path(file), function) for file, function in _FRAME.findall(stack)]
    frames = [(file, function) for file, function in frames if function not in _MEMORY_READERS]
    if not frames or "storage" not in frames[0][0].parts[-3:-1]:
        return None
    is_log = any(file.stem in _LOG_MODULES or function == "open_log" for file, function in frames)
    signal = report.partition("\n")[0].rpartition(": ")[2]
    return Damaged(LOG if is_log else STATE, f"it crashed the process inside LMDB ({signal})")
