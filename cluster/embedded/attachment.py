"""An application's hold on an embedded node: a shared lock, and a thread that watches the node."""

import fcntl
import logging
import os
import threading
import time
from pathlib import Path

from ...actors.net.resolver import redirect
from ...client import Target
from ...client.target import operator_target
from ...config import ConfigError
from ..data_directory import ATTACH_LOCK, EMBEDDED_CONFIG, has_supervisor, is_same_file
from . import startup
from .errors import OpenError

logger = logging.getLogger("kvorum")

CHECK_INTERVAL_S = 0.5
RETRY_S = 5.0


class Attachment:
    """Keeps a directory's node running. Create it while holding `startup_lock`.

    A forked child shares the lock, and an executed program does not. The kernel releases it when
    the last process that shares it has closed it or died.

    Attributes:
        target: How to connect to the node and the other members.
    """

    def __init__(self, data: Path, *, keeps_address: bool) -> None:
        self._data = data
        self._keeps_address = keeps_address
        descriptor = os.open(data / ATTACH_LOCK, os.O_RDWR | os.O_CREAT, 0o600)
        self._lock = os.fdopen(descriptor, "rb", buffering=0)
        self._lock_stat = os.fstat(descriptor)
        try:
            startup.wait_for_lock(data, descriptor, fcntl.LOCK_SH)  # waits out a stopping node
            os.utime(descriptor)  # or the supervisor could miss a short attachment
            startup.ensure_running(data, keeps_address=keeps_address)
            config = startup.load(data).config
            self.target: Target = operator_target(config)._replace(nodes_min=len(config.nodes))
            self._configured_at = (data / EMBEDDED_CONFIG).stat().st_mtime_ns
            for endpoint in self.target.endpoints:  # another node may have moved away from there
                redirect(endpoint, endpoint)
            self.watch()
        except BaseException:
            self.close()
            raise
        _attachments.add(self)

    def close(self) -> None:
        self._lock.close()  # unlocking would also detach the processes that share it

    def watch(self) -> None:
        """Start the thread that replaces the supervisor if it dies."""
        threading.Thread(target=self._watch, name="kvorum-embedded", daemon=True).start()

    def _watch(self) -> None:
        time.sleep(CHECK_INTERVAL_S)
        while not self._lock.closed and is_same_file(self._data / ATTACH_LOCK, self._lock_stat):
            try:
                self._restart_if_dead()
                self._follow_address()
            except (OpenError, ConfigError, OSError) as error:
                logger.warning("cannot restart the node in %s: %s", self._data, error)
                time.sleep(RETRY_S)
            time.sleep(CHECK_INTERVAL_S)
        self._stop_following()

    def _restart_if_dead(self) -> None:
        if not has_supervisor(self._data):
            with startup.startup_lock(self._data):
                startup.ensure_running(self._data, keeps_address=self._keeps_address)

    def _follow_address(self) -> None:
        """Redirect the clerk if the only node has moved, because no other member can tell it."""
        configured_at = (self._data / EMBEDDED_CONFIG).stat().st_mtime_ns
        if configured_at != self._configured_at and len(self.target.endpoints) == 1:
            redirect(self.target.endpoints[0], startup.load(self._data).config.nodes[0].client)
            self._configured_at = configured_at

    def _stop_following(self) -> None:
        """Let this process reach whatever listens at the node's old address."""
        _attachments.discard(self)
        endpoint = self.target.endpoints[0]
        if not any(endpoint in other.target.endpoints for other in _attachments.copy()):
            redirect(endpoint, endpoint)


_attachments = set[Attachment]()


def _after_fork() -> None:
    for attachment in _attachments.copy():
        attachment.watch()


os.register_at_fork(after_in_child=_after_fork)
