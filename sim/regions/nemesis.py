"""Extends the node simulation's fault injector with faults that affect one region or replica."""

from collections.abc import Sequence

from ...kv.placement.placement import FRESH_REPORTS
from ...messages.peer import SYSTEM_REGION
from ..nodes.client import ClientProcess
from ..nodes.cluster import NodeCluster
from ..nodes.nemesis import NodeNemesis
from ..nodes.network import RegionFault
from ..nodes.node import UNITS_PER_MS
from ..transcript import TICK
from .operator import RegionOperator

DELAY_TICKS_MAX, REPORT_DELAY_TICKS_MAX = 10, 40


class RegionNemesis(NodeNemesis):
    """Injects faults into individual regions (Raft groups), in addition to whole nodes.

    It drops or delays one region's messages, delays the nodes' status reports, corrupts or deletes
    a replica's data, and revokes the test user's access. It also crashes and partitions zones.
    """

    _operator: RegionOperator

    def __init__(
        self, cluster: NodeCluster, clerks: Sequence[ClientProcess], operator: RegionOperator
    ) -> None:
        super().__init__(cluster, clerks, operator)
        self._faults |= {
            "disrupt_region": self._disrupt_region,
            "freeze_system": self._freeze_system,
            "delay_reports": self._delay_reports,
            "damage_peer": self._damage_peer,
            "revoke": self._revoke,
            "crash_zone": self._crash_zone,
            "partition_zone": self._partition_zone,
        }

    def _pick_zone(self) -> list[int]:
        return self._nodes.env.plan.nodes_in_zone_of(self._nodes.pick().number)

    def _crash_zone(self) -> None:
        zone = self._pick_zone()
        for node in self._nodes.running():
            if node.number in zone:
                node.crash()

    def _partition_zone(self) -> None:
        zone = self._pick_zone()
        others = [number for number in self._nodes.disks if number not in zone]
        self._separate(zone, others, self._fault_duration())

    def _disrupt_region(self) -> None:
        """Drop or delay the messages of one region, either to one node or to all."""
        node, choice = self._nodes.pick(), self._random.choice
        delay_units = choice((None, self._random.randint(1, DELAY_TICKS_MAX * TICK)))
        region = choice(list(node.server.regions))
        fault = RegionFault(region, delay_units, choice((0, node.number, node.number)))
        self._start(fault, self._fault_duration())

    def _freeze_system(self) -> None:
        """Cut one node off from the system region for a while.

        The node's copy of the cluster metadata, such as region locations and users, goes stale.
        """
        fault = RegionFault(SYSTEM_REGION, None, self._nodes.pick().number)
        self._start(fault, 2 * self._fault_duration())

    def _delay_reports(self) -> None:
        delay_units = self._random.randint(1, REPORT_DELAY_TICKS_MAX * TICK)
        fault = RegionFault(SYSTEM_REGION, delay_units, only_reports=True)
        self._start(fault, self._fault_duration())

    def _damage_peer(self) -> None:
        """Make a replica's state unreadable, or delete it while the node is down."""
        node = self._nodes.pick()
        peers = [peer for peer in node.disk.logs if peer != SYSTEM_REGION]
        peer = self._random.choice(peers) if peers else 0
        if peer in node.disk.states and peer and self._operator.may_lose(node.number, peer):
            self._timeline.note(node.number, "has a damaged peer", peer)
            self._timeline.stats["peers damaged"] += 1
            if self._random.random() < 0.3:
                node.crash()
                node.disk.delete_state(peer)
            else:
                node.disk.damage(peer)
                if self._random.random() < 0.5:  # otherwise the StateWriter notices it
                    node.report_damage(node.disk.regions[peer], peer)

    def _revoke(self) -> None:
        """Revoke the test user's access while one node cannot receive permission updates.

        The node is cut off for longer than it may rely on its cached permissions, to test that it
        then stops serving the user.
        """
        if self._operator.denies_access:
            return
        bound = FRESH_REPORTS * self._nodes.env.plan.placement.report_ms * UNITS_PER_MS
        node = self._nodes.pick(leader=True)
        self._start(RegionFault(SYSTEM_REGION, None, node.number), 2 * bound)
        if self._random.random() < 0.3:
            node.pause()
            self._timeline.after(3 * bound // 2, lambda _: node.resume())
        self._set_denied(is_denied=True)
        self._timeline.after(2 * bound, lambda _: self._set_denied(is_denied=False))

    def _set_denied(self, *, is_denied: bool) -> None:
        self._operator.denies_access = is_denied
        self._operator.update_access()

    def _start(self, fault: RegionFault, units: int) -> None:
        self._nodes.network.start_region_fault(fault)
        self._timeline.after(units, self._nodes.network.end_region_fault, fault)
