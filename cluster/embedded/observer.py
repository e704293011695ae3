"""What the supervisor of an embedded node does besides running it."""

import fcntl
import os
import time
from collections.abc import Callable
from contextlib import suppress

from ...client import Clerk, KvorumError
from ...client.admin.monitor import ClusterStatus
from ...client.target import operator_target
from ...config.raft import LAG_MAX
from ...host.markers import UNINSTALLED
from ...messages.client import ListedMember
from ...messages.supervisor import ChildState
from ..files.data_directory import ATTACH_LOCK, is_same_file, try_lock
from ..handle import ClusterHandle
from ..launch.supervisor import Observer
from .joining import VOTERS_MIN
from .startup import is_installed

LINGER_S = 5.0
"""How long a node keeps running once no process is attached, unless the last one stops it."""

PROMOTION_INTERVAL_S = 1.0


class EmbeddedObserver:
    """Observes a supervisor, stops it once no process is attached, and promotes its learner.

    Args:
        cluster: The embedded node's cluster.
        log: Receives the supervisor's events and this observer's own.
        stop: Asks the supervisor to stop.
    """

    wants_counters = False

    def __init__(self, cluster: ClusterHandle, log: Observer, stop: Callable[[], None]) -> None:
        self._cluster = cluster
        self._log = log
        self._stop = stop
        self._lock_path = cluster.data / ATTACH_LOCK
        self._lock = os.open(self._lock_path, os.O_RDWR)
        self._startup_lock = os.open(cluster.data, os.O_RDONLY)
        self._attached_at = time.monotonic()
        self._opened_at = 0
        self._is_stopping = False
        self._promote_at = 0.0
        self._last_error = ""

    def on_event(self, event: str) -> None:
        self._log.on_event(event)

    def on_view(self, view: ClusterStatus) -> None:
        if not is_same_file(self._lock_path, os.fstat(self._lock)):
            # The directory was deleted. A clean stop could touch the files of its successor.
            os._exit(1)
        if self._is_stopping:
            return
        self._check_installation()
        if reason := self._reason_to_stop(view):
            self._is_stopping = True
            self.on_event(reason)
            self._stop()
        elif time.monotonic() >= self._promote_at and (learner := self._ready_learner(view)):
            self._promote(learner, view)
            self._promote_at = time.monotonic() + PROMOTION_INTERVAL_S

    def _check_installation(self) -> None:
        """Ask the attached processes to replace this supervisor if its installation was deleted.

        It keeps serving meanwhile, because they may all come from the same deleted installation.
        """
        with suppress(OSError):
            if is_installed():
                UNINSTALLED.remove(self._cluster.data)
            elif not UNINSTALLED.exists(self._cluster.data):
                UNINSTALLED.create(self._cluster.data)
                self.on_event("this installation was deleted: waiting for a process with another")

    def _reason_to_stop(self, view: ClusterStatus) -> str:
        if {node.state for node in view.nodes if node.state} == {ChildState.REFUSED}:
            return "the application will try to start the node again"
        opened_at = os.fstat(self._lock).st_mtime_ns
        is_wanted = opened_at != self._opened_at or self._is_being_opened()
        if is_wanted or not try_lock(self._lock, fcntl.LOCK_EX):
            self._opened_at, self._attached_at = opened_at, time.monotonic()
        elif time.monotonic() - self._attached_at < LINGER_S:
            fcntl.flock(self._lock, fcntl.LOCK_UN)
        else:
            # The lock is kept until this process exits, so nothing attaches to a stopping node.
            return "no process is attached"
        return ""

    def _is_being_opened(self) -> bool:
        """Return whether a process holds `startup_lock`. It attaches only once the node runs."""
        is_free = try_lock(self._startup_lock, fcntl.LOCK_SH)
        fcntl.flock(self._startup_lock, fcntl.LOCK_UN)
        return not is_free

    def _ready_learner(self, view: ClusterStatus) -> ListedMember | None:
        """Return this directory's node if it is a learner, and enough members have caught up."""
        name = self._cluster.embedded_node
        statuses = view.statuses.values()
        behind = max((status.applied_index for status in statuses), default=0) - LAG_MAX
        caught_up = {
            one.name for one in statuses if one.leader and one.applied_index > max(0, behind)
        }
        if name not in caught_up or len(caught_up) < VOTERS_MIN:
            return None
        members = view.listed.values()
        return next((one for one in members if (one.name, one.kind) == (name, "learner")), None)

    def _promote(self, learner: ListedMember, view: ClusterStatus) -> None:
        config = self._cluster.config.with_nodes(one.address for one in view.nodes if one.report)
        try:
            with Clerk(operator_target(config), timeout=PROMOTION_INTERVAL_S) as clerk:
                # An outdated view must not undo a removal or a move.
                if learner.peer and learner in clerk.admin.members():
                    clerk.admin.set_member(learner.node, learner.name, learner.client, learner.peer)
                    self.on_event(f"promoting {learner.name} to a voter")
        except KvorumError as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                self.on_event(f"cannot promote {learner.name} yet: {error}")
