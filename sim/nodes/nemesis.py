"""The faults of whole nodes and of their clerks, beside those of every world."""

from copy import deepcopy
from typing import cast

from ...messages.client import StatusRequest
from ...messages.client_codec import encode
from ..core.cluster import SimulatedCluster
from ..core.nemesis import Nemesis
from ..core.server import SimulatedServer
from ..members import Operator
from .clerks import SimulatedClerk, SimulatedClerks
from .nodes import Nodes
from .writers import NodeDisk


class NodeNemesis(Nemesis):
    """Causes faults of nodes, their disks, their clerks, and the links between them."""

    def __init__(self, nodes: Nodes, clerks: SimulatedClerks, operator: Operator) -> None:
        super().__init__(cast("SimulatedCluster", nodes))  # Nodes has all that Nemesis calls
        self._nodes = nodes
        self._clerks = clerks
        self._operator = operator
        self._copies: dict[int, NodeDisk] = {}
        self._faults |= {
            "stall_disk": self._stall_node_disk,
            "disk_full": self._disk_full,
            "lose_disk": self._lose_disk,
            "old_copy": self._old_copy,
            "remove_node": self._remove_node,
            "handover": self._handover,
            "cut_clerk": self._cut_clerk,
            "pause_clerk": self._pause_clerk,
            "restart_clerk": self._restart_clerk,
            "status": self._status,
        }

    def _stall_node_disk(self) -> None:
        """A disk writes nothing for a while."""
        victim = self._nodes.pick(leader=self._random.random() < 0.4)
        self._timeline.note(victim.number, "its disk stalls")
        victim.disk.stalled_until = self._timeline.now + self._fault_duration()

    def _disk_full(self) -> None:
        """A disk has only its reserve left for a while, or nothing; a restart changes nothing."""
        number = self._nodes.pick(leader=self._random.random() < 0.5).number
        disk = self._nodes.disks[number]
        disk.state.has_space, disk.is_full = False, self._random.random() < 0.5
        self._timeline.note(number, "its disk is full")
        self._timeline.after(self._fault_duration(), self._empty, disk)

    def _lose_disk(self) -> None:
        self._operator.wipe(self._nodes.pick(leader=self._random.random() < 0.4).number)

    def _old_copy(self) -> None:
        """Copy a node's disk, or put back the copy that was made last time."""
        victim = self._nodes.pick()
        number, disk = victim.number, victim.disk
        copy = self._copies.pop(number, None)
        if copy is None or copy.member_state != disk.member_state:
            self._copies[number] = deepcopy(disk)
        elif self._nodes.waiting.may_lose(number) and not disk.is_forgetful:
            victim.crash()
            if self._nodes.invariants.is_earlier(copy.log, disk.log):
                disk.put_back(copy)
                self._nodes.stats["old copies put back"] += 1

    def _remove_node(self) -> None:
        """An operator removes it, and adds it again later."""
        self._operator.remove(self._nodes.pick(leader=self._random.random() < 0.4).number)

    def _empty(self, disk: NodeDisk) -> None:
        disk.state.has_space, disk.is_full = True, False

    def _hand_over(self, victim: SimulatedServer) -> None:
        """It asks another node to lead, and gets no answer."""
        target = self._random.choice(sorted(self._nodes.disks))
        self._nodes.servers[victim.server_id].hand_over(target)

    def _handover(self) -> None:
        """A node is about to stop, or an operator asks for another leader."""
        target = self._random.choice((0, *self._nodes.disks))
        self._nodes.pick(leader=True).hand_over(target)

    def _cut_clerk(self) -> None:
        """One clerk cannot reach one node, or any."""
        clerk = self._clerks.pick().number
        nodes = [self._random.choice(list(self._nodes.disks))]
        if self._random.random() < 0.3:
            nodes = list(self._nodes.disks)
        for node in nodes:
            self._nodes.client_network.cut((clerk, node))
            self._timeline.after(
                self._fault_duration(), self._nodes.client_network.mend, (clerk, node)
            )

    def _pause_clerk(self) -> None:
        clerk = self._clerks.pick()
        clerk.pause()
        self._timeline.after(self._fault_duration(), self._resume_clerk, clerk)

    def _resume_clerk(self, clerk: SimulatedClerk) -> None:
        clerk.resume()

    def _restart_clerk(self) -> None:
        self._clerks.pick().restart(in_order=self._random.random() < 0.3)

    def _status(self) -> None:
        """An operator asks for a node's status; the answer goes to a clerk, which drops it."""
        client = self._clerks.pick().name.encode()
        self._nodes.pick().on_client(client, encode(StatusRequest(1)))
