"""`kvorum up --detach`: starts a supervisor in the background, and reports the result."""

from ...cluster.files.logs import log_path
from ...cluster.handle import ClusterHandle, OperationError
from ...cluster.launch import detach
from ...cluster.launch.child import REFUSED_CODE
from ...cluster.operations import processes
from ...cluster.status.members import LocalMonitor
from ...config import ConfigError
from ...messages.supervisor import ChildState
from ..output import report, warn
from ..progress import spinner
from ..termination import if_interrupted
from .ports import Addresses


def start_in_background(cluster: ClusterHandle, addresses: Addresses, timeout: float) -> None:
    command = cluster.selector.command("up", "--timeout", str(timeout))
    with (
        if_interrupted("the nodes were stopped again. Repeat the command to start them"),
        spinner("Waiting for the nodes to elect a leader"),
    ):
        code, reason = detach.start_detached(command, log_path(cluster.data, "launcher"))
    if code:
        error_type = ConfigError if code == REFUSED_CODE else OperationError
        raise error_type(f"the cluster did not start: {reason}")
    reports = cluster.request("report")
    for name, node in reports.items():
        if node.state is not ChildState.RUNNING:
            warn(processes.describe_failure(name, node))
    waiting_reasons = {node.waiting_reason for node in reports.values()}
    for reason in sorted(waiting_reasons - {""}):
        warn(reason)
    config = cluster.config
    if config.etcd.port:
        _wait_for_gateways(cluster)
    lines = [
        f"{config.cluster} is up" if "" in waiting_reasons else f"{config.cluster} is waiting",
        *addresses.lines(with_clients=True),
        "Run `kvorum status` to check on it and `kvorum down` to stop it.",
    ]
    report(
        "\n".join(lines),
        endpoints=addresses.clients,
        etcd=addresses.etcd,
        web=addresses.page or None,
    )


def _wait_for_gateways(cluster: ClusterHandle) -> None:
    with spinner("Waiting for the etcd gateways"), LocalMonitor(cluster) as monitor:
        problems = {node.name: monitor.wait_for_gateway(node) for node in cluster.local_nodes}
    for name, problem in problems.items():
        if problem:
            warn(f"{name}: {problem}; see `kvorum logs {name}`")
