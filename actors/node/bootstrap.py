"""The Bootstrap actor, which runs while a node without data finds out whether its cluster exists.

The actor connects the state machine in raftstore/bootstrap.py to the other nodes, and reports why
the node is waiting. It drops all Raft messages, because a node without data must not vote or
acknowledge entries.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping

from ...config import member_address
from ...messages.hello import MemberStage, MemberState
from ...net.curve import ConnectionProbe
from ...net.keys import DIFFERENT_KEY_ADVICE
from ...raftstore.bootstrap import Bootstrap
from ..connections.peers import PeerTransport
from ..connections.probe import ClusterProbe
from .ports import StandbyActor
from .process import NodeProcess

AWAITING_BOOTSTRAP = (
    "waiting to join the cluster; to create a new cluster, start all of its nodes and run"
    " `kvorum bootstrap`"
)

CLUSTER_EXISTS = "the cluster already exists"
NOT_A_MEMBER = "is not a member of the running cluster"
"""Parts of the reasons that a waiting node reports if it has found an existing cluster."""


class BootstrapActor(StandbyActor):
    """Runs on a new node until the node has decided to form a new cluster or to join one.

    This actor exchanges handshakes with the other nodes, and redirects clients in the meantime.
    """

    def __init__(
        self,
        process: NodeProcess,
        bootstrap: Bootstrap,
        transport: PeerTransport,
        save: Callable[[MemberState], None],
    ) -> None:
        """Open the client port.

        `save` is called with the node's decision to form or join a cluster, and must write it to
        disk before it returns.
        """
        super().__init__(process, transport, bootstrap.state.stage)
        context, config, address = process.context, process.config, process.address
        self._address = address
        self._bootstrap = bootstrap
        self._save = save
        self._log = process.log
        self._names = {node.node_id: node.name for node in config.nodes}
        others = {node.name: node.client for node in config.nodes if node is not address}
        encryption = process.encryption
        self._probe = ClusterProbe(context, others, encryption)
        self._encrypted = {
            endpoint: name for name, endpoint in others.items() if encryption.covers(endpoint)
        }
        self._connection_probe = ConnectionProbe(context, encryption)

    def tick(self) -> None:
        """Ask the other nodes again whether a cluster exists, and log why this node is waiting."""
        super().tick()
        if self._encrypted:  # on an encrypted port, a wrong key gets no response at all
            self._connection_probe.poll(tuple(self._encrypted), time.monotonic())
        statuses = self._probe.statuses()
        cluster_id = self._process.key.cluster
        foreign = {name for name, status in statuses.items() if status.cluster_id != cluster_id}
        running = {name for name, status in statuses.items() if status.leader}
        members = {each.node for each in self._probe.members(cluster_id) if each.kind != "removed"}
        reason = bootstrap_wait_reason(
            self._bootstrap, self._address.node_id, self._names, foreign, running, members
        )
        if reason and not foreign and self._connection_probe.rejecting:
            rejecting = self._encrypted[min(self._connection_probe.rejecting)]
            reason = f"{rejecting} rejects the handshake: it may have a different cluster.key"
        self._port.explain(reason)
        self._transport.set_endpoints({})
        self._transport.send_hellos(self._bootstrap.requests())
        self._log.report_growth("peer_frames_refused", self._transport.refused)

    def flush(self) -> None:
        """Save the decision to form or join a cluster before any other node learns of it."""
        if self._port.is_bootstrap_permitted:
            self._bootstrap.permit(closed=self._port.starts_closed)
        else:
            self._bootstrap.revoke()
        if self._bootstrap.decision:
            self._save(self._bootstrap.decision)
            self._bootstrap.on_saved(self._bootstrap.decision)
            self._port.set_role(self._bootstrap.state.stage)

    def close(self) -> None:
        """Close the client port, the peer port and all connections."""
        super().close()
        self._probe.close()
        self._connection_probe.close()


class MemberSearch:
    """Finds the addresses of members that are missing from this node's config file.

    A joining node must reach the leader, but the leader may have been added or moved after the
    config file was written. The joining node therefore asks the configured nodes for their member
    lists.
    """

    def __init__(self, process: NodeProcess) -> None:
        endpoints = {node.name: node.client for node in process.config.nodes}
        self._probe = ClusterProbe(process.context, endpoints, process.encryption)
        self._cluster_id = process.key.cluster

    def poll(self) -> dict[int, str]:
        """Return the members discovered so far, as a dict from node ID to peer address.

        This does not block. Call it repeatedly to keep querying the other nodes.
        """
        members = self._probe.members(self._cluster_id)
        return {node.node_id: node.peer for node in map(member_address, members) if node}

    def close(self) -> None:
        """Close the connections to the other nodes. The next `poll` reopens them."""
        self._probe.close()


def bootstrap_wait_reason(
    bootstrap: Bootstrap,
    node: int,
    names: Mapping[int, str],
    foreign: Collection[str] = (),
    running: Collection[str] = (),
    members: Collection[int] = (),
) -> str:
    """Explain why a new node cannot form or join a cluster yet, or return "".

    If there are several reasons, one that the operator must fix is preferred.

    Args:
        bootstrap: The node's bootstrap state.
        node: The node's ID.
        names: A mapping from node ID to name, for the configured nodes.
        foreign: The names of the nodes that belong to another cluster.
        running: The names of the nodes that report a leader.
        members: The IDs of the members that the other nodes list.
    """
    name = names[node]
    if foreign:
        return f"{min(foreign)} has a different cluster.key: {DIFFERENT_KEY_ADVICE}"
    if bootstrap.unlisted:
        return f"{CLUSTER_EXISTS}: {name} is waiting for member {min(bootstrap.unlisted)}"
    if bootstrap.mismatched:
        other = names[min(bootstrap.mismatched)]
        settings = "nodes or security.initial_admin" if bootstrap.initial_admin else "nodes"
        return (
            f"{other} and {name} list different {settings} in config.yaml: use the same file"
            " everywhere"
        )
    if bootstrap.state.stage is not MemberStage.WAITING:
        return ""
    if any(names[other] in running for other in bootstrap.silent):
        joins = f"{CLUSTER_EXISTS}: {name} joins by itself once the other members can reach it"
        must_be_added = f"{name} {NOT_A_MEMBER}: run `kvorum member add {name}`"
        return joins if node in members else must_be_added
    if not bootstrap.is_permitted:
        return AWAITING_BOOTSTRAP
    if bootstrap.silent:
        silent = join_names(names[other] for other in sorted(bootstrap.silent))
        return f"bootstrapping a new cluster requires all nodes: waiting for {silent}"
    return ""


def join_names(names: Iterable[str]) -> str:
    """Format names as "node1, node2 and node3"."""
    *others, last = names
    return f"{', '.join(others)} and {last}" if others else last
