"""Measures for how long writes pause when nodes are killed."""

import signal
import time
from collections.abc import Callable

from .systems.base import NODES, VALUE_BYTES, Load, System

CLIENTS = NODES  # each etcd client sticks to one node
BEFORE_KILL_S = 1.0
TIMEOUT_S = 0.2  # short, because a node whose leader died blocks requests
RECONNECT_S = 1.0  # time for every client to reconnect
RECOVERY_S = 120.0


def downtime_ms(
    system: System,
    kill: Callable[[System], None],
    keys: int,
    watch_s: float,
    timeout_s: float = TIMEOUT_S,
) -> float:
    """Call `kill` while clients are writing, and return the longest gap between their writes.

    They go on for at least `watch_s`. If they need to retry, they do so after `timeout_s`.
    """
    load = Load(
        "put",
        *(CLIENTS, CLIENTS, VALUE_BYTES, keys),
        seconds=RECOVERY_S,
        timeout_s=timeout_s if system.needs_retries else RECOVERY_S,
    )
    with system.running_load(load, nodes_fail=True) as process:
        assert process.stdout
        process.stdout.readline()  # wait until the load generator starts its clock
        time.sleep(BEFORE_KILL_S)
        kill(system)
        time.sleep(watch_s)
        system.wait_until_ready()  # in case recovery takes longer
        time.sleep(RECONNECT_S)
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=RECOVERY_S)
    pause_ms: float = system.parse_result(output)["pause_ms"]
    return pause_ms


def kill_leader(system: System) -> None:
    system.kill(system.leader())
