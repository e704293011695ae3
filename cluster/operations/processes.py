"""Operations on the processes and files of a cluster on this machine."""

import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path

from ...client.admin.monitor import ClusterStatus
from ...client.admin.region_info import RegionInfo
from ...client.target import operator_target
from ...config import ConfigError
from ...host.markers import DOWN
from ...messages.client import Status
from ...messages.supervisor import SERVING_STATES, ChildState, ProcessReport
from ...net.curve import NoPublicKey
from ...net.keys import read_cluster_id
from ...platforms.processes import command_line
from ..embedded import startup
from ..files import data_directory
from ..handle import ClusterHandle, OperationError
from ..status.members import LocalMonitor, OnProgress, query_nodes
from ..status.regions import RegionMap, RegionReader, poll_regions, wait_for_regions
from . import safety

ACTION_TIMEOUT_S = 30.0
POLL_INTERVAL_S = 0.05

_IS_COMPLETE: dict[str, Callable[[ProcessReport, int | None], bool]] = {
    "start": lambda report, _: report.responds,
    "stop": lambda report, _: report.state is ChildState.STOPPED,
    "restart": lambda report, pid_before: report.responds and report.pid != pid_before,
    "kill": lambda report, pid_before: report.pid != pid_before,
    "crash": lambda report, _: not report.pid,
    "pause": lambda report, _: report.state is ChildState.PAUSED,
    "resume": lambda report, _: report.state in SERVING_STATES,
    "partition": lambda report, _: report.state is ChildState.PARTITIONED,
    "heal": lambda report, _: report.state is ChildState.RUNNING,
}
"""Maps each action to a function that checks whether the action has taken effect.

The function is given the supervisor's current report of the node, and its process ID from before.
"""


def apply_action(
    cluster: ClusterHandle, action: str, name: str, *, is_locked: bool = False
) -> ChildState:
    """Ask the supervisor to stop, start or disrupt a node, wait, and return the node's new state.

    Args:
        cluster: A cluster that was started with `kvorum up`.
        action: start, stop, restart, kill, crash, pause, resume, partition or heal.
        name: The node's name.
        is_locked: The caller holds `startup_lock`.

    Raises:
        ConfigError: The action is not possible in the node's current state.
        OperationError: There is no supervisor, the node failed to start, or the wait timed out.
    """
    if _needs_new_supervisor(cluster, action, name):
        with nullcontext() if is_locked else startup.startup_lock(cluster.data):
            startup.restart(cluster)
        return ChildState.RUNNING
    before = cluster.request("report").get(name)
    pid_before = before.pid if before else None
    cluster.request(action, name)
    deadline = time.monotonic() + ACTION_TIMEOUT_S
    while not _IS_COMPLETE[action](report := cluster.request("report")[name], pid_before):
        if action in {"start", "restart"} and report.state in {
            ChildState.REFUSED,
            ChildState.WAITING,
        }:
            raise OperationError(describe_failure(name, report))
        if time.monotonic() >= deadline:
            raise OperationError(
                f"{name} is still {report.state.value} after {ACTION_TIMEOUT_S:g} s:"
                f" see `kvorum logs {name}`"
            )
        time.sleep(POLL_INTERVAL_S)
    return report.state


def _needs_new_supervisor(cluster: ClusterHandle, action: str, name: str) -> bool:
    """Return whether to start an embedded node's supervisor anew, with this process's version."""
    if name != cluster.embedded_node or action not in {"start", "restart"}:
        return False
    if not data_directory.has_supervisor(cluster.data):
        return data_directory.is_attached(cluster.data)
    record = data_directory.read_record(cluster.data)
    is_daemon = record is None or record.is_daemon
    return action == "restart" and is_daemon and len(cluster.local_nodes) == 1


def describe_failure(name: str, report: ProcessReport) -> str:
    """Explain why a node is not running, given the process state that the supervisor reported."""
    has_refused = report.state is ChildState.REFUSED
    summary = "refused to start" if has_refused else f"is {report.state.value}"
    return f"{name} {summary}: {report.reason}" if report.reason else f"{name} {summary}"


def apply_checked_action(cluster: ClusterHandle, action: str, name: str) -> ChildState:
    """Stop or restart a node like `apply_action`, unless a region needs it for its quorum.

    Raises:
        ConfigError: A region would lose its quorum.
    """
    with LocalMonitor(cluster) as monitor:
        has_regions = monitor.read().has_regions
    if not (has_regions and data_directory.has_supervisor(cluster.data)):
        return apply_action(cluster, action, name)
    # Without the lock, two commands could each count on the node that the other is about to stop.
    with startup.startup_lock(cluster.data):
        _check_regions_can_spare(cluster, name)
        return apply_action(cluster, action, name, is_locked=True)


def _check_regions_can_spare(cluster: ClusterHandle, name: str) -> None:
    node_id = cluster.config.node(name).node_id
    with LocalMonitor(cluster) as monitor, _region_reader(cluster) as regions:
        monitor.read()
        if risk := monitor.persistent(
            lambda snapshot: safety.region_stop_risk(regions.read(snapshot), node_id, name)
        ):
            raise ConfigError(risk)


def rolling_restart(
    cluster: ClusterHandle, on_progress: OnProgress, *, force: bool
) -> Iterator[str]:
    """Restart this machine's nodes one at a time. Yield each node's name once it has caught up.

    The leader goes last, so that leadership changes only once.

    Raises:
        ConfigError: Other nodes are down, so a restart would lose the quorum of the cluster or of a
            region. `force` skips this check.
        OperationError: A node did not restart or did not catch up, or its etcd gateway failed.
    """
    names, checked = _restart_order(cluster, force=force)
    for name in names:
        # Check again, because regions move during the restart.
        apply = apply_checked_action if name in checked else apply_action
        apply(cluster, "restart", name)
        node = cluster.config.node(name)
        with LocalMonitor(cluster) as monitor, _region_reader(cluster) as regions:
            has_caught_up = partial(_has_applied, node.node_id, monitor.read().commit_index)
            if not monitor.wait_for(node, has_caught_up, on_progress):
                raise OperationError(
                    f"{name} is not catching up, so the remaining nodes were not restarted:"
                    f" see `kvorum logs {name}`"
                )
            lagging = partial(_lagging, node.node_id, regions.read(monitor.read()))
            maps = poll_regions(monitor, regions)
            if obstacle := wait_for_regions(maps, name, lagging, on_progress):
                raise OperationError(f"the rolling restart stopped after {name}: {obstacle}")
            if problem := monitor.wait_for_gateway(node):
                raise OperationError(
                    f"the rolling restart stopped after {name}: {problem}; see `kvorum logs {name}`"
                )
        yield name


def shut_down(cluster: ClusterHandle) -> bool:
    """Stop the supervisor and its nodes, and wait. Return False if no supervisor was running.

    Attached processes are kept from starting an embedded node again.

    Raises:
        OperationError: The supervisor did not exit in time and was killed, or nodes are running
            that it does not manage.
    """
    with startup.startup_lock(cluster.data) if cluster.embedded_node else nullcontext():
        if data_directory.is_attached(cluster.data):
            DOWN.create(cluster.data)
        if data_directory.has_supervisor(cluster.data):
            cluster.stop_supervisor()
            return True
        if running := _responding_nodes(cluster):
            raise OperationError(
                f"found {', '.join(running)} still running, but no `kvorum up` in {cluster.data}:"
                " select its directory with --data, or stop the nodes where they were started, for"
                " example with `systemctl stop kvorum`"
            )
        return False


def check_directory(cluster: ClusterHandle) -> None:
    """Raise `OperationError` if the selected nodes are running in another data directory.

    `kvorum status` finds nodes by their ports, so it shows them from any directory.
    """
    if cluster.cluster_id or data_directory.has_supervisor(cluster.data):
        return
    for status in _responding_nodes(cluster).values():
        if data := _directory_of(status):
            raise OperationError(
                f"the running cluster's data directory is not {cluster.data}: to act on that"
                f" cluster, add --data {shlex.quote(str(data))}"
            )


def _responding_nodes(cluster: ClusterHandle) -> dict[str, Status]:
    """Return the statuses of this machine's nodes, or of all nodes if it has none."""
    names = [node.name for node in cluster.local_nodes or cluster.config.nodes]
    try:
        responses = query_nodes(cluster)
    except NoPublicKey:
        return {}
    return {
        name: responses[name].status
        for name in names
        if name in responses and cluster.cluster_id in {"", responses[name].status.cluster_id}
    }


def _directory_of(status: Status) -> Path | None:
    """Return the --data option of a node's process, or None if it cannot be determined."""
    words = command_line(status.pid)
    try:
        data = Path(words[words.index("--data") + 1])
    except IndexError, ValueError:
        return None
    # The process ID may be that of another machine or container.
    return data if read_cluster_id(data) == status.cluster_id else None


def _region_reader(cluster: ClusterHandle) -> RegionReader:
    return RegionReader(partial(operator_target, cluster.config))


def _restart_order(cluster: ClusterHandle, *, force: bool) -> tuple[list[str], set[str]]:
    """Plan a rolling restart, or raise `ConfigError` if it would lose a quorum.

    Returns the node names with the leader last, and the names of those that are subject to the
    quorum checks. `force` exempts all nodes.
    """
    if cluster.embedded_node and not data_directory.has_supervisor(cluster.data):
        return [cluster.embedded_node], set()
    names = list(cluster.request("report"))
    with LocalMonitor(cluster) as monitor:
        snapshot = monitor.read()
        # With one or two voters, restarting one loses the quorum, so its check could never pass.
        exempt = snapshot.voters if len(snapshot.voters) < 3 else ()
        checked = {
            node.name: node_id
            for node_id, node in snapshot.addresses.items()
            if node.name in names and node_id not in exempt and not force
        }
        for name, node_id in checked.items():
            if risk := monitor.persistent(partial(safety.restart_risk, node_id=node_id, name=name)):
                raise ConfigError(risk)
    for name in checked if snapshot.has_regions else ():
        _check_regions_can_spare(cluster, name)
    return sorted(names, key=lambda name: name == snapshot.leadership.leader), set(checked)


def _lagging(node_id: int, earlier: RegionMap, regions: RegionMap) -> list[RegionInfo]:
    """Return the regions whose replica on node `node_id` has not caught up.

    A replica has caught up once it reaches the highest applied index that any replica of its region
    had in the `earlier` snapshot.
    """
    goals = {
        region.id: max((peer.applied_index for peer in region.peers), default=0)
        for region in earlier.serving
    }
    return [
        region
        for region in regions.serving
        if any(
            peer.applied_index < goals.get(region.id, 0)
            for peer in region.peers
            if peer.node == node_id and peer.state in ("voter", "joining")
        )
    ]


def _has_applied(node_id: int, index: int, snapshot: ClusterStatus) -> bool:
    status = snapshot.statuses.get(node_id)
    return bool(status and status.leader and status.applied_index >= index)
