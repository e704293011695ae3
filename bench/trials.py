"""What `bench.versus` tries with each store: loads, many keys, and killed nodes."""

import signal
import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

from .peers.systems import Load, System
from .tally import LoadResult

CLIENTS = (1, 16, 64, 256, 1000)
CONNS_MAX = 100
VALUE_BYTES = 256
OTHER_VALUES = {"64B": 64, "1KiB": 1024, "16KiB": 16 * 1024}
GAP_CLIENTS = 3  # one for each node, because each of etcd's clients keeps to one node
BEFORE_KILL_S = 1.0
GAP_TIMEOUT_S = 0.2  # a node whose leader is dead does not answer in time
RESTART_TIMEOUT_S = 1.0  # longer, because a node that is starting may answer soon
RECONNECT_S = 1.0  # until every client has found a node again
RECOVERY_S = 120.0


class Size(NamedTuple):
    """How much is measured."""

    rounds: int
    seconds: float  # for each load
    keys: int  # that the loads use
    many_keys: int  # for the row "keys"
    watch_s: float  # how long writes are measured after nodes were killed


FULL = Size(rounds=3, seconds=6.0, keys=100_000, many_keys=500_000, watch_s=12.0)
QUICK = Size(rounds=1, seconds=2.0, keys=10_000, many_keys=20_000, watch_s=4.0)

LOADS = {
    **{
        f"{op}-{clients}": (op, clients, VALUE_BYTES)
        for op in ("put", "get")
        for clients in CLIENTS
    },
    **{f"put-64-{name}": ("put", 64, value_bytes) for name, value_bytes in OTHER_VALUES.items()},
    **{f"watch-{clients}": ("watch", clients, VALUE_BYTES) for clients in (1, 100, 10_000)},
    "keepalive-1000": ("keepalive", 1_000, VALUE_BYTES),
}
"""Operation, clients and value size of each load by its row; the store has all keys before.

An operation of the rows for watches is one event that one client hears of.
"""


def load_of(row: str, size: Size) -> Load:
    """The load of a row."""
    op, clients, value_bytes = LOADS[row]
    conns = min(clients, CONNS_MAX)
    return Load(op, clients, conns, value_bytes, size.keys, seconds=size.seconds)


def fill_of(keys: int) -> Load:
    """The load that puts each key once."""
    clients = min(256, keys)
    return Load("put", clients, min(clients, CONNS_MAX), VALUE_BYTES, keys, total=keys)


def many_keys(system: System, size: Size) -> LoadResult:
    """Memory and disk that many keys take, and the pause when all nodes are killed."""
    result = system.run(fill_of(size.many_keys))
    result |= {"memory_mb": system.resident_bytes() / 1e6, "disk_mb": system.disk_bytes() / 1e6}
    return result | {"restart_ms": _pause_ms(system, size, RESTART_TIMEOUT_S, _restart_all)}


def leader_gap(system: System, size: Size) -> LoadResult:
    """The pause when the leader is killed."""
    return {"gap_ms": _pause_ms(system, size, GAP_TIMEOUT_S, _kill_leader)}


FRESH: Mapping[str, Callable[[System, Size], LoadResult]] = {"keys": many_keys, "gap": leader_gap}
"""Trials that need a new store each time, by their row."""


def _pause_ms(
    system: System, size: Size, timeout_s: float, kill: Callable[[System], None]
) -> float:
    """The longest time without a write, from before the kill until writes succeed again."""
    load = Load(
        "put",
        *(GAP_CLIENTS, GAP_CLIENTS, VALUE_BYTES, size.keys),
        seconds=RECOVERY_S,
        timeout_s=timeout_s if system.needs_retries else RECOVERY_S,
    )
    with system.running_load(load, nodes_fail=True) as process:
        assert process.stdout
        process.stdout.readline()  # its clock starts
        time.sleep(BEFORE_KILL_S)
        kill(system)
        time.sleep(size.watch_s)
        system.wait_until_ready()  # if it takes longer than that
        time.sleep(RECONNECT_S)
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=RECOVERY_S)
    pause_ms: float = system.parse_result(output, load)["pause_ms"]
    return pause_ms


def _restart_all(system: System) -> None:
    system.kill(*system.names)
    system.start_all()


def _kill_leader(system: System) -> None:
    system.kill(system.leader())
