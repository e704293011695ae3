"""Extends the core simulation's fault injector with faults of whole nodes and clerks."""

from collections.abc import Sequence
from typing import cast

from ...messages.client import StatusRequest
from ...messages.client_codec import encode
from ..core.cluster import SimulatedCluster
from ..core.nemesis import Nemesis
from ..core.server import SimulatedServer
from ..transcript import TICK
from .client import ClientProcess
from .cluster import NodeCluster
from .disk import NodeDisk
from .operator import Operator

BURST_TICKS = 10, 40, 80
"""The periods at which a slow node releases its responses."""


class NodeNemesis(Nemesis):
    """Injects faults into nodes, disks, clients and the links between them."""

    def __init__(
        self, cluster: NodeCluster, clerks: Sequence[ClientProcess], operator: Operator
    ) -> None:
        super().__init__(cast("SimulatedCluster", cluster))  # it has every method that Nemesis uses
        self._nodes = cluster
        self._clerks = clerks
        self._operator = operator
        self._faults |= {
            "stall_disk": self._stall_node_disk,
            "disk_full": self._disk_full,
            "lose_disk": self._lose_disk,
            "remove_node": self._remove_node,
            "shrink": lambda: operator.shrink(cluster.pick().number),
            "delay_commits": self._delay_commits,
            "transfer": self._transfer,
            "alarm": operator.raise_alarm,
            "partition_clerk": self._partition_clerk,
            "slow_bursts": self._slow_bursts,
            "pause_clerk": self._pause_clerk,
            "restart_clerk": self._restart_clerk,
            "status": self._status,
        }

    def _stall_node_disk(self) -> None:
        victim = self._nodes.pick(leader=self._random.random() < 0.4)
        self._timeline.note(victim.number, "disk stalls")
        victim.disk.stall(until=self._timeline.now + self._fault_duration())

    def _delay_commits(self) -> None:
        """Let a KVServer fall behind its own Raft actor, while it keeps serving clients."""
        self._nodes.pick(leader=True).delay_raft_output(self._fault_duration())

    def _disk_full(self) -> None:
        """Fill a node's disk for a while, sometimes including the space reserved for emergencies.

        The disk stays full across restarts.
        """
        victim = self._nodes.pick(leader=self._random.random() < 0.5)
        victim.disk.fill(including_reserve=self._random.random() < 0.5)
        self._timeline.note(victim.number, "disk is full")
        self._timeline.after(self._fault_duration(), self._free_space, victim.disk)

    def _free_space(self, disk: NodeDisk) -> None:
        if not self._stopped:  # from then on, a full disk is a lasting fault
            disk.free_space()

    def _lose_disk(self) -> None:
        self._operator.wipe(self._nodes.pick(leader=self._random.random() < 0.4).number)

    def _remove_node(self) -> None:
        self._operator.remove(self._nodes.pick(leader=self._random.random() < 0.4).number)

    def _hand_over(self, victim: SimulatedServer) -> None:
        target = self._random.choice(sorted(self._nodes.disks))
        self._nodes.servers[victim.server_id].transfer_leadership(target)

    def _transfer(self) -> None:
        """Request a leadership transfer to a random node, or to one that the leader chooses."""
        target = self._random.choice((0, *self._nodes.disks))  # 0 lets the leader choose
        self._nodes.pick(leader=True).transfer_leadership(target)

    def _partition_clerk(self) -> None:
        """Partition a client from one node, or from all."""
        clerk, network = self._pick_clerk().number, self._nodes.client_network
        nodes = [self._random.choice(list(self._nodes.disks))]
        if self._random.random() < 0.3:
            nodes = list(self._nodes.disks)
        for node in nodes:
            network.partition((clerk, node))
            self._timeline.after(self._fault_duration(), network.heal, (clerk, node))

    def _slow_bursts(self) -> None:
        """Make a node answer its clients late and in bursts, as if it were short of CPU."""
        victim = self._nodes.pick(leader=self._random.random() < 0.7).number
        network = self._nodes.client_network
        self._timeline.note(victim, "responds in bursts")
        network.start_bursts(victim, self._random.choice(BURST_TICKS) * TICK)
        self._timeline.after(self._fault_duration(), network.end_bursts, victim)

    def _pause_clerk(self) -> None:
        clerk = self._pick_clerk()
        clerk.pause()
        self._timeline.after(self._fault_duration(), ClientProcess.resume, clerk)

    def _restart_clerk(self) -> None:
        self._pick_clerk().restart(gracefully=self._random.random() < 0.3)

    def _status(self) -> None:
        """Send a status request to a random node, to exercise that code. The reply is ignored."""
        node = self._nodes.pick()
        request = StatusRequest(1, region=self._random.choice(list(node.server.regions)))
        node.on_client(self._pick_clerk().name.encode(), encode(request))

    def _pick_clerk(self) -> ClientProcess:
        return self._random.choice(self._clerks)
