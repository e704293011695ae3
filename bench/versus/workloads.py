"""The workloads of `bench.versus`, one per table row: steady loads, many keys, and failures."""

import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ...loadgen.measurements import LoadResult
from ..support.downtime import downtime_ms, kill_leader
from ..support.systems.base import VALUE_BYTES, Load, System

CLIENTS = (1, 2, 16, 64, 256, 1000)
CONNS_MAX = 100
OTHER_VALUE_SIZES = {"64B": 64, "1KiB": 1024, "16KiB": 16 * 1024}
RESTART_TIMEOUT_S = 1.0  # a node that is starting may respond soon

WRITE_FACTOR = 2
"""Put and transaction loads run this many times longer, to include two of Kvorum's flushes."""


class Size(NamedTuple):
    """The length of a benchmark run and the size of its data set."""

    rounds: int
    seconds: float  # for each load; see WRITE_FACTOR
    keys: int  # in the steady loads
    many_keys: int  # in the `keys` row
    watch_s: float  # how long writes are measured after nodes were killed, and idle nodes


FULL = Size(rounds=3, seconds=6.0, keys=100_000, many_keys=500_000, watch_s=12.0)
QUICK = Size(rounds=1, seconds=2.0, keys=10_000, many_keys=20_000, watch_s=4.0)


class Row(NamedTuple):
    """A steady workload. The fields other than `conns_max` are those of `Load`."""

    op: str
    clients: int
    value_bytes: int = VALUE_BYTES
    idle_watches: int = 0
    is_python: bool = False
    conns_max: int = CONNS_MAX


LOADS = {
    **{f"{op}-{clients}": Row(op, clients) for op in ("put", "get") for clients in CLIENTS},
    **{f"{op}-1000-conns": Row(op, 1_000, conns_max=1_000) for op in ("put", "get")},
    **{
        f"python-{op}-{tasks}": Row(op, tasks, is_python=True)
        for op in ("put", "get")
        for tasks in (1, 64)
    },
    **{f"put-64-{name}": Row("put", 64, size) for name, size in OTHER_VALUE_SIZES.items()},
    "put-64-watched": Row("put", 64, idle_watches=10_000),
    **{f"watch-{clients}": Row("watch", clients) for clients in (1, 100, 10_000)},
    "prefixes-1000": Row("prefixes", 1_000),
    "txn-1000": Row("txn", 1_000),
    "keepalive-1000": Row("keepalive", 1_000),
}
"""The steady workloads, by name.

The keys are written before the workload runs. In the watch workloads, one operation is one event
delivered to one client.
"""


def row_load(row: str, size: Size) -> Load:
    """Return the load generator's parameters for a named workload (a row of the results table)."""
    workload = LOADS[row]
    conns = 1 if workload.is_python else min(workload.clients, workload.conns_max)
    seconds = size.seconds * (WRITE_FACTOR if workload.op in ("put", "txn") else 1)
    fields = workload._asdict()
    del fields["conns_max"]
    return Load(**fields, conns=conns, keys=size.keys, seconds=seconds)


def fill_load(keys: int) -> Load:
    """Return a load that writes each key once."""
    clients = min(256, keys)
    return Load("put", clients, min(clients, CONNS_MAX), VALUE_BYTES, keys, total=keys)


def many_keys(system: System, size: Size) -> LoadResult:
    """Write many keys and measure memory and disk use, then time a restart of the whole cluster."""
    result = system.run(fill_load(size.many_keys))
    result |= {"memory_mb": system.resident_bytes() / 1e6, "disk_mb": system.disk_bytes() / 1e6}
    restart_ms = downtime_ms(system, _restart_all, size.keys, size.watch_s, RESTART_TIMEOUT_S)
    return result | {"restart_ms": restart_ms}


def leader_gap(system: System, size: Size) -> LoadResult:
    """Measure the downtime when the leader is killed."""
    return {"gap_ms": downtime_ms(system, kill_leader, size.keys, size.watch_s)}


def idle_cpu(system: System, size: Size) -> LoadResult:
    """Measure the CPU use of all nodes together while they have no clients."""
    system.wait_until_idle()
    cpu_s, started = system.cpu_s(), time.monotonic()
    time.sleep(size.watch_s)
    return {"idle_percent": 100 * (system.cpu_s() - cpu_s) / (time.monotonic() - started)}


FRESH_ROWS: Mapping[str, Callable[[System, Size], LoadResult]] = {
    "keys": many_keys,
    "gap": leader_gap,
    "idle": idle_cpu,
}
"""The workloads that need a fresh cluster for each measurement."""


def _restart_all(system: System) -> None:
    system.kill(*system.names)
    system.start_all()
