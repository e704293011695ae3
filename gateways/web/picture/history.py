"""The figures of the last minutes, joined from what each node remembers of itself."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from ....messages.client import TraceRow
from .rates import Lag

STEP_MS = 1000
"""The time between two samples of a node; nodes on one machine take theirs together."""


class Sample(NamedTuple):
    """A row of messages/client.py, Samples; a node counts from 0 when it starts."""

    ago_ms: int
    term: int
    leader: int
    applied: int
    writes: int
    reads: int
    answers: int  # of batches of writes, and how long they took in all
    answers_ns: int
    memory: int
    disk: int


class Second(NamedTuple):
    """What is known of one node at one time."""

    name: str
    sample: Sample
    writes_per_s: float
    reads_per_s: float
    write_ms: float | None
    lag_ms: int


def history(
    samples: Mapping[str, Sequence[TraceRow]], names: Mapping[int, str], now_ms: float
) -> list[dict[str, Any]]:
    """A row for each second, oldest first; a node has none from before it was started."""
    told = sorted(
        (-row[0], name, Sample(*before), Sample(*row))
        for name, rows in samples.items()
        for before, row in pairwise(rows)
    )
    lag, newest = Lag(), told[-1][0] if told else 0
    seconds: dict[int, list[Second]] = defaultdict(list)
    for at, name, before, sample in told:
        lag.on_commit(at, sample.applied)
        seconds[round((at - newest) / STEP_MS)].append(
            _second(name, before, sample, lag.of(at, sample.applied))
        )
    return [
        _row(now_ms + newest + place * STEP_MS, nodes, names) for place, nodes in seconds.items()
    ]


def _second(name: str, before: Sample, now: Sample, lag_ms: int) -> Second:
    """The rates between two samples; the count of writes may fall when a snapshot is installed."""
    seconds = (before.ago_ms - now.ago_ms) / 1000
    answers = now.answers - before.answers
    write_ms = (now.answers_ns - before.answers_ns) / answers / 1e6 if answers else None
    writes, reads = max(0, now.writes - before.writes), now.reads - before.reads
    return Second(name, now, writes / seconds, reads / seconds, write_ms, lag_ms)


def _row(at: float, nodes: list[Second], names: Mapping[int, str]) -> dict[str, Any]:
    """One second of the cluster; all nodes apply all writes, so any of them can report these."""
    latest = max(nodes, key=lambda node: (node.sample.term, node.sample.leader))
    leader = names.get(latest.sample.leader)
    told = max(nodes, key=lambda node: (node.name == leader, node.sample.applied))
    return {
        "at": at,
        "term": latest.sample.term,
        "leader": leader,
        "writes_per_s": told.writes_per_s if leader else None,
        "reads_per_s": sum(node.reads_per_s for node in nodes) if leader else None,
        "write_ms": told.write_ms if told.name == leader else None,
        "nodes": {
            node.name: {
                "lag_ms": node.lag_ms,
                "memory": node.sample.memory,
                "disk": node.sample.disk,
            }
            for node in nodes
        },
    }
