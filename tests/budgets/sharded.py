"""Counts the work per operation in a modeled sharded cluster, whatever the machine's speed.

python -m tests.budgets.sharded [--functions N]
"""

import argparse
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple
from unittest.mock import patch

from kvorum.bench.scale_out.loads import (
    KEYS,
    LOADS,
    POLL_S,
    REST_S,
    RUNNING_ORDER,
    SPACE,
    STEADY_S,
    VALUE,
    Layout,
    Load,
    Operation,
    key,
)
from kvorum.client import Request, op
from kvorum.kv.commands.command import Key, Name
from kvorum.kv.commands.regions import SplitRegion
from kvorum.storage.lmdb_env import Disk
from tests.budgets.model import Task, World, total_calls

LAYOUTS = "3x12", "9x9"
OPERATIONS = 2_000
CLIENTS = 200
ACTIVE_CLIENTS = 192


class Counts(NamedTuple):
    """The work per operation of the busiest node and of the client.

    `messages` is the average of all nodes, and `messages_max` the highest count of any. Several
    nodes are almost equally busy, so the count of the busiest one would vary by 10%.
    """

    calls: float
    messages: float
    messages_max: float
    syncs: float
    client_calls: float


class Profile(NamedTuple):
    """The calls of each function during a measurement."""

    busiest_node: Counter[str]
    clients: Counter[str]


def count_gets_and_puts(layout: str) -> dict[str, tuple[Counts, Profile]]:
    """Measure both loads on a new cluster.

    Call this in a new process. A warm cache, or a library's hook in the garbage collector, changes
    the number of calls, which shifts all later batches.
    """
    with loaded_cluster(Layout.parse(layout)) as world:
        return {name: measure(world, LOADS[name]) for name in RUNNING_ORDER}


@contextmanager
def loaded_cluster(layout: Layout) -> Iterator[World]:
    """Start a cluster whose regions are balanced and filled, and whose clients have sessions."""
    transaction = Disk.transaction

    def counted_transaction(disk: Disk, *, can_redo: bool = False) -> object:
        world.on_syncs(1 if can_redo else 2)
        return transaction(disk, can_redo=can_redo)

    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-budgets-"))
        world = World(Path(directory), layout.nodes, CLIENTS)
        for node in world.nodes.values():
            stack.callback(node.close)
        stack.enter_context(patch.object(Disk, "transaction", counted_transaction))
        # This depends on the real clock.
        stack.enter_context(patch.object(Disk, "unmap_pages_if_due", lambda _: None))
        world.clients[0].start(_send(op.create_space(SPACE, sharded=layout.regions > 0)))
        _finish_tasks(world)
        if layout.regions:
            _divide(world, layout)
        for number, client in enumerate(world.clients):
            for index in range(number, KEYS, CLIENTS):  # spread out, to open all of its sessions
                client.start(_perform(Operation("put", key(index))))
        _finish_tasks(world)
        _flush(world)
        world.run_for(REST_S)
        yield world


def measure(world: World, load: Load) -> tuple[Counts, Profile]:
    """Run puts or gets, and count the work for `OPERATIONS` of them.

    Half as many come first, as a warm-up. The nodes flush in the middle of the measurement, and so
    write as many changes as it makes.
    """
    sequence = load.operations()
    warm_up = OPERATIONS // 2
    completed = 0

    def caller() -> Task:
        nonlocal completed
        while completed < warm_up + OPERATIONS:
            yield from _perform(next(sequence))
            completed += 1

    nodes = [node.core for node in world.nodes.values()]
    clients = [client.core for client in world.clients]
    _flush(world)
    world.run_for(POLL_S)
    world.is_counting = True
    for client in world.clients[:ACTIVE_CLIENTS]:
        client.start(caller())
    world.run_until(lambda: completed >= warm_up)
    for core in nodes + clients:
        core.reset_counts()
    world.run_until(lambda: completed >= OPERATIONS)
    _flush(world)
    world.run_until(lambda: completed >= warm_up + OPERATIONS)
    world.is_counting = False
    busiest = max(nodes, key=lambda core: core.busy_us)
    profile = Profile(total_calls([busiest]), total_calls(clients))
    counts = Counts(
        calls=round(profile.busiest_node.total() / OPERATIONS, 1),
        messages=round(fmean(node.messages for node in nodes) / OPERATIONS, 2),
        messages_max=round(max(node.messages for node in nodes) / OPERATIONS, 2),
        syncs=round(busiest.syncs / OPERATIONS, 4),
        client_calls=round(profile.clients.total() / OPERATIONS, 1),
    )
    _finish_tasks(world)
    return counts, profile


def _divide(world: World, layout: Layout) -> None:
    """Split the space, and wait until the controller has balanced its regions."""
    system = world.nodes[world.endpoints[1]].server.system
    previous = None
    changed_s = world.now_s()
    while world.now_s() < changed_s + STEADY_S:
        _flush(world)
        world.run_for(POLL_S)
        records = list(system.machine.catalog.regions.regions.values())
        if records != previous or not layout.is_reached(records):
            previous = records
            changed_s = world.now_s()
        for boundary in layout.next_splits(records):
            split = SplitRegion(Name(SPACE.encode()), Key(boundary))
            world.clients[0].start(_send(Request(split)))
        _finish_tasks(world)


def _flush(world: World) -> None:
    for node in world.nodes.values():
        node.flush()


def _finish_tasks(world: World) -> None:
    while any(client.tasks for client in world.clients):
        world.run_for(0.01)


def _send(request: Request[Any]) -> Task:
    yield request


def _perform(operation: Operation) -> Task:
    if operation.kind == "put":
        yield op.in_space(SPACE, op.put(operation.key, VALUE))
    else:
        value = yield op.in_space(SPACE, op.get(operation.key))
        assert value == VALUE


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.budgets.sharded", description=__doc__)
    parser.add_argument("--functions", type=int, default=0, help="list the N most called functions")
    options = parser.parse_args()
    for layout in LAYOUTS:
        for load, (counts, profile) in count_gets_and_puts(layout).items():
            print(layout, load, counts, flush=True)
            for where, calls in zip(("node", "client"), profile, strict=True):
                for function, count in calls.most_common(options.functions):
                    print(f"  {where} {count / OPERATIONS:.2f} {function}")


if __name__ == "__main__":
    main()
