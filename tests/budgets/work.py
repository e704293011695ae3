"""Counts the work per operation: Python function calls, and bytes written to disk.

    python -m tests.budgets.work [ROW ...] [--functions N]

Clients and three nodes run in one thread, without sockets or timers, so unlike a timing, the counts
do not depend on the machine's speed. `test_budgets.py` fails if one of them grows.
"""

import argparse
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from types import CodeType, FrameType
from typing import Any, NamedTuple

from kvorum.bench.support.report import markdown
from kvorum.client import Request, op
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import NEVER, Completion, Ok
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.watch import WatchLoop
from kvorum.kv.commands import FEATURE_LEVEL, encode
from kvorum.kv.region.scan_pace import GIVE_WAY_MS
from kvorum.kv.region.shared import SLICE_STEPS, Limits
from kvorum.messages import client_codec, envelope
from kvorum.messages.client import WAIT
from kvorum.messages.local import LogWritten, StateFlushed
from kvorum.messages.payload import NO_QUOTAS
from kvorum.messages.peer import SYSTEM_REGION, PeerMessage
from kvorum.sim import wiring

NODES = {1: "node1:1", 2: "node2:2", 3: "node3:3"}
KEYS, VALUE = 5_000, bytes(256)
LIMITS = Limits(
    key_bytes_max=1_024,
    value_bytes_max=1_024,
    pending_bytes_max=2**26,
    client_requests_max=4_096,
    reads_max=65_536,
    history_ms=600_000,
    history_bytes=2**28,
    slice_steps=SLICE_STEPS,
    quotas=NO_QUOTAS,
    quota_bytes=0,
    watches_per_user=0,
    reserve_bytes=2**26,
)


class Work(NamedTuple):
    """The Python calls and written bytes per operation, summed over the client and all nodes."""

    calls: float  # of Python functions, including each resumption of a generator
    written_bytes: float  # Raft log entries, and the growth of the stored state


class LockstepCluster:
    """Three nodes and their clients. All messages are encoded, and arrive without delay.

    The Raft log is not written to disk. The keys are stored in LMDB.
    """

    def __init__(self, directory: Path, clients: int) -> None:
        self.stores = {node: wiring.start_store(node, wiring.empty_log(NODES)) for node in NODES}
        self.nodes = {
            node: wiring.StorageNode(
                directory / str(node), wiring.node_info(node, NODES), NODES, LIMITS
            )
            for node in NODES
        }
        for node in self.nodes.values():
            # Otherwise a workload would pay for the entry that raises the level.
            node.server.system.machine.feature_level = FEATURE_LEVEL
        self.clients = [ClerkCore(NODES.values(), Random(each), 0) for each in range(clients)]
        self._now_ms = 0
        self._log_bytes = 0
        self._results: list[Completion] = []
        self._busy_clients: set[int] = set()
        self._busy_rafts, self._busy_servers = set(NODES), set(NODES)

    @property
    def written_bytes(self) -> int:
        """The size of all log entries and of the stored state, on all nodes."""
        return self._log_bytes + sum(node.state.data_bytes for node in self.nodes.values())

    def run(self, requests: Iterable[Request[Any]]) -> list[Any]:
        """Send requests at once, spread over the clients, and return their results in order."""
        count = 0
        for count, request in enumerate(requests, 1):
            self._busy_clients.add(number := count % len(self.clients))
            self.clients[number].submit((count, request), request, now=0, timeout_s=NEVER)
        while len(self._results) < count:
            if not self._step():
                self._tick()
        completed, self._results = sorted(self._results, key=lambda each: each[0][0]), []
        assert all(type(outcome) is Ok for _, outcome in completed)
        return [request.returns(*outcome) for (_, request), outcome in completed]

    def watch(self, number: int, loop: WatchLoop) -> None:
        """Send the calls that a watch of one client needs, as its consumer would before waiting."""
        for _, request, stream in loop.calls(bool):
            self._busy_clients.add(number)
            self.clients[number].read(
                WAIT, ReadCall(loop, encode(request.command), NEVER, 0, stream)
            )

    def flush(self) -> None:
        """Let every node apply all entries, and then write its state to disk."""
        nodes = self.nodes.values()
        while len({node.server.system.machine.applied_index for node in nodes}) > 1:
            if not self._step():
                self._tick()
        for node in nodes:
            node.request_flush()
        self._busy_servers.update(NODES)
        while self._step():
            pass

    def rest(self) -> None:
        """Let enough time pass that scans no longer give way to the earlier requests."""
        self._now_ms += GIVE_WAY_MS
        self._busy_servers.update(NODES)
        while self._step():
            pass

    def close(self) -> None:
        """Close the nodes' databases."""
        for node in self.nodes.values():
            node.close()

    def _tick(self) -> None:
        self._now_ms += wiring.TICK_MS
        for store in self.stores.values():
            store.tick()
        self._busy_rafts.update(NODES)
        self._busy_servers.update(NODES)
        self._busy_clients.update(n for n, client in enumerate(self.clients) if client.has_work)

    def _step(self) -> bool:
        """Give a turn to each actor that has input. Return False if none had any."""
        has_run = False
        for busy, turn in (
            (self._busy_clients, self._turn_client),
            (self._busy_servers, self._turn_server),
            (self._busy_rafts, self._turn_raft),
        ):
            for number in sorted(busy):
                busy.remove(number)
                turn(number)
                has_run = True
        return has_run

    def _turn_client(self, number: int) -> None:
        messages, completed = self.clients[number].turn(self._now_ms / 1000)
        self._results += completed
        for endpoint, message in messages:
            self._busy_servers.add(node := int(endpoint[-1]))
            self.nodes[node].server.on_frame(b"%d" % number, client_codec.encode(message))

    def _turn_server(self, number: int) -> None:
        node = self.nodes[number]
        to_raft, to_state_writer, replies = node.server.turn(self._now_ms)
        for client, reply in wiring.unwrapped(replies):
            self._busy_clients.add(int(client))
            received = client_codec.decode_reply(client_codec.encode(reply))
            self.clients[int(client)].on_reply(NODES[number], received, self._now_ms / 1000)
        if to_raft:
            self._busy_rafts.add(number)
            self.stores[number].on_local(wiring.between_threads(to_raft))
        if to_state_writer:
            node.state.flush()
            node.server.on_state_writer(StateFlushed(SYSTEM_REGION))
        if node.server.needs_turn:
            self._busy_servers.add(number)

    def _turn_raft(self, number: int) -> None:
        store = self.stores[number]
        to_peers, to_server, to_writer, *_ = store.turn()
        for target in sorted({message.target for message in to_peers}):
            self._send(number, target, [each for each in to_peers if each.target == target])
        for write in wiring.between_threads(to_writer):
            self._busy_rafts.add(number)
            self._log_bytes += sum([len(entry.payload) for entry in write.entries])
            store.on_local([LogWritten(write.region, write.number)])
        for message in wiring.between_threads(to_server):
            self._busy_servers.add(number)
            self.nodes[number].server.on_raft(message)

    def _send(self, source: int, target: int, messages: list[PeerMessage]) -> None:
        self._busy_rafts.add(target)
        for frame in envelope.pack_messages(wiring.CLUSTER, source, target, (1, 1), messages):
            received = envelope.unpack_messages(envelope.unpack_envelope(frame))
            self.stores[target].on_remote(received)


def _key(number: int) -> bytes:
    return b"key/%09d" % (number * 7_919 % KEYS)  # consecutive numbers are far apart


def _put(number: int) -> Request[Any]:
    return op.put(_key(number), VALUE)


def _get(number: int) -> Request[Any]:
    return op.get(_key(number))


def _txn(number: int) -> Request[Any]:
    return op.txn([op.mod_revision(_key(number)) > 0], [_put(number)])


def _requests(build: Callable[[int], Request[Any]], size: int) -> Callable[[LockstepCluster], int]:
    """Return a workload that sends requests in batches of `size`."""
    total = max(100, 2 * size)

    def run(cluster: LockstepCluster) -> int:
        for first in range(0, total, size):
            cluster.run(map(build, range(first, first + size)))
        return total

    return run


def _scan(limit: int) -> Callable[[LockstepCluster], int]:
    def run(cluster: LockstepCluster) -> int:
        starts = (b"key/%09d" % (number * limit % KEYS) for number in range(20))
        return sum(len(cluster.run([op.page(start, limit=limit)])[0].items) for start in starts)

    return run


def _watch(size: int) -> Callable[[LockstepCluster], int]:
    """Return a workload in which one put is delivered to each of `size` watches on one prefix."""

    def run(cluster: LockstepCluster) -> int:
        after, events = max(client.revision for client in cluster.clients), 0
        loops = [WatchLoop("key/", after=after) for _ in range(size)]
        for number in range(20):
            for client, loop in enumerate(loops):
                cluster.watch(client, loop)
            cluster.run([_put(number)])
            for loop in loops:
                loop.receive(0)
                events += len(loop.events)
                loop.events.clear()
        assert events == 20 * size
        return events

    return run


ROWS: dict[str, tuple[int, Callable[[LockstepCluster], int]]] = {
    "put-1": (1, _requests(_put, 1)),
    "put-1000": (100, _requests(_put, 1_000)),
    "txn-1": (1, _requests(_txn, 1)),
    "txn-1000": (100, _requests(_txn, 1_000)),
    "get-1": (1, _requests(_get, 1)),
    "get-1000": (100, _requests(_get, 1_000)),
    "scan-1": (1, _scan(1)),
    "scan-1000": (1, _scan(1_000)),
    "watch-1": (1, _watch(1)),
    "watch-100": (100, _watch(100)),
}
"""Maps each row to its number of clients, and to a workload that returns its number of operations.

The number in a row's name is its batch size. An operation is a request, a scanned key or an event.
"""


@contextmanager
def filled_cluster(clients: int) -> Iterator[LockstepCluster]:
    """Start a cluster that has `KEYS` keys on disk, and whose clients have open sessions."""
    with tempfile.TemporaryDirectory(prefix="kvorum-budgets-") as directory:
        cluster = LockstepCluster(Path(directory), clients)
        try:
            cluster.run(map(_put, range(KEYS)))
            cluster.flush()
            yield cluster
        finally:
            cluster.close()


def measure(row: str) -> tuple[Work, Counter[CodeType]]:
    """Run the workload named `row`, and count Python function calls and bytes written.

    Returns the averages per operation, and the total number of calls of each function.
    """
    clients, workload = ROWS[row]
    calls = Counter[CodeType]()

    def on_event(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename not in (__file__, wiring.__file__):
            calls[frame.f_code] += 1

    # A process builds each command's validator on first use, which is not work per operation.
    with filled_cluster(clients) as cluster:
        workload(cluster)

    with filled_cluster(clients) as cluster:
        if row.startswith("scan"):  # the budgets are those of scans by themselves
            cluster.rest()
        bytes_before = cluster.written_bytes
        sys.setprofile(on_event)
        try:
            operations = workload(cluster)
            cluster.flush()
        finally:
            sys.setprofile(None)
        written_bytes = cluster.written_bytes - bytes_before
    return Work(calls.total() / operations, written_bytes / operations), calls


def main(arguments: Sequence[str] | None = None) -> int:
    """Print each selected workload's function calls and bytes written per operation.

    Returns the exit code.
    """
    parser = argparse.ArgumentParser(prog="python -m tests.budgets.work", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("--functions", type=int, default=0, help="list the N most called functions")
    options = parser.parse_args(arguments)
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"unknown row {min(unknown)}")
    table = [["row", "calls", "bytes written"]]
    for row in options.rows or ROWS:
        work, calls = measure(row)
        table.append([row, f"{work.calls:,.1f}", f"{work.written_bytes:,.0f}"])
        for code, count in calls.most_common(options.functions):
            name = f"  {Path(code.co_filename).name}: {code.co_qualname}"
            table.append([name, f"{work.calls * count / calls.total():,.2f}", ""])
    print(markdown(table))
    return 0


if __name__ == "__main__":
    sys.exit(main())
