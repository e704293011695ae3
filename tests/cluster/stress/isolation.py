"""Measures how much one misbehaving connection slows down a well-behaved client.

    python -m tests.cluster.stress.isolation [--seconds 6] [--nodes 3] [ATTACK ...]

For each attack on the leader, it prints the other client's latency next to its idle latency, and
how much the leader's memory has grown. The p90 must stay within 20 times its idle value, or
100 ms.
"""

import argparse
import multiprocessing
import sys
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol

import msgpack

from kvorum import Clerk, op
from kvorum.actors.clerk.poller import poll_once
from kvorum.cluster.testing import Cluster
from kvorum.kv.commands import encode as encode_operation
from kvorum.kv.commands.command import Bound, Command, Key
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.scan import SORT_OPTIONS, Scan
from kvorum.kv.commands.watch import Changes
from kvorum.messages.client import (
    LINEARIZABLE,
    CheckWatches,
    OpenWatch,
    ReadRequest,
    ReadResponse,
    WriteRequest,
)
from kvorum.messages.client_codec import ARRAY_LENGTH_MAX, OPERATIONS_MAX, encode
from tests.cluster.harness.cluster import resident_bytes
from tests.cluster.harness.flooder import encode_frame, flood_until
from tests.cluster.harness.raw_clerk import RawClerk

SLOWDOWN_MAX, TOLERATED_MS = 20, 100
KEYS = 20_000
PAUSE_S = 0.003
"""The pause before each request of the well-behaved client."""

WARM_UP_S, SETTLE_S = 1.5, 3.0
WATCHES = 8_000


class Progress(Protocol):
    """Counts the attacker's answered requests, in shared memory."""

    value: int


Attack = Callable[[str, float, Progress], None]


def flood(frames: Callable[[], bytes], endpoint: str, seconds: float, _: Progress) -> None:
    """Send the same frames over and over, and reconnect whenever the connection closes."""
    host, port = endpoint.split(":")
    flood_until(host, int(port), frames(), time.monotonic() + seconds)


def malformed() -> bytes:
    return encode_frame(msgpack.packb([[[[]]] * 4_000] * 250), is_last=True)


def disguised() -> bytes:
    """Return a write request that is well-formed, except for the fields of its operations."""
    return encode_frame(
        encode(WriteRequest(1, 1, 1, ((1, [[]] * 4_000),) * OPERATIONS_MAX)), is_last=True
    )


def tiny() -> bytes:
    return encode_frame(encode(read(1, Get(Key(b"key")))), is_last=True)


def empty() -> bytes:
    return encode_frame(b"", is_last=True)


def multipart() -> bytes:
    return b"\x01\x00" * 100_000 + b"\x00\x00"


def endless() -> bytes:
    return encode_frame(bytes(100_000), is_last=False)


def endless_empty() -> bytes:
    return b"\x01\x00"


def read(number: int, *commands: Command, consistency: int = LINEARIZABLE) -> ReadRequest:
    return ReadRequest(number, consistency, tuple(map(encode_operation, commands)))


def pipeline_reads(commands: list[Command], endpoint: str, seconds: float, done: Progress) -> None:
    """Keep 30 read requests in flight."""
    deadline = time.monotonic() + seconds
    with RawClerk(endpoint) as clerk:
        frame = encode(read(1, *commands))
        for _ in range(30):
            clerk.send_bytes(frame)
        while time.monotonic() < deadline and clerk.receive_bytes():
            done.value += len(commands)
            clerk.send_bytes(frame)


def pipeline_writes(size: int, endpoint: str, seconds: float, done: Progress) -> None:
    """Write as fast as a clerk can."""
    deadline, value = time.monotonic() + seconds, bytes(size)
    puts = [op.put(f"greedy/{number}", value) for number in range(min(10_000, 2**23 // size))]
    with Clerk(endpoint, timeout=60) as clerk:
        while time.monotonic() < deadline:
            done.value += len(clerk.batch(puts))


def slow_requests(endpoint: str, seconds: float, done: Progress) -> None:
    """Send well-formed writes that are slow to decode and then refused, one at a time."""
    frame = encode(WriteRequest(1, 1, 1, ((99, (((0,),) * 1_000,) * 200),)))
    deadline = time.monotonic() + seconds
    with RawClerk(endpoint) as clerk:
        while time.monotonic() < deadline:
            clerk.send_bytes(frame)
            done.value += bool(clerk.receive_bytes())


def never_read(endpoint: str, seconds: float, _: Progress) -> None:
    """Request 1,000 large values per second, and receive none of them."""
    deadline = time.monotonic() + seconds
    with RawClerk(endpoint, tiny_buffers=True) as clerk, suppress(Exception):
        while time.monotonic() < deadline:
            clerk.send(read(1, *[Get(Key(b"large"))] * 10))
            time.sleep(0.01)


def watch(endpoint: str, seconds: float, done: Progress) -> None:
    """Keep thousands of watches on distinct ranges that all contain the other client's key."""
    deadline = time.monotonic() + seconds
    with RawClerk(endpoint) as clerk:
        current = clerk.call(read(1, Get(Key(b"key"))))
        assert isinstance(current, ReadResponse)
        for number in range(1, WATCHES + 1):
            changes = Changes(Bound(b"l%d" % number), Bound(b"n"), current.revision, 0)
            clerk.send(OpenWatch(number, 2**60, (encode_operation(changes),)))
        while time.monotonic() < deadline and clerk.receive():
            done.value += 1
            clerk.send(CheckWatches(WATCHES + 1))


GETS: list[Command] = [Get(Key(b"key%d" % number)) for number in range(ARRAY_LENGTH_MAX)]
SCAN = Scan(Bound(b"key"), Bound(b"kez"), 0, 1_000, 0)
ATTACKS: dict[str, Attack] = {
    **{
        frames.__name__: partial(flood, frames)
        for frames in (malformed, disguised, tiny, empty, multipart, endless, endless_empty)
    },
    "gets": partial(pipeline_reads, GETS[:OPERATIONS_MAX]),
    "too-many-gets": partial(pipeline_reads, GETS),
    "scans": partial(pipeline_reads, [SCAN]),
    "sorts": partial(pipeline_reads, [SCAN._replace(limit=10, options=SORT_OPTIONS["version"])]),
    "puts": partial(pipeline_writes, 100),
    "10k-puts": partial(pipeline_writes, 10_000),
    "medium-puts": partial(pipeline_writes, 100_000),
    "large-puts": partial(pipeline_writes, 2**20),
    "slow-frames": slow_requests,
    "never-reads": never_read,
    "watches": watch,
}


class Latency(NamedTuple):
    """Percentiles of one operation's latency, in milliseconds."""

    p50: float
    p90: float
    p100: float

    @classmethod
    def of(cls, samples_s: list[float]) -> Latency:
        ordered = sorted(samples_s)
        return cls(*(1_000 * ordered[int(part * (len(ordered) - 1))] for part in (0.5, 0.9, 1)))

    def next_to(self, idle: Latency) -> str:
        return (
            f"p90 {idle.p90:4.1f} -> {self.p90:6.1f} ms ({self.p90 / idle.p90:5.1f}x),"
            f" p50 {self.p50:5.1f}, max {self.p100:4.0f}"
        )


def measure(clerk: Clerk, seconds: float) -> dict[str, Latency]:
    """Alternate between puts and linearizable gets, and return the latency of each."""
    calls: dict[str, Callable[[], object]] = {
        "put": partial(clerk.put, "modest", "value"),
        "get": partial(clerk.get, "modest"),
    }
    return measure_calls(calls, seconds)


def measure_calls(calls: Mapping[str, Callable[[], object]], seconds: float) -> dict[str, Latency]:
    """Make the calls in turn, and return the latency of each."""
    samples: dict[str, list[float]] = {name: [] for name in calls}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for name, call in calls.items():
            time.sleep(PAUSE_S)
            started = time.perf_counter()
            call()
            samples[name].append(time.perf_counter() - started)
    return {name: Latency.of(each) for name, each in samples.items()}


def run(name: str, nodes: int, seconds: float) -> bool:
    """Run one attack on a new cluster, print the results, and return whether they are in bounds."""
    spawn = multiprocessing.get_context("spawn")
    with Cluster(nodes) as cluster, cluster.clerk(60) as clerk:
        clerk.batch([op.put(f"key{number}", bytes(100)) for number in range(KEYS)])
        clerk.put("large", bytes(2**20))
        endpoint = cluster.endpoints[cluster.names.index(cluster.leader())]
        pid = poll_once({"": endpoint}, 5.0)[""].status.pid
        idle, memory = measure(clerk, seconds / 2), resident_bytes(pid)
        done = spawn.Value("q")
        attacker = spawn.Process(target=ATTACKS[name], args=(endpoint, 60 + seconds, done))
        attacker.start()
        try:
            measure(clerk, WARM_UP_S)
            done_before = done.value
            attacked = measure(clerk, seconds)
            rate = (done.value - done_before) / seconds
        finally:
            attacker.kill()
            attacker.join()
        measure(clerk, SETTLE_S)
        grown_mb = (resident_bytes(pid) - memory) >> 20
    columns = [f"{call} {each.next_to(idle[call])}" for call, each in attacked.items()]
    print(f"{name:12}", *columns, f"{grown_mb:+4} MB", f"attacker {rate:,.0f}/s", sep=" | ")
    return is_isolated(idle, attacked)


def is_isolated(idle: dict[str, Latency], attacked: dict[str, Latency]) -> bool:
    return all(
        attacked[call].p90 <= max(SLOWDOWN_MAX * idle[call].p90, TOLERATED_MS) for call in idle
    )


def main(module: str, attacks: Collection[str], run: Callable[[str, int, float], bool]) -> int:
    """Run the attacks named on the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m tests.cluster.stress.{module}")
    parser.add_argument("attacks", nargs="*", metavar="ATTACK", help=", ".join(attacks))
    parser.add_argument("--seconds", type=float, default=6.0)
    parser.add_argument("--nodes", type=int, default=3)
    arguments = parser.parse_args()
    names = arguments.attacks or attacks
    return not all([run(name, arguments.nodes, arguments.seconds) for name in names])  # noqa: C419


if __name__ == "__main__":
    sys.exit(main("isolation", ATTACKS, run))
