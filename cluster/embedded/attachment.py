"""An application's hold on an embedded node: a shared lock, and a thread that watches the node."""

import fcntl
import logging
import os
import time
from pathlib import Path

from ...actors.clerk.threads import start_thread
from ...client import Target
from ...client.target import operator_target
from ...config import EMBEDDED_CONFIG, ConfigError
from ...host import members_file
from ...net.local import local_sockets
from ...platforms import reap_daemons
from ..local.data_directory import ATTACH_LOCK, DOWN_MARKER, has_supervisor, is_same_file
from ..local.handle import OperationError
from . import directory, startup
from .errors import OpenError

logger = logging.getLogger("kvorum")

CHECK_INTERVAL_S = 0.25
RETRY_S_MAX = 5.0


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
        descriptor = os.open(data / ATTACH_LOCK, os.O_RDWR)
        self._lock = os.fdopen(descriptor, "rb", buffering=0)
        self._lock_stat = os.fstat(descriptor)
        try:
            startup.wait_for_lock(data, descriptor, fcntl.LOCK_SH)  # waits out a stopping node
            os.utime(descriptor)  # or the supervisor could miss a short attachment
            startup.ensure_running(data)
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
        self._lock.close()  # unlocking would also detach the processes that share it

    def watch(self) -> None:
        """Start the thread that replaces the supervisor if it dies or loses its installation."""
        start_thread(self._watch, "kvorum-embedded")

    def _watch(self) -> None:
        delay_s = CHECK_INTERVAL_S
        time.sleep(delay_s)
        while not self._lock.closed and is_same_file(self._data / ATTACH_LOCK, self._lock_stat):
            try:
                reap_daemons()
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

    def _restart_if_needed(self) -> None:
        if self._needs_supervisor():
            with startup.startup_lock(self._data):
                if self._needs_supervisor():  # `kvorum down` may have held the lock
                    startup.ensure_running(self._data)

    def _needs_supervisor(self) -> bool:
        if (self._data / DOWN_MARKER).exists():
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


def _after_fork() -> None:
    for attachment in _attachments.copy():
        attachment.watch()


os.register_at_fork(after_in_child=_after_fork)
