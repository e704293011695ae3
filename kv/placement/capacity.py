"""Tracks what the stores can still take on, while the policies of one run add work to them."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence

from ...messages.hello import node_of
from ...messages.region_waits import Change, Wait
from ...messages.regions import NO_ROOM, STORE_PEERS_MAX, VOTES, RegionState
from .view import ObservedRegion, View

SPLIT_PEERS_MAX = STORE_PEERS_MAX * 3 // 4
"""Automatic splits stop at this many replicas on a store, which leaves room for repairs."""


class Capacity:
    """The stores' load and copies, including those that the current run has decided on.

    A *copy* is a split, a merge, or a new replica that is receiving its snapshot. A new replica is
    a *repair* unless it takes the place of a healthy one. All other copies are optional.

    Attributes:
        stores: Like `View.stores`.
        without_room: By node, the regions that it lacks the disk space to split or merge.
        waits: Why each change that is due does not begin, by region and kind of change.
    """

    def __init__(self, view: View) -> None:
        self.stores = dict(view.stores)
        self.without_room: defaultdict[int, set[int]] = defaultdict(set)
        self.waits: dict[tuple[int, Change], Wait] = {}
        self._settings = view.settings
        self._copies = Counter[int]()  # by node
        self._incoming_repairs = Counter[int]()  # by node
        self._repairing_nodes: set[int] = set()  # they send or receive one
        for region in view.regions.values():
            # Without a leader, a copy cannot finish, so it must not hold up others.
            if region.leader and region.state is not RegionState.PENDING:
                self._count_copies(view, region)
        for parent, copy in view.copies.items():
            if not view.is_dropping(view.regions[parent]):
                self.note_without_room(view.partners(view.regions[parent]), copy.nodes_without_room)

    def _count_copies(self, view: View, region: ObservedRegion) -> None:
        peers = [peer for peer in region.desired_peers if not peer.is_gone]
        is_parent = region.state in (RegionState.SPLITTING, RegionState.SEALING)
        if is_parent and view.acts_for_partners(region) and view.can_drain(region):
            self.add_copy(peer.node for peer in peers)
            return
        is_moving = any(peer.is_leaving for peer in region.peers)
        is_optional = is_moving and not any(peer.must_leave for peer in region.peers)
        for peer in peers:
            if peer.id not in region.record.initial_peers and not peer.has(VOTES):
                self.add_copy([peer.node])
                if not is_optional:
                    self.mark_as_repair(region, peer.node)

    @property
    def has_copies(self) -> bool:
        """Whether any node has a copy in progress."""
        return bool(self._copies)

    def is_repairing(self, nodes: Iterable[int]) -> bool:
        """Return whether any of the nodes sends or receives a repair."""
        return not self._repairing_nodes.isdisjoint(nodes)

    def can_repair(self, node: int, repairs_max: int) -> bool:
        """Return whether a node receives fewer than `repairs_max` repairs."""
        return self._incoming_repairs[node] < repairs_max

    def can_copy(self, nodes: Iterable[int], copies_max: int) -> bool:
        """Return whether each of the nodes has fewer than `copies_max` copies in progress."""
        return all(self._copies[node] < copies_max for node in nodes)

    def add_copy(self, nodes: Iterable[int]) -> None:
        """Count a copy on each of the nodes."""
        self._copies.update(nodes)

    def add_peer(self, region: ObservedRegion, node: int) -> None:
        """Count a new replica toward a node's load and copies."""
        store = self.stores[node]
        size = store.size + self._settings.weight(region.size)
        self.stores[node] = store._replace(size=size, peers=store.peers + 1)
        self.add_copy([node])

    def mark_as_repair(self, region: ObservedRegion, node: int) -> None:
        """Give a region's new replica on `node` precedence over optional copies."""
        assert region.leader is not None
        self._incoming_repairs[node] += 1
        # A repair whose target is down or lacks room must not stop the moves that could make room.
        if node in self.stores and self.stores[node].free_bytes > region.size:
            self._repairing_nodes.update((node, node_of(region.leader.peer)))

    def has_too_many_peers(self, nodes: Iterable[int]) -> bool:
        """Return whether the two children of a split would exceed a node's `SPLIT_PEERS_MAX`."""
        stores = filter(None, map(self.stores.get, nodes))
        return any(store.peers + 2 > SPLIT_PEERS_MAX for store in stores)

    def find_without_room(self, parents: Sequence[ObservedRegion], nodes: set[int]) -> set[int]:
        """Return those of `nodes` that lack the disk space to copy the parents."""
        needed_bytes = sum(parent.disk_bytes for parent in parents)
        reported = {peer.node for parent in parents for peer in parent.peers if peer.has(NO_ROOM)}
        return {
            node
            for node in nodes
            if node in reported or self.stores[node].free_bytes <= needed_bytes
        }

    def note_wait(self, regions: Iterable[ObservedRegion], change: Change, reason: Wait) -> None:
        """Record for `kvorum region list` why a change that is due does not begin."""
        for region in regions:
            self.waits[region.id, change] = reason

    def note_without_room(self, parents: Sequence[ObservedRegion], nodes: Iterable[int]) -> None:
        """Record for `kvorum doctor` that a copy waits for disk space on these nodes."""
        for node in nodes:
            self.without_room[node].update(parent.id for parent in parents)
