"""The benchmark's clusters and keys. `tests/budgets/sharded.py` counts the work on them too."""

from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random
from typing import Literal, NamedTuple

from ...messages.regions import RegionRecord, RegionState

SPACE = "bench"
KEYS = 7_200
VALUE = Random(0).randbytes(256)
REGIONS_MAX = 36

HISTORY_MS = 5_000
"""The history is short, so that the parents of the splits are dropped before a measurement."""

POLL_S = 0.2

REST_S = 1.2
"""The pause after loading, in which clients acknowledge the response that the space is sharded."""

STEADY_S = 3
"""Balancing has finished once the catalog has not changed for this long."""


def key(number: int) -> bytes:
    return b"key%06d" % number


class Layout(NamedTuple):
    """A cluster's size, and the number of equal regions in its space. 0 means unsharded."""

    nodes: int
    regions: int
    clusters: int = 1  # separate ones, each with an equal share of the clients

    @classmethod
    def parse(cls, text: str) -> Layout:
        """Parse a name such as "9x36" or "3x0x3", or raise `ValueError`."""
        numbers = [int(part) for part in text.split("x")]
        if len(numbers) not in (2, 3):
            raise ValueError(text)
        layout = cls(*numbers)
        if layout.nodes < 3 or layout.clusters < 1 or not 0 <= layout.regions <= REGIONS_MAX:
            raise ValueError(text)
        return layout

    @property
    def title(self) -> str:
        regions = f"{self.regions} regions" if self.regions else "unsharded"
        cluster = f"{self.nodes} nodes, {regions}"
        return cluster if self.clusters == 1 else f"{self.clusters} separate clusters of {cluster}"

    @property
    def boundaries(self) -> list[bytes]:
        """The first key of each region except the first."""
        return [key(number * KEYS // self.regions) for number in range(1, self.regions)]

    def next_splits(self, records: Sequence[RegionRecord]) -> list[bytes]:
        """Return the middle one of the missing boundaries of each region that can split now."""
        splits = []
        for record in records:
            end = record.end or b"\xff"
            inside = [each for each in self.boundaries if record.start < each < end]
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
CONTROL = Layout(3, 0, clusters=3)
"""Shows what nine nodes can serve on this machine if they share nothing."""

LAYOUTS = UNSHARDED, Layout(3, 3), Layout(9, 9), CONTROL


class Operation(NamedTuple):
    """One call of an application."""

    kind: Literal["put", "get"]
    key: bytes


class Load(NamedTuple):
    """A mix of puts and gets, with uniformly random keys."""

    title: str
    write_share: float

    def operations(self) -> Iterator[Operation]:
        """Yield the same endless sequence in every run."""
        random = Random(self.title)
        while True:
            number = random.randrange(KEYS)
            is_write = random.random() < self.write_share
            yield Operation("put" if is_write else "get", key(number))


LOADS = {"put": Load("Puts", 1), "get": Load("Gets", 0)}

RUNNING_ORDER = "get", "put"
"""Gets run first, so that they do not pay for flushing the puts."""
