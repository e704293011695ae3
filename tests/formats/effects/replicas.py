"""One replica of each region: the real state machine and storage engine, on a disk in memory."""

from collections.abc import Sequence
from typing import Any

from kvorum.kv.region.replica import load_machine
from kvorum.kv.state.machine import StateMachine
from kvorum.kv.state.sharded.region_catalog import align_clocks, initial_state
from kvorum.messages.local import ChildCopy, ParentCopy
from kvorum.messages.notices import Notice
from kvorum.messages.peer import SYSTEM_REGION, Entry
from kvorum.sim.nodes.store import SimulatedStore, StateDisk
from kvorum.storage.mvcc.tables import Layout
from kvorum.storage.split import StateCopy, finish
from tests.formats.effects.sample import START


class Replica:
    """A state machine, and what the last entry gave its node to send or to do."""

    def __init__(self, disk: StateDisk) -> None:
        self.responses: Sequence[Any] = ()
        self.notices: Sequence[Notice] = ()
        self.next_leader: int | None = None
        self._disk = disk
        self._load()

    def apply(self, kind: int, payload: bytes) -> None:
        self.responses = self.machine.apply(self.machine.applied_index + 1, Entry(1, kind, payload))
        self.notices = self.machine.transactions.take_replies()
        self.next_leader = self.machine.take_leader_transfer()

    def flush(self) -> None:
        machine = self.machine
        self.store.freeze(machine.meta(), machine.applied, machine.retention.by_database())
        self.store.flush()
        self.store.release()

    def restart(self) -> None:
        self.flush()
        self._load()

    def copy(self) -> Replica:
        self.flush()
        disk = StateDisk(self._disk.layout)
        disk.durable = self._disk.durable
        return Replica(disk)

    def _load(self) -> None:
        self.store = SimulatedStore(self._disk)
        self.machine = load_machine(StateMachine, self.store, self.store.last_included)


class Node:
    """Holds a replica of each region that has started. It does not know the initial members."""

    def __init__(self, layout: Layout) -> None:
        self.replicas = {SYSTEM_REGION: Replica(StateDisk(layout))}
        self._layout = layout

    def step(self, region: int, kind: int, payload: bytes) -> Replica:
        """Apply a region's next entry or start the region, and return its replica."""
        if kind == START:
            self._start(region)
        else:
            self.replicas[region].apply(kind, payload)
        return self.replicas[region]

    def _start(self, region: int) -> None:
        catalog = self.replicas[SYSTEM_REGION].machine.catalog.regions
        record = catalog.regions[region]
        parents = {parent: self.replicas[parent] for parent in record.parents}
        machines = [parent.machine for parent in parents.values()]
        initial = initial_state(catalog, record, machines)
        disk = StateDisk(self._layout)
        if parents:
            _, shifts = align_clocks(catalog, record, machines)
            child = ChildCopy(region, region, record.start, record.end, initial)
            _copy_keys(parents, shifts, child, disk)
        else:
            finish(SimulatedStore(disk), initial)
        self.replicas[region] = Replica(disk)


def _copy_keys(
    parents: dict[int, Replica], shifts: list[int], child: ChildCopy, disk: StateDisk
) -> None:
    for parent in parents.values():
        parent.flush()
    sources = tuple(map(ParentCopy, parents, shifts))
    stores = {region: parent.store for region, parent in parents.items()}
    destination: Any = _EmptyDisk(disk)
    copy = StateCopy(sources, stores, destination, (child,))
    while not copy.is_done:
        copy.step()


class _EmptyDisk:
    """The part of `PeerStates` that an undisturbed copy to one child needs."""

    def __init__(self, disk: StateDisk) -> None:
        self._disk = disk

    def create(self, _region: int, _peer: int) -> SimulatedStore:
        return SimulatedStore(self._disk)

    def delete(self, _region: int, _peer: int) -> None:
        """A copy first discards an earlier attempt, and there is none."""
