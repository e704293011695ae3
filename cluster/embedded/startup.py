"""Starts the supervisor of an embedded node, unless it is running."""

import fcntl
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import zmq

from ...config import EMBEDDED_CONFIG, NodeAddress
from ...host.markers import OUTDATED, UNINSTALLED
from ...host.markers.outdated import describe_outdated
from ...messages.supervisor import ChildState
from ...net.addresses import is_local
from ...platforms.clocks import POLL_INTERVAL_S, wait_until
from ...platforms.files import list_directory
from ...platforms.processes import interpreter, reap_daemons
from ..files.data_directory import has_running_node, has_supervisor, try_lock
from ..files.logs import log_path
from ..handle import (
    LAUNCHER,
    ClusterHandle,
    NoSupervisorError,
    Selector,
    environment_without_settings,
)
from ..launch.detach import start_daemon
from . import directory
from .errors import DirectoryLocked, ForeignDirectory, OpenError

START_TIMEOUT_S = 60.0

RELEASE_S = 2.0
"""How long a process that is exiting gets to release its locks and ports."""


def load(data: Path) -> ClusterHandle:
    return ClusterHandle.select(Selector(data=data))


def wait_for_lock(data: Path, descriptor: int, kind: int) -> None:
    if not wait_until(lambda: try_lock(descriptor, kind), START_TIMEOUT_S):
        raise DirectoryLocked(
            f"another process has kept {data} locked for {START_TIMEOUT_S:g} s: resume or stop it"
        )


@contextmanager
def startup_lock(data: Path) -> Iterator[None]:
    """Let one process at a time set up the directory, start its supervisor or stop a node."""
    lock = os.open(data, os.O_RDONLY)
    try:
        wait_for_lock(data, lock, fcntl.LOCK_EX)
        yield
    finally:
        fcntl.flock(lock, fcntl.LOCK_UN)  # another thread may have forked a copy of the descriptor
        os.close(lock)


def check_is_local(node: NodeAddress) -> None:
    if not is_local(node.host):
        raise OpenError(f"{node.host} is not an address of this host: check `address`")


def check_can_listen(node: NodeAddress, *, everywhere: bool = False) -> None:
    """Raise `OpenError` unless the node's host is this one, and its ports are free there.

    With `everywhere`, they must be free on all interfaces.
    """
    check_is_local(node)
    host = directory.EVERY_INTERFACE if everywhere else node.host
    if not wait_until(lambda: directory.has_free_ports(node, host), RELEASE_S):
        where = " on some interface" if everywhere else ""
        raise OpenError(
            f"{node.client} or {node.peer} is in use{where}: stop the program that listens there,"
            " or choose another port"
        )


def ensure_running(data: Path) -> None:
    """Start the directory's node if necessary. The caller must hold `startup_lock`."""
    reap_daemons()
    cluster = load(data)
    if not _wait_for_supervisor(cluster) or (should_take_over(data) and cluster.local_nodes):
        restart(cluster)
        # Ours may have left the directory to one that is still starting.
        _wait_for_supervisor(cluster)


def is_installed() -> bool:
    """Return whether this process could still start a node: a release may delete its files."""
    return all(map(os.path.exists, (interpreter(), LAUNCHER, Path(zmq.__file__))))


def check_installed(data: Path) -> None:
    if getattr(sys, "frozen", False):
        raise OpenError(
            "a frozen application, such as a PyInstaller build, cannot start a node: install Kvorum"
            f" with pip, and run `kvorum up --data {data}` first. Create a new directory with"
            f" `kvorum bootstrap --embedded --data {data}`"
        )
    if not is_installed():
        raise OpenError("this process's installation of Kvorum has been deleted: restart it")


def should_take_over(data: Path) -> bool:
    return UNINSTALLED.exists(data) and is_installed()


def restart(cluster: ClusterHandle) -> None:
    """Replace any supervisor with this process's version. The caller must hold `startup_lock`."""
    data = cluster.data
    check_installed(data)
    cluster.check_embedded_settings()  # before a node that works is stopped
    if has_supervisor(data):
        cluster.stop_supervisor()
    _check_can_start(cluster)
    node = cluster.local_nodes[0]
    if node.client_port:
        check_can_listen(node)
    if failure := _start(data):
        wait_until(lambda: not has_supervisor(data), RELEASE_S)
        raise OpenError(f"the node in {data} did not start: {failure}")


@contextmanager
def node_stopped(cluster: ClusterHandle) -> Iterator[None]:
    """Have the running supervisor stop the node for the `with` block, and then start it again."""
    name = cluster.embedded_node

    def has_exited() -> bool:
        return cluster.request("report")[name].pid is None

    def has_started_or_failed() -> bool:
        report = cluster.request("report")[name]
        return report.responds or report.pid is None

    stop_s = cluster.config.supervisor.stop_timeout_ms / 1000 + RELEASE_S
    try:
        cluster.request("stop", name)
        if not wait_until(has_exited, stop_s):
            raise OpenError(f"the node in {cluster.data} did not stop: see `kvorum logs`")
        yield
    finally:
        cluster.request("start", name)
        wait_until(has_started_or_failed, START_TIMEOUT_S)


def _wait_for_supervisor(cluster: ClusterHandle) -> bool:
    """Return whether a supervisor runs, once it has finished starting or stopping.

    Whoever began that normally waits with `startup_lock`, but may have been interrupted.
    """
    deadline = time.monotonic() + RELEASE_S
    settled_by = time.monotonic() + START_TIMEOUT_S
    while has_supervisor(cluster.data):
        try:
            report = cluster.request("report").get(cluster.embedded_node)
        except NoSupervisorError:  # it may be just starting or exiting
            if time.monotonic() >= deadline and has_supervisor(cluster.data):
                raise DirectoryLocked(
                    f"{cluster.data} is locked by a supervisor that does not respond: resume or"
                    " kill it, or run `kvorum down`"
                ) from None
            time.sleep(POLL_INTERVAL_S)
        else:
            if report and report.state is ChildState.REFUSED:
                raise OpenError(f"the node in {cluster.data} did not start: {report.reason}")
            is_changing = report and report.is_starting_or_stopping
            if not is_changing or time.monotonic() >= settled_by:
                return True
            time.sleep(POLL_INTERVAL_S)
    return False


def _check_can_start(cluster: ClusterHandle) -> None:
    data, name = cluster.data, cluster.embedded_node
    if OUTDATED.exists(data / name):
        raise ForeignDirectory(describe_outdated(data / name))
    if not cluster.local_nodes:
        raise OpenError(
            f"{name}'s address is not this host's, or {name} was removed from its cluster. If a"
            " network interface, such as a VPN's, is not up yet, try again once the address exists."
            f" Otherwise check `address`. Only if {name} was removed, move {data} away to join as"
            " a new member"
        )
    if not wait_until(lambda: not has_running_node(data, name), RELEASE_S):
        raise DirectoryLocked(f"{data / name} is locked by a process without a supervisor: stop it")
    has_data = bool(list_directory(data / cluster.local_nodes[0].name))
    if len(cluster.config.nodes) == 1 and not has_data and not directory.is_empty(data):
        raise OpenError(
            f"the data in {data / name} is lost: check that its volume is mounted, or restore it."
            f" To start again without any keys, move {data} away"
        )


def _start(data: Path) -> str:
    environment = environment_without_settings()
    for name in ("PYTHONOPTIMIZE", "PYTHONINSPECT"):
        environment.pop(name, None)
    # The application may have found Kvorum's dependencies through a path that it added itself.
    environment["PYTHONPATH"] = os.pathsep.join(str(Path(entry).absolute()) for entry in sys.path)
    command = Selector(data=data).command("up", "--embedded", f"--timeout={START_TIMEOUT_S}")
    owner = (data / EMBEDDED_CONFIG).stat()
    log = log_path(data, "launcher")
    directory.ensure_file(data, log)
    return start_daemon(command, log, environment, owner)
