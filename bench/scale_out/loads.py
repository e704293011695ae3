"""The clusters, keys and requests that the timed and the counted runs share."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate
from random import Random
from typing import Literal, NamedTuple

from ...messages.regions import RegionRecord, RegionState

SPACE = "bench"
KEYS = 7_200
VALUE = Random(0).randbytes(256)
SCAN_KEYS_MAX = 100

SIMPLE_CLIENTS = 192
PIPELINING_CLIENTS = 8
PIPELINE_DEPTH = 64
CLIENTS = SIMPLE_CLIENTS + PIPELINING_CLIENTS

HISTORY_MS = 5_000
"""The history is short, so that the parents of the splits are dropped before a measurement."""

POLL_S = 0.2

REST_S = 1.2
"""The pause after loading, in which clients acknowledge the response that the space is sharded."""

STEADY_S = 3
"""Balancing has finished once the catalog has not changed for this long."""

_BY_POPULARITY = Random(0).sample(range(KEYS), KEYS)
_ZIPFIAN_WEIGHTS = list(accumulate(1 / rank**0.99 for rank in range(1, KEYS + 1)))


def key(number: int) -> bytes:
    return b"key%06d" % number


def initial_keys(client: int) -> list[bytes]:
    """Return the keys that one client loads. They are spread out, to open all of its sessions."""
    return [key(number) for number in range(client, KEYS, CLIENTS)]


class Layout(NamedTuple):
    """A cluster's size, and the number of equal regions in its space. 0 means unsharded."""

    nodes: int
    regions: int

    def __str__(self) -> str:
        return f"{self.nodes}x{self.regions}"

    @classmethod
    def parse(cls, text: str) -> "Layout":
        """Parse a name such as "9x36", or raise `ValueError`."""
        nodes, regions = map(int, text.split("x"))
        if nodes < 3 or not 0 <= regions <= KEYS // CLIENTS:
            raise ValueError(text)
        return cls(nodes, regions)

    def next_splits(self, records: Sequence[RegionRecord]) -> list[bytes]:
        """Return the middle one of the missing boundaries of each region that can split now."""
        boundaries = [key(number * KEYS // self.regions) for number in range(1, self.regions)]
        splits = []
        for record in records:
            inside = [each for each in boundaries if record.start < each < (record.end or b"\xff")]
            if inside and record.state is RegionState.ACTIVE and not record.is_changing:
                splits.append(inside[len(inside) // 2])
        return splits

    def is_reached(self, records: Sequence[RegionRecord]) -> bool:
        """Return whether the catalog has just these regions, with their leaders spread evenly."""
        hosted = [record for record in records if record.peers]
        if len(hosted) != self.regions or any(record.is_changing for record in hosted):
            return False
        leaders = Counter(record.preferred_leader for record in hosted)
        counts = [leaders[node] for node in range(1, self.nodes + 1)]
        return max(counts) - min(counts) <= 1


UNSHARDED = Layout(3, 0)
LAYOUTS = UNSHARDED, Layout(3, 3), Layout(6, 6), Layout(9, 9), Layout(3, 12), Layout(9, 36)


class Operation(NamedTuple):
    """One call of an application."""

    kind: Literal["put", "get", "scan"]
    key: bytes
    limit: int = 0  # of a scan


class Load(NamedTuple):
    """A mix of operations, and the clients that send it."""

    title: str
    write_share: float
    is_ycsb: bool = False  # its keys are zipfian instead of uniform
    has_scans: bool = False  # its reads are scans, and its writes insert keys
    is_pipelined: bool = False

    @property
    def callers(self) -> list[int]:
        """A client's number for each operation that is in flight at the same time."""
        if self.is_pipelined:
            return PIPELINE_DEPTH * list(range(SIMPLE_CLIENTS, CLIENTS))
        return list(range(SIMPLE_CLIENTS))

    def operations(self) -> Iterator[Operation]:
        """Yield the same endless sequence in every run."""
        random = Random(self.title)
        while True:
            if self.is_ycsb:
                (number,) = random.choices(_BY_POPULARITY, cum_weights=_ZIPFIAN_WEIGHTS)
            else:
                number = random.randrange(KEYS)
            is_write = random.random() < self.write_share
            if not self.has_scans:
                yield Operation("put" if is_write else "get", key(number))
            elif is_write:
                yield Operation("put", key(random.randrange(KEYS)) + random.randbytes(4))
            else:
                yield Operation("scan", key(number), random.randint(1, SCAN_KEYS_MAX))


LOADS = {
    "put": Load("Puts", 1),
    "get": Load("Gets", 0),
    "A": Load("YCSB A", 0.5, is_ycsb=True),
    "B": Load("YCSB B", 0.05, is_ycsb=True),
    "E": Load("YCSB E", 0.05, is_ycsb=True, has_scans=True),
    "pipelined-put": Load("Pipelined puts", 1, is_pipelined=True),
    "pipelined-get": Load("Pipelined gets", 0, is_pipelined=True),
}


def default_loads(layout: Layout) -> list[str]:
    """Return all loads, but only puts and gets if there are more regions than nodes."""
    has_many_regions = layout.regions > layout.nodes
    return [name for name, load in LOADS.items() if not (has_many_regions and load.is_ycsb)]


def in_running_order(names: Sequence[str]) -> list[str]:
    """Put the loads with fewer writes first, so that they do not pay for flushing the others'."""
    return sorted(names, key=lambda name: LOADS[name].write_share)
