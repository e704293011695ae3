"""The experiments of `bench.scale`. Each sweep measures a cluster as one parameter varies."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from ..measurements import LoadResult
from ..systems.base import Load, System
from ..systems.kvorum import Kvorum
from ..workloads import fill_load

CLIENTS, CONNS, VALUE_BYTES, KEYS, NODES = 256, 100, 256, 100_000, 3
"""The default benchmark parameters. Each sweep varies one of them and keeps the others fixed."""

OPS = ("put", "get")
PAYLOAD_BYTES_MAX = 200_000_000  # large values get fewer keys, so that the disk does not fill up
MINUTE_S = 60.0


class Point(NamedTuple):
    """One point of a scaling plot: the results at one value of the parameter being varied."""

    x: float
    put: LoadResult
    get: LoadResult
    memory_mb: float  # of the largest node
    disk_mb: float  # of all nodes


class Range(NamedTuple):
    """The settings of the scaling benchmarks: which key counts, cluster sizes, etc. to try."""

    keys: Sequence[int]
    values: Sequence[int]
    nodes: Sequence[int]
    clients: Sequence[int]
    conns: Sequence[int]
    hours: float
    seconds: float  # for each load


FULL = Range(
    keys=(1_000, 10_000, 100_000, 1_000_000, 5_000_000),
    values=(16, 64, 256, 1024, 4096, 16_384, 65_536, 262_144),
    nodes=(1, 3, 5, 7),
    clients=(1, 4, 16, 64, 256, 1000, 4000),
    conns=(1, 4, 16, 64, 256, 1000),
    hours=1.0,
    seconds=10.0,
)
QUICK = Range(
    keys=(1_000, 10_000),
    values=(64, 4096),
    nodes=(1, 3),
    clients=(1, 64),
    conns=(1, 16),
    hours=0.001,
    seconds=1.0,
)


def by_keys(ranges: Range) -> Iterator[Point]:
    """Benchmark the cluster with increasing numbers of keys."""
    with Kvorum(NODES) as system:
        for keys in ranges.keys:
            system.run(fill_load(keys))
            yield _point(keys, system, _load(ranges, keys=keys))


def by_value_bytes(ranges: Range) -> Iterator[Point]:
    """Benchmark the cluster with increasing value sizes."""
    with Kvorum(NODES) as system:
        for value_bytes in ranges.values:
            keys = max(1, min(KEYS, PAYLOAD_BYTES_MAX // value_bytes))
            load = _load(ranges, keys=keys, value_bytes=value_bytes)
            yield _point(value_bytes, system, load)


def by_nodes(ranges: Range) -> Iterator[Point]:
    """Benchmark clusters with increasing numbers of nodes."""
    for nodes in ranges.nodes:
        with Kvorum(nodes) as system:
            yield _point(nodes, system, _load(ranges))


def by_clients(ranges: Range) -> Iterator[Point]:
    """Benchmark the cluster with increasing numbers of clients."""
    with Kvorum(NODES) as system:
        for clients in ranges.clients:
            load = _load(ranges, clients=clients, conns=min(clients, CONNS))
            yield _point(clients, system, load)


def by_conns(ranges: Range) -> Iterator[Point]:
    """Benchmark increasing numbers of connections, with a fixed number of clients."""
    clients = max(CLIENTS, *ranges.conns)
    with Kvorum(NODES) as system:
        for conns in ranges.conns:
            yield _point(conns, system, _load(ranges, clients=clients, conns=conns))


def by_hours(ranges: Range) -> Iterator[Point]:
    """Benchmark one cluster continuously for `ranges.hours`, yielding a result every minute."""
    count = max(1, round(ranges.hours * 3600 / MINUTE_S))
    seconds = ranges.hours * 3600 / count / len(OPS)
    with Kvorum(NODES) as system:
        for number in range(1, count + 1):
            load = _load(ranges)._replace(seconds=seconds)
            yield _point(ranges.hours * number / count, system, load)


class Sweep(NamedTuple):
    """A benchmark that varies one parameter: the function that runs it, and its plot's x axis."""

    points: Callable[[Range], Iterator[Point]]
    label: str
    is_logarithmic: bool


SWEEPS: Mapping[str, Sweep] = {
    "keys": Sweep(by_keys, "keys", is_logarithmic=True),
    "values": Sweep(by_value_bytes, "value size in bytes", is_logarithmic=True),
    "nodes": Sweep(by_nodes, "nodes", is_logarithmic=False),
    "clients": Sweep(by_clients, "clients", is_logarithmic=True),
    "conns": Sweep(by_conns, "connections", is_logarithmic=True),
    "uptime": Sweep(by_hours, "hours of uptime", is_logarithmic=False),
}


def _load(
    ranges: Range,
    clients: int = CLIENTS,
    conns: int = CONNS,
    value_bytes: int = VALUE_BYTES,
    keys: int = KEYS,
) -> Load:
    return Load(OPS[0], clients, conns, value_bytes, keys, seconds=ranges.seconds)


def _point(x: float, system: System, load: Load) -> Point:
    results = {op: system.run(load._replace(op=op)) for op in OPS}
    memory_mb, disk_mb = system.resident_bytes() / 1e6, system.disk_bytes() / 1e6
    return Point(x, results["put"], results["get"], memory_mb, disk_mb)
