"""The metrics of a node for Prometheus, made of what it tells at its client port.

docs/metrics.md lists them all.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from .. import __version__
from ..messages.client import Status
from .readiness import why_not_ready

Counts = Mapping[str, int]
"""What a node tells, by the names in docs/wire.md and in counts_of_status."""

NS = 1_000_000_000
"""Nanoseconds in a second: counts whose names end with _ns are shown in seconds."""

BUCKETS = range(14, 35)
"""The powers of two of nanoseconds at which a bucket of a histogram ends: 16 us to 17 s."""

ANY = "*"
"""A wildcard at the end of a count's name; the part that it matches becomes the label."""


class Definition(NamedTuple):
    """A metric, and the counts that it shows: one, or one for each value of its label."""

    name: str
    help: str
    counts: str | Mapping[str, str]
    label: str = ""


NODE = Definition(
    "kvorum_node_info",
    "Always 1. Its labels are the names of the cluster and of the node, and Kvorum's version.",
    "",
    "cluster, name, version",
)

COUNTERS = (
    Definition("kvorum_writes_total", "Writes that the node has applied.", "operations"),
    Definition("kvorum_reads_total", "Reads that the node has answered.", "reads"),
    Definition(
        "kvorum_refused_total",
        "Requests that the node has refused: their clients ask again, mostly another node.",
        "refused_*",
        "reason",
    ),
    Definition("kvorum_log_entries_total", "Entries that the node has written.", "entries"),
    Definition(
        "kvorum_snapshot_received_bytes_total",
        "What the node has received of the state of a leader: it was far behind, or is new.",
        "snapshot_bytes",
    ),
    Definition(
        "kvorum_actor_busy_seconds_total",
        "Time that an actor has worked. If it works nearly all the time, it is the bottleneck.",
        {"kvserver": "kvserver_busy_ns", "raft": "raft_busy_ns"},
        "actor",
    ),
    Definition("process_cpu_seconds_total", "CPU time of the node's process.", "cpu_ns"),
)

GAUGES = (
    Definition("kvorum_ready", "1 if the node can serve clients, as /ready says.", "ready"),
    Definition("kvorum_raft_is_leader", "1 if the node leads.", "is_leader"),
    Definition("kvorum_raft_has_leader", "1 if the node knows a leader.", "has_leader"),
    Definition("kvorum_raft_term", "The latest term that the node knows.", "term"),
    Definition("kvorum_raft_voters", "Voters of the cluster, as the node knows it.", "voters"),
    Definition("kvorum_raft_learners", "Learners, which follow and do not vote yet.", "learners"),
    Definition("kvorum_raft_last_index", "Index of the last entry in the node's log.", "last"),
    Definition("kvorum_raft_commit_index", "Index of the last committed entry.", "committed"),
    Definition("kvorum_raft_applied_index", "Index of the last applied entry.", "applied"),
    Definition(
        "kvorum_raft_behind_entries",
        "Entries that a node does not have yet, by its id; only the leader knows.",
        "behind_*",
        "node",
    ),
    Definition("kvorum_revision", "The revision of the store.", "revision"),
    Definition("kvorum_sessions", "Open sessions; a client that writes has one.", "sessions"),
    Definition("kvorum_leases", "Leases that have not ended.", "leases"),
    Definition("kvorum_watches", "Watches that wait on the node for a change.", "watches"),
    Definition("kvorum_spaces", "Spaces, with the one that is always there.", "spaces"),
    Definition(
        "kvorum_waiting_write_bytes",
        "Size of the writes that wait for their answer.",
        "waiting_write_bytes",
    ),
    Definition(
        "kvorum_waiting_requests",
        "Requests that wait: reads until the node may answer them, others until there is a leader.",
        {"read": "waiting_reads", "leader": "waiting_for_leader"},
        "kind",
    ),
    Definition("kvorum_disk_full", "1 if the node refuses writes: its disk is full.", "disk_full"),
    Definition("kvorum_disk_used_bytes", "Size of the node's files on the disk.", "disk_bytes"),
    Definition("kvorum_disk_free_bytes", "Free space of their file system.", "disk_free_bytes"),
    Definition("kvorum_disk_size_bytes", "Size of their file system.", "disk_size_bytes"),
    Definition("process_resident_memory_bytes", "Memory of the node's process.", "memory_bytes"),
    Definition("process_open_fds", "Open files and sockets of the process.", "open_files"),
    Definition(
        "process_start_time_seconds",
        "When the process started, in seconds since 1970.",
        "started_s",
    ),
)

HISTOGRAMS = (
    Definition(
        "kvorum_write_seconds",
        "Time from the arrival of a write at the leader until it is answered.",
        "batch_answers",
    ),
    Definition(
        "kvorum_write_stage_seconds",
        "The parts of that time: wait for the batch before, commit, apply, answer.",
        {
            "wait": "batch_waits",
            "commit": "batches",
            "apply": "batch_applies",
            "answer": "batch_replies",
        },
        "stage",
    ),
    Definition(
        "kvorum_raft_commit_seconds",
        "Time from the moment when the leader appends an entry until a majority has written it.",
        "commits",
    ),
    Definition(
        "kvorum_log_write_seconds",
        "Time until an entry is durable in the node's own log.",
        "writes",
    ),
    Definition("kvorum_log_sync_seconds", "The part of that time that the disk takes.", "syncs"),
)


def exposition(status: Status, counts: Counts, accept: str) -> tuple[str, bytes]:
    """The content type and the metrics, in the format that fits the header Accept.

    A node that does not take part yet has counted nothing.
    """
    encode, content_type = choose_encoder(accept)
    node = status.cluster, status.name, __version__
    return content_type, encode(NodeMetrics(node, {**counts_of_status(status), **counts}))


def counts_of_status(status: Status) -> Counts:
    """What the metrics show of a status."""
    kinds = [kind for kind, _ in status.members]
    return {
        "ready": not why_not_ready(status),
        "is_leader": status.role == "leader",
        "has_leader": status.leader != 0,
        "term": status.term,
        "voters": kinds.count("voter"),
        "learners": kinds.count("learner"),
        "last": status.last_index,
        "committed": status.commit_index,
        "applied": status.applied_index,
    }


class NodeMetrics(Collector):
    """All metrics of a node at one moment, as prometheus_client wants them."""

    def __init__(self, node: tuple[str, str, str], counts: Counts) -> None:
        self._node = node
        self._counts = counts

    def collect(self) -> Iterator[Metric]:
        """Every metric; some have no value yet."""
        info = GaugeMetricFamily(*NODE[:2], labels=_labels(NODE))
        info.add_metric(self._node, 1)
        yield info
        for definition in COUNTERS:
            yield self._fill(CounterMetricFamily, definition)
        for definition in GAUGES:
            yield self._fill(GaugeMetricFamily, definition)
        for definition in HISTOGRAMS:
            histogram = HistogramMetricFamily(*definition[:2], labels=_labels(definition))
            for labels, name in self._series(definition):
                total_s = self._counts[f"{name}_ns"] / NS
                histogram.add_metric(labels, self._buckets(name), total_s)
            yield histogram

    def _fill(
        self, kind: type[CounterMetricFamily | GaugeMetricFamily], definition: Definition
    ) -> Metric:
        family = kind(*definition[:2], labels=_labels(definition))
        for labels, name in self._series(definition):
            unit = NS if name.endswith("_ns") else 1
            family.add_metric(labels, self._counts[name] / unit)
        return family

    def _series(self, definition: Definition) -> Iterator[tuple[list[str], str]]:
        """The values of the label, and the count for each."""
        counts = definition.counts
        if isinstance(counts, Mapping):
            yield from (([value], name) for value, name in counts.items() if name in self._counts)
        elif counts.endswith(ANY):
            start = counts.removesuffix(ANY)
            found = sorted(name for name in self._counts if name.startswith(start))
            yield from (([name.removeprefix(start)], name) for name in found)
        elif counts in self._counts:
            yield [], counts

    def _buckets(self, name: str) -> list[tuple[str, float]]:
        """The buckets of a histogram: how many durations were at most so many seconds."""
        so_far = sum(self._counts.get(f"{name}_ns_{n}", 0) for n in range(BUCKETS.start))
        found: list[tuple[str, float]] = []
        for n in BUCKETS:
            so_far += self._counts.get(f"{name}_ns_{n}", 0)
            found.append((str(2**n / NS), so_far))
        return [*found, ("+Inf", self._counts[name])]


def _labels(definition: Definition) -> list[str]:
    return definition.label.split(", ") if definition.label else []
