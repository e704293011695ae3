"""Makes this process a data directory's supervisor: takes the lock, and handles signals."""

import math
import signal
from collections.abc import Callable

from ...config import LAUNCHER_RECORD, ConfigError
from ...host.markers import DOWN, UNINSTALLED
from ...platforms.signals import StopRequests, stop_signals
from ...platforms.systemd import Notifier
from ..files import data_directory
from ..handle import ClusterHandle
from .supervisor import Observer, StartupWaiter, Supervisor

WrapObserver = Callable[[ClusterHandle, Observer, Callable[[], None]], Observer]
"""Extends an observer. The last argument is a function that stops the supervisor."""


def supervise(
    cluster: ClusterHandle,
    observer: Observer,
    waiter: StartupWaiter | None = None,
    *,
    embedded: WrapObserver | None = None,
) -> int:
    """Run this machine's nodes until the supervisor is stopped, and return its exit code.

    Args:
        cluster: The cluster, whose data directory and key must exist.
        observer: Receives the supervisor's events and the cluster's status.
        waiter: Is told whether the cluster has started. By default, systemd is told.
        embedded: Adds the duties of a supervisor for `kvorum.open`. With it, the caller must
            already hold the lock.

    Raises:
        ConfigError: Another supervisor is running in the data directory.
    """
    if not (embedded or data_directory.acquire_supervisor_lock(cluster.data)):
        raise ConfigError(f"a cluster is already running in {cluster.data}: see `kvorum status`")
    DOWN.remove(cluster.data)
    UNINSTALLED.remove(cluster.data)
    notifier = Notifier() if waiter else Notifier.from_environment()  # only in the foreground
    waiter = waiter or StartupWaiter(math.inf, lambda error: None if error else notifier.ready())
    requests = StopRequests()

    def stop() -> None:
        notifier.stopping()
        supervisor.request_stop()

    def on_signal(*_: object) -> None:
        if requests.accept_signal():
            stop()

    if embedded:
        observer = embedded(cluster, observer, stop)
    supervisor = Supervisor(cluster, observer, waiter)
    for number in stop_signals():
        signal.signal(number, on_signal)
    try:
        record = cluster.record()._replace(is_daemon=embedded is not None)
        data_directory.write_record(cluster.data, record)
    except OSError:
        if not embedded:
            raise
        # An embedded node must start even on a full disk, so it runs without a record.
        (cluster.data / LAUNCHER_RECORD).unlink(missing_ok=True)
    return supervisor.run()
