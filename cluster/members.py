"""What the nodes say of the cluster's members now."""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple, Self

from ..actors.host.members_file import read_members_file, write_members_file
from ..actors.net.curve import encryption_of
from ..actors.net.keys import read_cluster_id
from ..cli.kvorum.selection import SelectedCluster
from ..client.status import Answer, StatusPoller, is_from, latest_members, leadership
from ..config import NodeAddress
from ..messages.client import ListedMember, Status
from ..messages.hello import MemberStage

TURN_S = 0.1
ANSWER_S = 1.0
"""How long to wait for nodes that do not answer, the first time."""

LATE_S = 3.0
"""A node counts as lost only after this time: nodes on a busy machine answer late."""


class PresentMembers(NamedTuple):
    """The cluster at one moment; ids stand for nodes."""

    nodes: Mapping[int, NodeAddress]  # those that were removed are among them
    listed: Mapping[int, ListedMember]  # as the node that knows most has them
    statuses: Mapping[int, Status]  # of the nodes that answer

    @property
    def voters(self) -> set[int]:
        """The nodes of which a majority is needed."""
        return {node for node, member in self.listed.items() if member.kind == "voter"}

    @property
    def taking_part(self) -> set[int]:
        """The nodes that answer, without those that have lost their data or are cut off."""
        led = {node for node, status in self.statuses.items() if status.leader or not self.leader}
        return led - self.waiting

    @property
    def waiting(self) -> set[int]:
        """The nodes that answer and do not take part, mostly because they have no data yet."""
        return {
            node
            for node, status in self.statuses.items()
            if status.reason or status.role in {MemberStage.WAITING, MemberStage.NEW}
        }

    @property
    def leader(self) -> int:
        """The node that leads; 0: none does."""
        name, _ = leadership(self.statuses.values())
        return next((node for node, at in self.statuses.items() if at.name == name), 0)

    @property
    def committed(self) -> int:
        """The last entry that is known to be committed."""
        return max((status.commit_index for status in self.statuses.values()), default=0)

    def kind(self, node: int) -> str:
        """The node's kind of membership; empty if it has none."""
        return self.listed[node].kind if node in self.listed else ""

    def behind(self, node: int) -> int | None:
        """How many committed entries the node has not applied; None if it does not answer."""
        status = self.statuses.get(node)
        return max(0, self.committed - status.applied_index) if status else None


class MembersPoller:
    """Asks all members again and again, also those that the configuration does not have."""

    def __init__(self, cluster: SelectedCluster) -> None:
        self._cluster = cluster
        self._cluster_id = read_cluster_id(cluster.data)
        self._known = read_members_file(cluster.data)
        self._nodes = cluster.config.nodes
        self._poller = StatusPoller(self._endpoints(), TURN_S, encryption_of(cluster.config))

    def __enter__(self) -> Self:
        """Begin to ask."""
        return self

    def __exit__(self, *_: object) -> None:
        """Ask no more."""
        self._poller.close()

    def first(self) -> PresentMembers:
        """The members, once all nodes have answered or timed out."""
        for present in self.until(ANSWER_S):
            members = {node for node, member in present.listed.items() if member.kind != "removed"}
            if members and members <= present.statuses.keys():
                return present
        return self.turn()

    def forget_answers(self) -> None:
        """Ask anew: the last answer of a process that has ended would still count for a while."""
        self._poller.find({})
        self._poller.find(self._endpoints())

    def remember(self) -> None:
        """Note what is known now, as a supervisor would that runs here."""
        write_members_file(self._cluster.data, self._known)

    def lasting(self, risk: Callable[[PresentMembers], str]) -> str:
        """The risk, if it still holds after LATE_S; else empty."""
        found = ""
        for present in self.until(LATE_S):
            found = risk(present)
            if not found:
                break
        return found

    def until(self, wait_s: float) -> Iterator[PresentMembers]:
        """Yield the current members again and again, until the time is over."""
        deadline = time.monotonic() + wait_s
        while time.monotonic() < deadline:
            yield self.turn()

    def turn(self) -> PresentMembers:
        """The current members, after a short wait for answers."""
        self._poller.turn(wait_s=TURN_S)
        _, listed = latest_members(filter(None, map(self._answer, self._nodes)))
        self._known = self._known.merge(listed, self._nodes)
        if (nodes := self._known.nodes(self._nodes)) != self._nodes:
            self._nodes = nodes
            self._poller.find(self._endpoints())  # one that has moved has not answered there yet
        return PresentMembers(
            {node.node_id: node for node in (*self._known.removed, *self._nodes)},
            {member.node: member for member in listed},
            {node.node_id: at.status for node in self._nodes if (at := self._answer(node))},
        )

    def _endpoints(self) -> dict[str, str]:
        return {node.name: node.client for node in self._nodes}

    def _answer(self, node: NodeAddress) -> Answer | None:
        """The node's answer, unless another process listens there."""
        answer, name = self._poller.answer(node.name), self._cluster.config.cluster
        is_ours = answer is not None and is_from(answer.status, name, self._cluster_id, node)
        return answer if is_ours else None
