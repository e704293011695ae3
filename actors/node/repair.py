"""Repairs a node whose log or state is damaged, before the node starts Raft (decision 0053).

A damaged state machine is replaced with a peer's snapshot, and the node keeps its log, term and
vote. A node with a damaged log may have lost its vote or entries that it acknowledged, so it has to
rejoin as a new member. Until the repair is possible, the node leaves its data unchanged, and
reports what it is waiting for.
"""

import time
from collections.abc import Collection
from contextlib import closing
from functools import partial

from ...config import DAMAGED, member_address
from ...messages.client import Status
from ...messages.hello import DAMAGED_ROLE, MemberStage, node_of, server_of
from ...messages.peer import SYSTEM_REGION, StateChunk, StateRequest
from ...net.sockets import Socket
from ...raft.membership import memberships_in
from ...storage.damage import clear_mark
from ...storage.directory import open_log_of, set_aside
from ...storage.errors import LOG, STATE, Damaged, StorageUnusable
from ...storage.identity import MemberFile
from ...storage.log import LogStore
from ...storage.repair import DAMAGED_STATE, StateDownload, replacement_state, switch_state
from ...storage.snapshot import SnapshotWriter
from ..connections.member_key import create_member_key, read_member_keys
from ..connections.probe import ClusterProbe
from ..loop import Actor, Handler
from .bootstrap import MemberSearch
from .ports import StandbyActor, StandbyPort, new_bootstrap, open_peer_port
from .process import FINISHED, NodeProcess

LAST_RESORT = (
    "start the other nodes, and check their volumes. Only if their data is gone, run `kvorum"
    " recover` on an intact node, which loses the writes that it had not received"
)


def repair(process: NodeProcess, member: MemberFile, damage: Damaged) -> int:
    """Replace the damaged part of a node's data, waiting for healthy peers as long as it takes.

    Returns:
        `FINISHED` if the node can start again, or the exit code for the process.

    Raises:
        StorageUnusable: The node has no peers to get the data from.
    """
    process.log.event("damaged", "error", part=damage.part, reason=damage.detail)
    if damage.part == LOG:
        return _rejoin(process, member, damage)
    try:
        return _replace_state(process, member, damage)
    except Damaged as other:
        if other.part != LOG:
            raise
        return repair(process, member, other)


def _replace_state(process: NodeProcess, member: MemberFile, damage: Damaged) -> int:
    with closing(open_log_of(member)) as environment:
        _, base, entries = LogStore(environment).load(SYSTEM_REGION)
    node, index_min = process.address.node_id, base.last_included_index
    _, membership = memberships_in(base, entries)[-1]
    peers = {server for server in membership.servers() if node_of(server) != node}
    if index_min and not peers:
        raise _beyond_repair(process, damage)
    with replacement_state(member, process.config.storage.disk_reserve_bytes // 2) as state:
        if index_min:  # otherwise the log is complete, and replaying it rebuilds the state
            server, open_stager = server_of(node, member.state), partial(SnapshotWriter, state)
            download = StateDownload(
                server, peers, index_min, open_stager, time.monotonic, process.log.event
            )
            actor = partial(StateRepairActor, process, member, download)
            code = process.run_actors([("repair", actor)])
            if code != FINISHED:
                return code
    switch_state(member)
    process.on_repaired(STATE, moved_to=process.path / DAMAGED_STATE)
    return FINISHED


def _rejoin(process: NodeProcess, member: MemberFile, damage: Damaged) -> int:
    if len(process.config.nodes) == 1 or member.state.stage is MemberStage.WAITING:
        raise _beyond_repair(process, damage)
    code = process.run_actors([("repair", partial(LogRepairActor, process))])
    if code == FINISHED:
        destination = process.path.with_name(process.path.name + DAMAGED)
        set_aside(process.path, destination, member.identity, member.state, create_member_key)
        process.on_repaired(LOG, moved_to=destination)
    return code


def _beyond_repair(process: NodeProcess, damage: Damaged) -> StorageUnusable:
    clear_mark(process.path, damage)  # the operator may restore the files and start the node again
    return StorageUnusable(
        f"{process.path / damage.part} is damaged ({damage.detail}), and no other node has a copy:"
        " check that the right volume is mounted. Otherwise restore a backup, which loses all later"
        " writes"
    )


class StateRepairActor(StandbyActor):
    """Downloads a peer's snapshot to replace this node's corrupt key-value data.

    The node does not take part in Raft in the meantime.
    """

    def __init__(self, process: NodeProcess, member: MemberFile, download: StateDownload) -> None:
        self._download = download
        self._damage = f"the state of {process.address.name} is damaged"
        keys = read_member_keys(process.path, member.state.incarnation, process.key)
        transport = open_peer_port(process, keys, new_bootstrap(process, member.state))
        super().__init__(process, transport, DAMAGED_ROLE, self._damage)
        self._search = MemberSearch(process)

    def tick(self) -> None:
        """Keep requesting a snapshot from the other nodes, and report the repair's status."""
        super().tick()
        self._transport.add_seeds(self._search.poll())
        self._transport.set_endpoints({})
        self._download.tick(self._send)
        self._port.explain(f"{self._damage}, and {self._progress()}")

    def close(self) -> None:
        """Close the client port, the peer port and all connections."""
        super().close()
        self._search.close()

    def _progress(self) -> str:
        if self._download.is_disk_full:
            return (
                f"a new copy does not fit: free disk space, or delete {self._process.path / STATE},"
                " which loses only the damaged copy"
            )
        if self._download.source:
            return "it is downloading a snapshot to replace it"
        return f"no other node has sent a recent snapshot: {LAST_RESORT}"

    def _on_peer(self, frames: list[bytes]) -> None:
        messages, _ = self._transport.receive(frames)
        for message in messages:
            self._download.peers.add(message.source)  # it may have joined since the log was written
            if isinstance(message, StateChunk):
                self._download.on_chunk(message, self._send)
        if self._download.is_done:
            self._process.finish()

    def _send(self, request: StateRequest) -> None:
        self._transport.send([request])


class LogRepairActor(Actor):
    """Runs on a node whose Raft log is damaged, until the other nodes have a quorum without it.

    Only then can the node rejoin the cluster.
    """

    def __init__(self, process: NodeProcess) -> None:
        super().__init__()
        self._process = process
        self._damage = f"the log of {process.address.name} is damaged"
        self._port = StandbyPort(process, self.timers, DAMAGED_ROLE, self._damage)
        self._endpoints = {node.name: node.client for node in process.config.nodes}
        self._probe = ClusterProbe(process.context, self._endpoints, process.encryption)

    def sockets(self) -> dict[Socket, Handler]:
        """Return the only socket to poll, the client port's, mapped to its message handler."""
        return {self._port.listener.router: self._port.on_client}

    def tick(self) -> None:
        """Poll the other nodes, and stop waiting once they have a quorum without this node."""
        process, cluster_id = self._process, self._process.key.cluster
        self.has_new_sockets |= self._port.tick()
        statuses = [
            each for each in self._probe.statuses().values() if each.cluster_id == cluster_id
        ]
        if has_quorum(statuses):
            process.finish()
        self._port.explain(
            f"{self._damage}, and it can rejoin only once the others have a quorum: {LAST_RESORT}"
        )
        members = filter(None, map(member_address, self._probe.members(cluster_id)))
        endpoints = self._endpoints | {node.name: node.client for node in members}
        if endpoints != self._endpoints:
            self._probe.close()
            self._endpoints = endpoints
            self._probe = ClusterProbe(process.context, endpoints, process.encryption)

    def close(self) -> None:
        """Close the port and all connections."""
        self._port.close()
        self._probe.close()


def has_quorum(statuses: Collection[Status]) -> bool:
    """Return whether the statuses include a leader, and a majority of voters that follow it."""
    for leader in statuses:
        voters = {node for kind, node in leader.members if kind == "voter"}
        following = {
            status.node
            for status in statuses
            if (status.leader, status.term, status.reason) == (leader.node, leader.term, "")
        }
        if leader.role == "leader" and 2 * len(voters & following) > len(voters):
            return True
    return False
