"""Polls the nodes for the current membership, and waits for a node to catch up."""

import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple, Self

from ...client import Clerk, NotApplied, Target
from ...client.status import (
    NodeReport,
    StatusPoller,
    draining_nodes,
    is_from,
    latest_members,
    leadership,
)
from ...config import ConfigError, NodeAddress
from ...host.members_file import write_members_file
from ...messages.client import ListedMember, Status
from ...messages.hello import DAMAGED_ROLE, MemberStage
from ...net.addresses import is_local
from ...net.curve import configured_encryption
from ..local.child import ChildState
from ..local.handle import ClusterHandle

POLL_INTERVAL_S = 0.1
FIRST_POLL_TIMEOUT_S = 1.0

GRACE_S = 3.0
"""How long a problem, such as an unresponsive node, must persist before it is reported.

The delay avoids false alarms for busy nodes that respond late.
"""

STALL_TIMEOUT_S = 60.0
"""Stop waiting for a node to catch up once it has made no progress for this long."""

SNAPSHOT_CHECK_S = 1.0
COUNTERS_TIMEOUT_S = 0.3


class MembersSnapshot(NamedTuple):
    """The membership and the nodes' statuses at one moment. All mappings are keyed by node ID."""

    nodes: Mapping[int, NodeAddress]  # includes removed nodes
    listed: Mapping[int, ListedMember]  # according to the most up-to-date node
    statuses: Mapping[int, Status]  # only of nodes that responded

    @property
    def voters(self) -> set[int]:
        """The IDs of the voting members."""
        return {node for node, member in self.listed.items() if member.kind == "voter"}

    @property
    def active(self) -> set[int]:
        """The IDs of the nodes that are responding and taking part in Raft.

        If the cluster has a leader, nodes that know of no leader are left out.
        """
        connected = {
            node for node, status in self.statuses.items() if status.leader or not self.leader
        }
        return connected - self.waiting

    @property
    def waiting(self) -> set[int]:
        """The IDs of nodes that are running but not yet taking part in Raft, such as new nodes."""
        return {
            node
            for node, status in self.statuses.items()
            if status.reason or status.role in {MemberStage.WAITING, MemberStage.NEW}
        }

    @property
    def damaged(self) -> set[int]:
        """The IDs of the nodes that stay out of Raft until their damaged data is repaired."""
        return {node for node, status in self.statuses.items() if status.role == DAMAGED_ROLE}

    @property
    def leader(self) -> int:
        """The leader's ID, or 0 if there is no leader."""
        name, _ = leadership(self.statuses.values())
        return next((node for node, status in self.statuses.items() if status.name == name), 0)

    @property
    def has_regions(self) -> bool:
        """Whether any node reports regions, which means that the cluster has a sharded keyspace."""
        return any(status.regions for status in self.statuses.values())

    @property
    def draining(self) -> set[int]:
        """The IDs of the nodes that are being removed, but still host regions."""
        return draining_nodes(self.statuses.values())

    @property
    def stopping(self) -> set[int]:
        """The IDs of the nodes that an accepted move or rebuild is about to stop."""
        listed = self.statuses[self.leader].members if self.leader else ()
        return {node for kind, node in listed if kind == "stopping"}

    @property
    def commit_index(self) -> int:
        """The highest commit index that any node reported."""
        return max((status.commit_index for status in self.statuses.values()), default=0)

    def kind(self, node: int) -> str:
        """Return "voter", "learner", "joining" or "removed", or "" if the node is not listed."""
        return self.listed[node].kind if node in self.listed else ""

    def is_member(self, node: int) -> bool:
        """Return whether the node is a voter, a learner or joining."""
        return self.kind(node) not in {"", "removed"}


class CatchUpProgress(NamedTuple):
    """How far a node has caught up with the leader."""

    node: str
    applied_index: int
    commit_index: int
    snapshot_bytes: int  # the size of the snapshot data received so far
    obstacle: str = ""  # why it cannot catch up, if known


class MembersPoller:
    """A context manager that polls all members, including those missing from the config file."""

    def __init__(self, cluster: ClusterHandle) -> None:
        self._cluster = cluster
        self._cluster_id = cluster.cluster_id
        self._known = cluster.known_members()
        self._nodes = cluster.config.nodes
        self._encryption = configured_encryption(cluster.config)
        self._poller = StatusPoller(self._endpoints(), POLL_INTERVAL_S, self._encryption)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._poller.close()

    def poll(self) -> MembersSnapshot:
        """Poll the nodes once, and return the current membership and node statuses."""
        self._poller.turn(wait_s=POLL_INTERVAL_S)
        _, listed = latest_members(filter(None, map(self._response, self._nodes)))
        self._known = self._known.merge(listed, self._nodes)
        if (nodes := self._known.nodes(self._nodes)) != self._nodes:
            self._nodes = nodes
            self._poller.set_endpoints(self._endpoints())
        responses = {node.node_id: self._response(node) for node in self._nodes}
        return MembersSnapshot(
            {node.node_id: node for node in (*self._known.removed, *self._nodes)},
            {member.node: member for member in listed},
            {node_id: response.status for node_id, response in responses.items() if response},
        )

    @property
    def silence(self) -> str:
        """The error message for when no node has reported the member list."""
        return explain_silence(self._poller.incompatibilities().values())

    def poll_for(self, duration_s: float) -> Iterator[MembersSnapshot]:
        """Yield the current membership and node statuses repeatedly for `duration_s` seconds."""
        deadline = time.monotonic() + duration_s
        while time.monotonic() < deadline:
            yield self.poll()

    def poll_all(self) -> MembersSnapshot:
        """Poll until every member has responded, and return the membership and node statuses.

        After FIRST_POLL_TIMEOUT_S, returns the statuses of the members that have responded so far.
        """
        for snapshot in self.poll_for(FIRST_POLL_TIMEOUT_S):
            members = set(filter(snapshot.is_member, snapshot.listed))
            if members and members <= snapshot.statuses.keys():
                return snapshot
        return self.poll()

    def persistent(self, problem: Callable[[MembersSnapshot], str]) -> str:
        """Run a check for a few seconds, and report a problem only if it persists throughout.

        Args:
            problem: Inspects the cluster's state, and returns a description of the problem or "".

        Returns:
            The last description, or "" as soon as the check passes once.
        """
        description = ""
        for snapshot in self.poll_for(GRACE_S):
            if not (description := problem(snapshot)):
                break
        return description

    def wait_for(
        self,
        node: NodeAddress,
        condition: Callable[[MembersSnapshot], bool],
        on_progress: Callable[[CatchUpProgress], None],
    ) -> bool:
        """Poll the cluster until `condition` is true, and report a node's catch-up progress.

        Returns False if the node stops making progress before the condition is true.

        Raises:
            ConfigError: The node refused to start.
        """
        applied, received, obstacle = 0, 0, ""
        progressed_at = checked_at = time.monotonic()
        while (now := time.monotonic()) - progressed_at < STALL_TIMEOUT_S:
            snapshot = self.poll()
            if condition(snapshot):
                return True
            before, status = (applied, received), snapshot.statuses.get(node.node_id)
            applied = status.applied_index if status else applied
            if now - checked_at >= SNAPSHOT_CHECK_S:
                checked_at = now
                self._check_started(node)
                counters = self._counters(node) if status else {}
                received = counters.get("snapshot_bytes", received)
                obstacle = self._full_disk(node, counters, snapshot)
            if (applied, received) != before:
                progressed_at = now
            on_progress(
                CatchUpProgress(node.name, applied, snapshot.commit_index, received, obstacle)
            )
        return False

    def discard_responses(self) -> None:
        """Forget the nodes' cached statuses, which may be outdated after a node has restarted."""
        self._poller.set_endpoints({})
        self._poller.set_endpoints(self._endpoints())

    def save(self) -> None:
        """Cache the polled membership in members.json, so that later commands find all members."""
        write_members_file(self._cluster.data, self._known)

    def _counters(self, node: NodeAddress) -> dict[str, int]:
        with Clerk(Target([node.client], None, self._encryption)) as clerk, suppress(NotApplied):
            return clerk.admin.counters(node.client, timeout=COUNTERS_TIMEOUT_S)
        return {}

    def _full_disk(
        self, node: NodeAddress, counters: Mapping[str, int], snapshot: MembersSnapshot
    ) -> str:
        """Return a message if the node's or the leader's disk is full, or else ""."""
        data, reserve = self._cluster.data, self._cluster.config.storage.disk_reserve_bytes
        if counters.get("disk_full"):
            return f"the disk of {node.name} is full: free space on {node.host}"
        if not counters and is_local(node.host):  # it may lack the space even to start
            with suppress(OSError):
                directory = data / node.name if (data / node.name).exists() else data
                if shutil.disk_usage(directory).free < reserve:
                    return f"the disk of {node.name} is full: free space in {directory}"
        leader = snapshot.nodes.get(snapshot.leader)
        if leader and self._counters(leader).get("disk_full"):
            return f"the disk of the leader, {leader.name}, is full: delete keys or free space"
        return ""

    def _check_started(self, node: NodeAddress) -> None:
        report = self._cluster.reports().get(node.name)
        if report and report["state"] == ChildState.REFUSED.value:
            raise ConfigError(f"{node.name} refused to start: {report['reason']}")

    def _endpoints(self) -> dict[str, str]:
        return {node.name: node.client for node in self._nodes}

    def _response(self, node: NodeAddress) -> NodeReport | None:
        """Return a node's latest status response.

        Returns None if there is no response, or if a different node or cluster responded on that
        port.
        """
        response, name = self._poller.report(node.name), self._cluster.config.cluster
        is_ours = response is not None and is_from(response.status, name, self._cluster_id, node)
        return response if is_ours else None


def explain_silence(incompatibilities: Iterable[str]) -> str:
    """Return why no node has reported its status: their versions, if those are the cause."""
    return (
        "; ".join(filter(None, incompatibilities)) or "no node is responding: see `kvorum status`"
    )
