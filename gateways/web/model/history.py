"""Replication lag for the page's graphs, and their metrics for the last ten minutes."""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from ....client.admin.trace import TraceRow

SAMPLE_INTERVAL_MS = 1000

COMMITS_MAX = 600
"""How many samples of the leader's commit index are kept for measuring replication lag.

At ten samples per second they cover one minute, which is the longest lag that can be reported.
"""


class _Commit(NamedTuple):
    at: int
    log_index: int


class LagTracker:
    """Measures replication lag in time, by remembering when the leader committed each index."""

    def __init__(self) -> None:
        self._commits: deque[_Commit] = deque(maxlen=COMMITS_MAX)

    def on_commit(self, now: int, index: int) -> None:
        """Record the leader's current commit index."""
        if not self._commits or index > self._commits[-1].log_index:
            self._commits.append(_Commit(now, index))

    def lag(self, now: int, applied: int) -> int:
        """Return the age of the oldest committed entry that a node has not yet applied.

        `applied` is the node's applied index. The result has the same time unit as `now`.
        """
        missed = bisect_right(self._commits, applied, key=lambda commit: commit.log_index)
        return max(0, now - self._commits[missed].at) if missed < len(self._commits) else 0


class Sample(NamedTuple):
    """A node's metrics, sampled once a second. Counters are totals since the node started."""

    ago_ms: int
    term: int
    leader: int
    applied: int
    writes: int
    reads: int
    batches: int  # completed write batches
    batches_ns: int  # their total latency
    memory: int
    disk: int
    leader_writes: int | None = None  # only if there are sharded spaces


class _NodeMetrics(NamedTuple):
    name: str
    sample: Sample
    writes_per_s: float
    reads_per_s: float
    write_ms: float | None
    lag_ms: int


def history(
    samples: Mapping[str, Sequence[TraceRow]], names: Mapping[int, str], now_ms: float
) -> list[dict[str, Any]]:
    """Merge the nodes' metrics into one chart row per second, oldest first.

    Args:
        samples: A mapping from node name to that node's samples.
        names: A mapping from node ID to name.
        now_ms: The Unix time at which the samples were read.
    """
    intervals = sorted(
        (-after.ago_ms, name, before, after)
        for name, rows in samples.items()
        for before, after in pairwise(Sample(*row) for row in rows)
    )
    tracker, newest = LagTracker(), max((at for at, *_ in intervals), default=0)
    by_second: dict[int, list[_NodeMetrics]] = defaultdict(list)
    for at, name, before, after in intervals:
        tracker.on_commit(at, after.applied)
        metrics = _node_metrics(name, before, after, tracker.lag(at, after.applied))
        by_second[round((at - newest) / SAMPLE_INTERVAL_MS)].append(metrics)
    return [
        _cluster_row(now_ms + newest + second * SAMPLE_INTERVAL_MS, nodes, names)
        for second, nodes in by_second.items()
    ]


def _node_metrics(name: str, before: Sample, after: Sample, lag_ms: int) -> _NodeMetrics:
    seconds = (before.ago_ms - after.ago_ms) / 1000
    batches = after.batches - before.batches
    write_ms = (after.batches_ns - before.batches_ns) / batches / 1e6 if batches else None
    writes = max(0, after.writes - before.writes)
    if after.leader_writes is not None and before.leader_writes is not None:
        writes = after.leader_writes - before.leader_writes
    reads = after.reads - before.reads
    return _NodeMetrics(name, after, writes / seconds, reads / seconds, write_ms, lag_ms)


def _cluster_row(at: float, nodes: list[_NodeMetrics], names: Mapping[int, str]) -> dict[str, Any]:
    latest = max(nodes, key=lambda node: (node.sample.term, node.sample.leader))
    leader = names.get(latest.sample.leader)
    # Every node applies every write, so a follower can stand in for a dead leader.
    source = max(nodes, key=lambda node: (node.name == leader, node.sample.applied))
    writes = source.writes_per_s if leader else None
    reads = sum(node.reads_per_s for node in nodes)
    write_ms = source.write_ms if source.name == leader else None
    is_sharded = all(node.sample.leader_writes is not None for node in nodes)
    if is_sharded:
        writes = sum(node.writes_per_s for node in nodes)
        write_ms = max((node.write_ms for node in nodes if node.write_ms), default=None)
    return {
        "at": at,
        "term": latest.sample.term,
        "leader": leader,
        "writes_per_s": writes,
        "reads_per_s": reads if leader or is_sharded else None,
        "write_ms": write_ms,
        "nodes": {
            node.name: {
                "lag_ms": node.lag_ms,
                "memory": node.sample.memory,
                "disk": node.sample.disk,
            }
            for node in nodes
        },
    }
