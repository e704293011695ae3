"""A controller and a catalog, with stores that carry out every decision at once."""

from collections import Counter
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import Any

from kvorum.kv.commands.command import Key, Name, Rejected, complete, execute
from kvorum.kv.commands.regions import SplitRegion
from kvorum.kv.placement.controller import Controller
from kvorum.kv.placement.settings import PlacementSettings
from kvorum.kv.placement.view import Cluster
from kvorum.kv.state.sharded.region_catalog import CatalogEditor
from kvorum.messages.peer import Membership
from kvorum.messages.regions import (
    DRAINED,
    LEADS,
    NO_REGIONS,
    PREPARED,
    SEALED,
    VOTES,
    PeerReport,
    RegionState,
    ShardedSpace,
    Sharding,
    StoreStatus,
)

SPACE, MIB = Name(b"orders"), 2**20
SETTINGS = PlacementSettings(store_timeout_ms=60_000, operator_hold_ms=90_000)
HISTORY_MS = 30_000


class Stores:
    """A catalog, a controller and idealized stores.

    Attributes:
        sizes: The size of each region; 10 MiB by default.
        flags: Replaces the flags that a replica reports.
        is_frozen: Whether the Raft groups make no progress, so that moves never finish.
    """

    history_ms = HISTORY_MS
    sealed_bytes_max: int | None = None

    def __init__(self, nodes=3, replicas=3, hosts=None, settings=SETTINGS, zones=None) -> None:
        self.catalog, self.servers = NO_REGIONS, list(range(1, nodes + 1))
        self.controller, self.now_ms = Controller(settings), 0
        self.hosts = hosts or {}
        self.zones = zones or {}
        self.down, self.draining, self.full = set[int](), set[int](), set[int]()
        self.sizes, self.flags = dict[int, int](), dict[int, int]()
        self.reserved = set[int]()
        self.load = 0
        self.split_keys: dict[int, bytes] = {}
        self.is_frozen, self.quota = False, 0
        with self.edit_regions() as catalog:
            catalog.create_space(ShardedSpace(SPACE, 9, 9, Sharding(b"/"), replicas), 0)
        self.run()

    @contextmanager
    def edit_regions(self):
        editor = CatalogEditor(self.catalog, Membership(tuple(self.servers)))
        yield editor
        self.catalog = editor.catalog

    def apply(self, command):
        machine = SimpleNamespace(leases={})
        txn: Any = SimpleNamespace(admin=lambda: self, regions=self.catalog, machine=machine)
        return complete(execute(command, txn))

    def status(self, store):
        reports = [
            self._report(record, peer)
            for record in self.catalog.regions.values()
            if record.state is not RegionState.PENDING
            for peer in record.peers
            if peer.store == store
        ]
        return StoreStatus(0 if store in self.full else 2**40, tuple(reports))

    def _report(self, record, peer):
        up = [each for each in record.peers if each.store in set(self.servers) - self.down]
        preferred = self.catalog.partners(record)[0].preferred_leader  # a merge has one leader
        leader = max(up, key=lambda each: (each.node == preferred, -each.id))
        flags = LEADS * (peer == leader and 2 * len(up) > len(record.desired_peers))
        flags |= VOTES * (not self.is_frozen or peer.id in record.initial_peers)
        flags |= PREPARED * (record.state is RegionState.SPLITTING)
        flags |= DRAINED * record.is_closing
        flags |= SEALED * (record.state >= RegionState.SEALING)
        removed = [each.id for each in record.peers if each.is_leaving and not self.is_frozen]
        return PeerReport(
            record.id,
            peer.id,
            self.flags.get(peer.id, flags),
            record.generation,
            term=2,
            applied_index=1 if self.is_frozen else 2,
            size=self.sizes.get(record.id, 10 * MIB),
            load=self.load,
            removed=tuple(removed),
            split_key=self.split_keys.get(record.id, b""),
        )

    def decide(self):
        args = self.servers, self.draining, self.hosts, self.history_ms, self.quota, self.reserved
        cluster = Cluster(self.catalog, *args, zones=self.zones)
        cluster = cluster._replace(sealed_bytes_max=self.sealed_bytes_max)
        return self.controller.decide(cluster, self.now_ms)

    def run(self, seconds=10):
        commands = []
        for _ in range(seconds):
            self.now_ms += 1_000
            for store in set(self.servers) - self.down:
                self.controller.on_report(store, self.status(store), self.now_ms)
            for command in self.decide():
                with suppress(Rejected):
                    self.apply(command)
                commands.append(command)
            bounds = [(each.start, each.end) for each in self.serving()]
            is_dropping = any(space.is_dropping for space in self.catalog.spaces.values())
            assert (
                is_dropping
                or not bounds
                or [start for start, _ in bounds]
                == [
                    b"",
                    *(e for _, e in bounds[:-1]),
                ]
            )
        return commands

    def serving(self):
        idle = RegionState.PENDING, RegionState.SEALED
        records = [each for each in self.catalog.regions.values() if each.state not in idle]
        return sorted(records, key=lambda record: record.start)

    def split(self, count):
        for number in range(1, count):
            self.apply(SplitRegion(SPACE, Key(b"%03d/" % number)))
            while self.run(1):
                pass
        self.run(100)
        return self

    def nodes(self, index=0):
        return sorted(peer.node for peer in self.serving()[index].peers)

    def peer_counts(self):
        return Counter(peer.node for record in self.serving() for peer in record.peers)
