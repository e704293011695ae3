"""Stops a private node when its last process exits, so that its directory can then be copied."""

import atexit
import threading
from collections.abc import Callable
from pathlib import Path

from ..files.data_directory import has_supervisor, is_detached, read_record
from . import startup


def after_exit_handlers(function: Callable[[], None]) -> None:
    """Call a function at exit, after every `atexit` handler, whenever that was registered.

    An ordinary handler would run before those that were registered earlier, and two supported
    setups need the node in these. An application's own handler may use its clerk, and that of
    `multiprocessing` waits for the workers of a pool, which are attached until then.
    """
    atexit.register(_LastHandler(function))


class _LastHandler:
    """Does its work when `atexit` discards it, which happens once all handlers have run."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function
        # `atexit` discards a handler that was registered during the exit without calling it.
        self._is_exiting = not threading.main_thread().is_alive()

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:  # `multiprocessing` also discards the handlers, in a new child
            self._function()


def stop_if_unused(data: Path) -> None:
    """Stop a node that only attached processes can reach, if there are none, and wait for that."""
    # Check without the lock first, so that exiting workers do not queue for it.
    if not (_is_unused(data) and _is_private_daemon(data)):
        return
    with startup.startup_lock(data):
        if _is_unused(data) and _is_private_daemon(data):
            startup.load(data).stop_supervisor()


def _is_private_daemon(data: Path) -> bool:
    record = read_record(data)
    is_daemon = record is None or record.is_daemon  # on a full disk, a daemon has no record
    return is_daemon and startup.load(data).is_private


def _is_unused(data: Path) -> bool:
    return has_supervisor(data) and is_detached(data)
