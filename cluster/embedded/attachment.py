"""An application's hold on an embedded node: a shared lock, and a thread that watches the node."""

import fcntl
import logging
import os
import threading
import time
from pathlib import Path

from ...client import Target
from ...client.target import operator_target
from ...concurrency.forks import PerProcess
from ...concurrency.threads import start_thread
from ...config import EMBEDDED_CONFIG, ConfigError
from ...host import members_file
from ...host.markers import DOWN
from ...net.local import local_sockets
from ...platforms.processes import reap_daemons
from ..files.data_directory import ATTACH_LOCK, has_supervisor, is_same_file
from ..handle import OperationError
from . import directory, leaving, startup
from .errors import OpenError

logger = logging.getLogger("kvorum")

CHECK_INTERVAL_S = 0.25
RETRY_S_MAX = 5.0


class _SharedLock:
    """A descriptor of the attachment lock.

    A process that becomes a daemon closes all of its descriptors, as `celery beat --detach` does.
    The number may then belong to one of the application's files.
    """

    def __init__(self, data: Path) -> None:
        self._data = data
        self._descriptor = os.open(data / ATTACH_LOCK, os.O_RDWR)
        self.stat = os.fstat(self._descriptor)
        self._closed = threading.Lock()  # never waited for, because a finalizer may call `close`

    @property
    def is_open(self) -> bool:
        try:
            return os.path.samestat(os.fstat(self._descriptor), self.stat)
        except OSError:
            return False

    def acquire(self) -> None:
        """Take the lock, once a node that is stopping has exited."""
        startup.wait_for_lock(self._data, self._descriptor, fcntl.LOCK_SH)
        os.utime(self._descriptor)  # or the supervisor could miss a short attachment

    def close(self) -> None:
        """Close the descriptor. Unlocking it would also detach the processes that share it."""
        is_first_call = self._closed.acquire(blocking=False)
        if is_first_call and self.is_open:
            os.close(self._descriptor)


class Attachment:
    """Keeps a directory's node running. Create it while holding `startup_lock`.

    A forked child shares the lock, and an executed program does not. The kernel releases it when
    the last process that shares it has closed it or died.

    Attributes:
        target: How to connect to the node and the other members.
    """

    def __init__(self, data: Path) -> None:
        self._data = data
        directory.ensure_file(data, data / ATTACH_LOCK)
        self._is_closed = False
        self._lock = _SharedLock(data)
        self._lock_stat = self._lock.stat
        try:
            _opened[data] = self._lock_stat
            _exit_handler.get()
            # A node counts its downtime only if no process is attached when it starts.
            startup.ensure_running(data)
            self._lock.acquire()
            self._configured_at = self._modified_at()
            config = startup.load(data).config
            self._local = local_sockets(config)
            target = operator_target(config)
            self.target: Target = target._replace(
                encryption=target.encryption._replace(local=self._local),
                nodes_min=len(config.nodes),
            )
            self.watch()
        except BaseException:
            self.close()
            raise
        _attachments.add(self)

    def close(self) -> None:
        self._is_closed = True
        self._lock.close()

    def watch(self) -> None:
        """Start the thread that replaces the supervisor if it dies or loses its installation."""
        start_thread(self._watch, "kvorum-embedded")

    def _watch(self) -> None:
        delay_s = CHECK_INTERVAL_S
        time.sleep(delay_s)
        while not self._is_closed and is_same_file(self._data / ATTACH_LOCK, self._lock_stat):
            try:
                reap_daemons()
                if not self._lock.is_open:
                    self._lock_again()
                self._restart_if_needed()
                self._update_sockets()
                delay_s = CHECK_INTERVAL_S
            except (OpenError, OperationError, ConfigError, OSError) as error:
                logger.warning("cannot restart the node in %s: %s", self._data, error)
                delay_s = min(2 * delay_s, RETRY_S_MAX)
            time.sleep(delay_s)
        _attachments.discard(self)
        if not is_same_file(self._data / ATTACH_LOCK, self._lock_stat):
            self._local.clear()  # whatever is at that path now is not this node

    def _lock_again(self) -> None:
        with startup.startup_lock(self._data):
            lock = _SharedLock(self._data)
            try:
                lock.acquire()
            except BaseException:
                lock.close()
                raise
            self._lock = lock
            if self._is_closed:  # by another thread, which may have seen only the old lock
                lock.close()

    def _restart_if_needed(self) -> None:
        if self._needs_supervisor():
            with startup.startup_lock(self._data):
                if self._needs_supervisor():  # `kvorum down` may have held the lock
                    startup.ensure_running(self._data)

    def _needs_supervisor(self) -> bool:
        if self._is_closed or DOWN.exists(self._data):
            return False
        return not has_supervisor(self._data) or startup.should_take_over(self._data)

    def _update_sockets(self) -> None:
        """Keep using the node's socket when the cluster starts to name it by another address."""
        configured_at = self._modified_at()
        if configured_at != self._configured_at:
            config = startup.load(self._data).config
            local = local_sockets(config)
            self._local.update(local)
            for endpoint in {node.client for node in config.nodes} - local.keys():
                self._local.pop(endpoint, None)
            self._configured_at = configured_at

    def _modified_at(self) -> list[int]:
        files = self._data / EMBEDDED_CONFIG, self._data / members_file.FILE
        return [file.stat().st_mtime_ns for file in files if file.exists()]


_attachments = set[Attachment]()

_opened: dict[Path, os.stat_result] = {}
"""The directories that this process has ever attached to, with the status of their locks."""


def _leave_all() -> None:
    for attachment in _attachments.copy():
        attachment.close()
    for data, lock_stat in _opened.copy().items():
        try:
            if is_same_file(data / ATTACH_LOCK, lock_stat):
                leaving.stop_if_unused(data)
        except (OpenError, OperationError, ConfigError, OSError) as error:
            logger.warning("cannot stop the node in %s: %s", data, error)


_exit_handler = PerProcess(lambda: leaving.after_exit_handlers(_leave_all))


def _after_fork() -> None:
    for attachment in _attachments.copy():
        attachment.watch()


os.register_at_fork(after_in_child=_after_fork)
