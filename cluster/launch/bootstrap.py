"""Creates a new cluster from running, empty nodes.

The nodes agree on the initial members among themselves; see raftstore/bootstrap.py. This module
only sends them permission to create a cluster. The permission is never stored, and expires within a
second.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import closing

from ...actors.clerk.poller import StatusPoller
from ...actors.node.bootstrap import AWAITING_BOOTSTRAP, CLUSTER_EXISTS, NOT_A_MEMBER, join_names
from ...client.admin.status import is_from, leadership
from ...config import Config, ConfigError
from ...messages.client import Status
from ...messages.hello import MemberStage
from ...net.curve import configured_encryption
from ...net.keys import DIFFERENT_KEY_ADVICE, KeySource, client_port_keys, read_key
from ...net.keys import FILE as KEY_FILE
from ...storage.identity import has_joined, node_directories
from ..handle import OperationError

POLL_INTERVAL_S = 0.05


class ClusterExistsError(ConfigError):
    """A bootstrap found that the cluster has already been created."""


def bootstrap_cluster(
    config: Config,
    timeout_s: float,
    on_wait: Callable[[str], None] = lambda _: None,
    *,
    closed: bool = False,
) -> str:
    """Bootstrap a cluster, wait until it serves requests, and return the name of its leader.

    Args:
        config: Lists the initial members. Its data directory must contain cluster.key.
        timeout_s: How long to wait for the nodes to start and elect a leader.
        on_wait: Called periodically with what the bootstrap is waiting for.
        closed: Make the cluster serve no keys until a backup has been restored.

    Raises:
        ClusterExistsError: The cluster already exists.
        ConfigError: A node has a different key or identity.
        OperationError: The timeout expired.
    """
    key, deadline = read_key(config.data_directory), time.monotonic() + timeout_s
    for directory in node_directories(config.data_directory):
        if has_joined(directory):
            raise _already_exists(f"{directory} holds data of that cluster")
    has_begun = False
    with closing(_poller(config)) as poller:
        while True:
            poller.turn(POLL_INTERVAL_S)
            statuses = {name: report.status for name, report in poller.reports().items()}
            _check_nodes(config, key.cluster, statuses, has_begun=has_begun)
            if leader := _serving_leader(poller, statuses):
                return leader
            # Nodes report this reason only after a second, so existing members can respond first.
            reasons = [status.reason for status in statuses.values()]
            has_begun |= reasons == [AWAITING_BOOTSTRAP] * len(config.nodes)
            if has_begun:
                _permit(poller, statuses, closed=closed)
            obstacle = _obstacle(config, statuses, poller)
            on_wait(obstacle)
            if time.monotonic() >= deadline:
                raise OperationError(f"the bootstrap did not finish in {timeout_s:g} s: {obstacle}")


def bootstrap_new_nodes(
    config: Config, timeout_s: float, is_running: Callable[[], bool], *, is_new: bool = True
) -> bool:
    """Wait until the nodes that the caller has just started all know a leader.

    If `is_new`, they may create a cluster. Nothing checks whether they already belong to one, so
    they must have a newly generated cluster.key.

    Returns:
        False if `is_running` returned False first, or the timeout expired.
    """
    deadline = time.monotonic() + timeout_s
    cluster_id = read_key(config.data_directory).cluster
    with closing(_poller(config)) as poller:
        while is_running() and time.monotonic() < deadline:
            poller.turn(POLL_INTERVAL_S)
            statuses = {name: report.status for name, report in poller.reports().items()}
            # Another cluster may have taken the ports.
            ready = sum(
                bool(each.leader) for each in statuses.values() if each.cluster_id == cluster_id
            )
            if ready == len(config.nodes):
                return True
            for name, status in statuses.items():
                if is_new and status.role == MemberStage.WAITING:
                    poller.permit_bootstrap(name)
    return False


def _poller(config: Config) -> StatusPoller:
    key = read_key(config.data_directory)
    # The requests contain this key's login, so a server with any other key must not get them.
    encryption = configured_encryption(config)._replace(trusted=(client_port_keys(key).public,))
    endpoints = {node.name: node.client for node in config.nodes}
    return StatusPoller(endpoints, POLL_INTERVAL_S, encryption, KeySource(key).operator())


def _check_nodes(
    config: Config, cluster_id: str, statuses: Mapping[str, Status], *, has_begun: bool
) -> None:
    for name, status in statuses.items():
        node = config.node(name)
        if status.cluster_id != cluster_id:
            raise _different_key(name)
        if not is_from(status, config.cluster, cluster_id, node):
            raise ConfigError(
                f"expected {name} at {node.client}, but found {status.name} (ID {status.node}) of"
                f" cluster {status.cluster}: use the same config file as the nodes"
            )
        if CLUSTER_EXISTS in status.reason or NOT_A_MEMBER in status.reason:
            raise _already_exists(f"{name} has found a member of that cluster")
        # `reason` is empty on an initial member, but set on a node that is joining a cluster.
        is_joining = status.role == MemberStage.NEW or status.reason
        if status.role != MemberStage.WAITING and (is_joining or not has_begun):
            raise _already_exists(f"{name} belongs to that cluster")


def _permit(poller: StatusPoller, statuses: Mapping[str, Status], *, closed: bool) -> None:
    for name, status in statuses.items():
        if status.role == MemberStage.WAITING and not poller.permit_bootstrap(name, closed=closed):
            raise _different_key(name)


def _serving_leader(poller: StatusPoller, statuses: Mapping[str, Status]) -> str | None:
    leader = leadership(statuses.values()).leader
    is_known = all(status.leader for status in statuses.values())
    return leader if leader and is_known and poller.has_majority(leader) else None


def _obstacle(config: Config, statuses: Mapping[str, Status], poller: StatusPoller) -> str:
    if incompatible := poller.incompatibilities():
        return "; ".join(incompatible.values())
    if silent := [node for node in config.nodes if node.name not in statuses]:
        nodes = join_names(f"{node.name} at {node.client}" for node in silent)
        return f"no response from {nodes}; every node must be running, with the same {KEY_FILE}"
    reasons = {status.reason for status in statuses.values()} - {"", AWAITING_BOOTSTRAP}
    return min(reasons, default="the nodes have not elected a leader yet")


def _already_exists(evidence: str) -> ClusterExistsError:
    return ClusterExistsError(
        f"the cluster already exists ({evidence}), so nothing was changed: check it with `kvorum"
        " status`. Empty nodes join it without a bootstrap"
    )


def _different_key(name: str) -> ConfigError:
    return ConfigError(f"{name} has a different {KEY_FILE}: {DIFFERENT_KEY_ADVICE}")
