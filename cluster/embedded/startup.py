"""Starts the supervisor of an embedded node, unless it is running."""

import fcntl
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ...actors.host.outdated import describe_outdated, is_outdated
from ...actors.net.addresses import is_local
from ...config import PREFIX, NodeAddress
from ..data_directory import has_running_node, has_supervisor, read_record, try_lock
from ..detach import LAUNCHER, start_daemon
from ..handle import ClusterHandle, NoSupervisorError, Selector
from ..logs import log_path
from . import directory
from .errors import DirectoryLocked, ForeignDirectory, OpenError

START_TIMEOUT_S = 60.0
START_ATTEMPTS = 3
POLL_INTERVAL_S = 0.02

RELEASE_S = 2.0
"""How long a process that is exiting gets to release its locks and ports."""


def load(data: Path) -> ClusterHandle:
    return ClusterHandle.select(Selector(data=data))


def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


def wait_for_lock(data: Path, descriptor: int, kind: int) -> None:
    if not wait_until(lambda: try_lock(descriptor, kind), START_TIMEOUT_S):
        raise DirectoryLocked(
            f"another process has kept {data} locked for {START_TIMEOUT_S:g} s: resume or stop it"
        )


@contextmanager
def startup_lock(data: Path) -> Iterator[None]:
    """Let one process at a time set up the directory or start its supervisor."""
    lock = os.open(data, os.O_RDONLY)
    try:
        wait_for_lock(data, lock, fcntl.LOCK_EX)
        yield
    finally:
        fcntl.flock(lock, fcntl.LOCK_UN)  # another thread may have forked a copy of the descriptor
        os.close(lock)


def is_private(cluster: ClusterHandle) -> bool:
    """Return whether only the directory knows its node's address, so that any port will do."""
    hosts = [node.host for node in cluster.config.nodes]
    return hosts == [directory.PRIVATE_HOST] and not cluster.known_members().updated


def check_can_listen(node: NodeAddress) -> None:
    if not is_local(node.host):
        raise OpenError(f"{node.host} is not an address of this host: check `address`")
    if not wait_until(lambda: directory.has_free_ports(node), RELEASE_S):
        raise OpenError(
            f"{node.client} or {node.peer} is in use: stop the program that listens there, or"
            " choose another port"
        )


def ensure_running(data: Path, *, keeps_address: bool) -> None:
    """Start the directory's node if necessary. The caller must hold `startup_lock`."""
    failure = ""
    for _ in range(START_ATTEMPTS):
        cluster = load(data)
        if _is_supervised(cluster):
            return
        _check_can_start(cluster)
        node = cluster.local_nodes[0]
        may_move = is_private(cluster) and not keeps_address
        # A copy has the same key, so it would accept the requests that are meant for the original.
        if may_move and (_was_copied(cluster) or not directory.has_free_ports(node)):
            endpoint = directory.private_endpoint()
            directory.set_address(data, directory.node_at(endpoint, node.node_id, node.name))
        elif failure:
            break  # another attempt helps only after losing a race for a port
        elif not may_move:
            check_can_listen(node)
        if not (failure := _start(data)):
            return
        wait_until(lambda: not has_supervisor(data), RELEASE_S)
    raise OpenError(f"the node in {data} did not start: {failure}")


def _was_copied(cluster: ClusterHandle) -> bool:
    record = read_record(cluster.data)
    return record is not None and record.config != str(cluster.selector.config)


def _is_supervised(cluster: ClusterHandle) -> bool:
    deadline = time.monotonic() + RELEASE_S
    while has_supervisor(cluster.data):
        try:
            cluster.request("report")
        except NoSupervisorError:  # it may be just starting or exiting
            if time.monotonic() >= deadline and has_supervisor(cluster.data):
                raise DirectoryLocked(
                    f"{cluster.data} is locked by a supervisor that does not respond: resume or"
                    " kill the process whose ID is in launcher.json"
                ) from None
            time.sleep(POLL_INTERVAL_S)
        else:
            return True
    return False


def _check_can_start(cluster: ClusterHandle) -> None:
    data, name = cluster.data, cluster.embedded_node
    if is_outdated(data / name):
        raise ForeignDirectory(describe_outdated(data / name))
    if not cluster.local_nodes:
        raise OpenError(
            f"{name} was removed from its cluster, or its address is not this host's: check"
            f" `address`, or delete {data} to join as a new member"
        )
    if not wait_until(lambda: not has_running_node(data, name), RELEASE_S):
        raise DirectoryLocked(f"{data / name} is locked by a process without a supervisor: stop it")
    has_data = any((data / cluster.local_nodes[0].name).glob("*"))
    if len(cluster.config.nodes) == 1 and not has_data and not directory.is_empty(data):
        raise OpenError(f"the data in {data / name} is lost: restore it, or delete {data}")


def _start(data: Path) -> str:
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(PREFIX) and name not in {"PYTHONOPTIMIZE", "PYTHONINSPECT"}
    }
    # The application may have found Kvorum's dependencies through a path that it added itself.
    environment["PYTHONPATH"] = os.pathsep.join(str(Path(entry).absolute()) for entry in sys.path)
    python = Path(sys.executable)
    if not python.name.lower().startswith("python"):  # uWSGI reports its own executable
        python = Path(sys.exec_prefix, "bin", "python3")
    options = ["--embedded", f"--data={data}", f"--timeout={START_TIMEOUT_S}"]
    command = [str(python), str(LAUNCHER), "up", *options]
    return start_daemon(command, log_path(data, "launcher"), environment)
