"""Describes a load, and each process's part of it."""

import secrets
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from ..client import Consistency

WATCH_OPS = ("watch", "prefixes")
OPS = ("put", "get", "mixed", "txn", "append", "keepalive", *WATCH_OPS)

PREFIX = b"_bench/"
"""All runs stay under this prefix."""

KEPT_PREFIX = PREFIX + b"kept/"
"""The prefix of the runs that leave their keys for a later one."""

ROUND_PUTS_MAX, ROUND_EVENTS = 16, 10_000
"""Limits on each round of puts in the watch benchmark.

A round has up to ROUND_PUTS_MAX puts, and fewer if the watchers would otherwise receive more than
ROUND_EVENTS events in total.
"""

ROUND_PREFIXES = 100
"""With `--op prefixes`, each round has one put for each of this many clients."""


class Load(NamedTuple):
    """The options of one run."""

    op: str
    clients: int
    conns: int
    processes: int
    total: int  # the number of operations, or 0 to run for `seconds`
    seconds: float
    value_bytes: int
    keys: int
    consistency: Consistency
    timeout_s: float
    idle_watches: int
    prefix: bytes  # of all keys

    def plans(self) -> list[Plan]:
        """Divide the clients, the connections and the keys between the processes."""
        return [self._plan(index) for index in range(self.processes)]

    def _plan(self, index: int) -> Plan:
        def share(total: int) -> int:
            return len(range(index, total, self.processes))

        shared_puts = max(1, min(ROUND_PUTS_MAX, ROUND_EVENTS // self.clients))
        return Plan(
            op=self.op,
            clients=share(self.clients),
            conns=share(self.conns),
            total=share(self.total),
            seconds=self.seconds,
            value=b"v" * self.value_bytes,
            keys=range(index, self.keys, self.processes),
            consistency=self.consistency,
            timeout_s=self.timeout_s,
            idle_watches=share(self.idle_watches),
            round_puts=share(ROUND_PREFIXES if self.op == "prefixes" else shared_puts),
            prefix=self.prefix,
        )


class Plan(NamedTuple):
    """The part of a load that one process runs."""

    op: str
    clients: int
    conns: int
    total: int
    seconds: float
    value: bytes
    keys: range  # their numbers
    consistency: Consistency
    timeout_s: float
    idle_watches: int
    round_puts: int  # the puts in each round of a load of watches
    prefix: bytes

    def shuffled_keys(self) -> list[bytes]:
        """Return every key once, in the same order in each run."""
        keys = [b"%s%09d" % (self.prefix, number) for number in self.keys]
        Random(0).shuffle(keys)
        return keys


class Hooks(NamedTuple):
    """How a caller follows a run, and ends it early."""

    on_start: Callable[[], object]  # the clock starts when this returns
    on_progress: Callable[[int], object]  # gets the number of operations four times a second
    should_stop: Callable[[], bool]  # is asked just as often


def new_prefix() -> bytes:
    """Return a prefix that no other run uses."""
    return PREFIX + secrets.token_hex(4).encode() + b"/"
