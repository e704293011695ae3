"""Converts a node's status and counters to Prometheus metrics.

docs/reference/metrics.md lists them.

The actors keep plain integers, which are converted only for a scrape. Recording a value in a
`prometheus_client` histogram would take about 20 times as long.
"""

import time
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
from ..client import Status
from ..client.admin.problems import ETCD_READINESS
from ..messages.health import NodeHealth, health_of
from ..messages.remedies import ALARMS
from .readiness import readiness_problem

Counters = Mapping[str, int]
"""Maps counter names to values.

It has those in docs/internals/wire.md, and those derived from the node's status.
"""

NS = 1_000_000_000
"""Nanoseconds per second. Counters whose names end in _ns are exported in seconds."""

BUCKETS = range(14, 35)
"""The histogram buckets. Bucket n has an upper bound of 2**n nanoseconds, from 16 us to 17 s."""

WILDCARD = "*"
"""A wildcard at the end of a counter name. The matched suffix becomes the label value."""


class Definition(NamedTuple):
    """A Prometheus metric and the node counters it is computed from."""

    name: str
    help: str
    source: str | Mapping[str, str]  # a counter name or pattern, or label value -> counter
    label: str = ""  # label names, separated by ", "


NODE = Definition(
    "kvorum_node_info",
    "Always 1. The labels give the cluster name, node name and Kvorum version.",
    "",
    "cluster, name, version",
)

COUNTERS = (
    Definition("kvorum_writes_total", "Writes applied by this node.", "operations"),
    Definition("kvorum_reads_total", "Reads served by this node.", "reads"),
    Definition(
        "kvorum_refused_total",
        "Requests rejected by this node. Clients usually retry them on another node.",
        "refused_*",
        "reason",
    ),
    Definition(
        "kvorum_expelled_connections_total",
        "Client connections closed for flooding the node or sending malformed requests.",
        "expelled_connections",
    ),
    Definition(
        "kvorum_internal_errors_total",
        "Bugs that failed a request or a periodic task, without stopping the node.",
        "internal_errors",
    ),
    Definition(
        "kvorum_audit_records_lost_total",
        "Audit records that were not written, because of a bug or a disk that stayed full.",
        "audit_records_lost",
    ),
    Definition("kvorum_log_entries_total", "Entries written to the Raft log.", "entries"),
    Definition(
        "kvorum_snapshot_received_bytes_total",
        "Snapshot bytes received from a leader.",
        "snapshot_bytes",
    ),
    Definition(
        "kvorum_verifications_total", "Completed checks of all stored data.", "verifications"
    ),
    Definition("kvorum_verified_bytes_total", "Stored data checked for damage.", "verified_bytes"),
    Definition(
        "kvorum_etcd_gateway_outages_total",
        "Times the etcd gateway stopped serving.",
        "etcd_gateway_outages",
    ),
    Definition("kvorum_repairs_total", "Times the node replaced its damaged data.", "repairs"),
    Definition(
        "kvorum_actor_busy_seconds_total",
        "Time each actor spent working. A rate near 1 means that the actor is the bottleneck.",
        {"kvserver": "kvserver_busy_ns", "raft": "raft_busy_ns"},
        "actor",
    ),
    Definition("process_cpu_seconds_total", "CPU time used by the process.", "cpu_ns"),
)

CERTIFICATE_GAUGES = (
    Definition(
        "kvorum_etcd_certificate_expiry_timestamp_seconds",
        "When the certificate that the etcd gateway serves expires, as a Unix time.",
        "etcd_certificate_expiry_s",
    ),
    Definition(
        "kvorum_etcd_certificate_stale",
        "1 if the etcd gateway keeps its old certificate because the new files are unusable.",
        "etcd_certificate_stale",
    ),
)

GAUGES = (
    Definition(
        "kvorum_ready", "1 if the node can serve native clients: /readyz?exclude=etcd.", "ready"
    ),
    Definition("kvorum_raft_is_leader", "1 if this node is the leader.", "is_leader"),
    Definition("kvorum_raft_has_leader", "1 if this node knows of a leader.", "has_leader"),
    Definition(
        "kvorum_leader_reachable",
        "1 if the leader's client port accepts and answers this follower. Absent on the leader.",
        "leader_reachable",
    ),
    Definition(
        "kvorum_voter_silence_seconds",
        "For how long another voter has not answered this one. `pair` has both node IDs.",
        "pair_silence_s_*",
        "pair",
    ),
    Definition("kvorum_raft_term", "Current Raft term.", "term"),
    Definition("kvorum_raft_voters", "Number of voting members.", "voters"),
    Definition("kvorum_raft_learners", "Number of learners (non-voting members).", "learners"),
    Definition("kvorum_raft_last_index", "Index of the last log entry.", "last"),
    Definition("kvorum_raft_commit_index", "Index of the last committed entry.", "committed"),
    Definition("kvorum_raft_applied_index", "Index of the last applied entry.", "applied"),
    Definition(
        "kvorum_raft_behind_entries",
        "Entries not yet replicated to each follower, by node ID. Reported by the leader only.",
        "behind_*",
        "node",
    ),
    Definition(
        "kvorum_raft_stalled_regions",
        "Regions led by this node, including the system region, whose writes are stalled.",
        "stalled_regions",
    ),
    Definition(
        "kvorum_raft_late_regions",
        "Regions led by this node in which a voter is late, by node ID. Absent if there are none.",
        "late_regions_*",
        "node",
    ),
    Definition(
        "kvorum_fatal_domains",
        "Zones and hosts whose loss would make keys unavailable. Reported by the leader only.",
        "fatal_domains",
    ),
    Definition("kvorum_revision", "Current revision of the store.", "revision"),
    Definition("kvorum_sessions", "Open sessions. Each client that writes has one.", "sessions"),
    Definition("kvorum_leases", "Active leases.", "leases"),
    Definition("kvorum_watches", "Watches waiting for a change on this node.", "watches"),
    Definition("kvorum_spaces", "Number of spaces, including the default space.", "spaces"),
    Definition(
        "kvorum_waiting_write_bytes", "Total size of the writes in progress.", "waiting_write_bytes"
    ),
    Definition(
        "kvorum_waiting_requests",
        "Queued requests: reads waiting to be served, and requests waiting for a leader.",
        {"read": "waiting_reads", "leader": "waiting_for_leader"},
        "kind",
    ),
    Definition(
        "kvorum_alarm_active",
        "1 if such an alarm is active. During NOSPACE, writes that add data are refused.",
        {name: f"alarm_{name.lower()}" for name in ALARMS},
        "alarm",
    ),
    Definition(
        "kvorum_restore_unfinished",
        "1 if no keys are served, because a restore or an import has not finished.",
        "restore_unfinished",
    ),
    Definition(
        "kvorum_data_bytes",
        "Size of the unsharded data and its history, which counts toward the quota.",
        "data_bytes",
    ),
    Definition("kvorum_quota_bytes", "storage.quota_bytes, or 0 without a quota.", "quota_bytes"),
    Definition("kvorum_disk_full", "1 if writes are rejected for lack of disk space.", "disk_full"),
    Definition(
        "kvorum_disk_hung", "1 if a read or write of the node's data does not finish.", "disk_hung"
    ),
    Definition(
        "kvorum_disk_read_wait_percent",
        "Share of about the last ten seconds in which a request was waiting for a disk read.",
        "disk_read_wait_percent",
    ),
    Definition("kvorum_disk_used_bytes", "Disk space used by the node's data.", "disk_bytes"),
    Definition("kvorum_disk_free_bytes", "Free space on the data file system.", "disk_free_bytes"),
    Definition("kvorum_disk_size_bytes", "Size of the data file system.", "disk_size_bytes"),
    Definition(
        "kvorum_backup_timestamp_seconds",
        "Start of the cluster's last successful backup as a Unix time, or 0 if there is none.",
        "backup_time_s",
    ),
    Definition(
        "kvorum_backup_age_seconds",
        "Age of the cluster's last successful backup. Absent if there is none.",
        "backup_age_s",
    ),
    Definition(
        "kvorum_etcd_gateway_up",
        "1 if the etcd gateway serves. Absent if there is none.",
        "etcd_gateway_up",
    ),
    *CERTIFICATE_GAUGES,
    Definition("process_resident_memory_bytes", "Resident memory of the process.", "memory_bytes"),
    Definition("process_open_fds", "Open file descriptors.", "open_files"),
    Definition("process_start_time_seconds", "Process start time as a Unix time.", "started_s"),
)

REGION_COUNTERS = (
    Definition(
        "kvorum_leader_writes_total",
        "Writes applied by this node as the leader of a region, including the system region.",
        "leader_operations",
    ),
    Definition(
        "kvorum_region_splits_total",
        "Splits completed while this node led the system region.",
        "region_splits",
    ),
    Definition(
        "kvorum_region_merges_total",
        "Merges completed while this node led the system region.",
        "region_merges",
    ),
    Definition(
        "kvorum_region_peers_created_total",
        "Replicas created on this node, for new spaces, splits, merges and moves.",
        "region_peers_created",
    ),
    Definition(
        "kvorum_region_peers_deleted_total",
        "Replicas deleted from this node.",
        "region_peers_deleted",
    ),
)

REGION_GAUGES = (
    Definition("kvorum_regions", "Regions in the cluster, excluding sealed ones.", "regions"),
    Definition(
        "kvorum_regions_without_leader",
        "Regions in the cluster that have no leader. Reported by the system region's leader only.",
        "regions_without_leader",
    ),
    Definition(
        "kvorum_regions_short_of_replicas",
        "Regions with too few running voters. Reported by the system region's leader only.",
        "regions_short_of_replicas",
    ),
    Definition(
        "kvorum_regions_indivisible",
        "Regions led by this node that exceed region_bytes_max, but hold only one shard key.",
        "regions_indivisible",
    ),
    Definition(
        "kvorum_region_peers",
        "Replicas on this node, including sealed and damaged ones.",
        "region_peers",
    ),
    Definition("kvorum_region_leaders", "Regions led by this node.", "region_leaders"),
    Definition(
        "kvorum_region_peers_without_leader",
        "Replicas on this node that know of no leader.",
        "region_peers_without_leader",
    ),
    Definition(
        "kvorum_region_peers_damaged",
        "Replicas on this node that have damaged data and await replacement.",
        "region_peers_damaged",
    ),
    Definition(
        "kvorum_region_bytes",
        "Size of the current keys and values in this node's replicas.",
        "region_bytes",
    ),
    Definition("kvorum_region_keys", "Keys in this node's replicas.", "region_keys"),
    Definition(
        "kvorum_region_sessions",
        "Open sessions in the regions led by this node. A client has one per region it writes to.",
        "region_sessions",
    ),
)
"""The region gauges. Like `REGION_COUNTERS`, they are exported only if a sharded space exists."""

HISTOGRAMS = (
    Definition(
        "kvorum_read_seconds",
        "Latency of read requests, from request to response. Each page of a scan is one request.",
        "read_answers",
    ),
    Definition(
        "kvorum_write_seconds",
        "Write latency on the leader, from request to response.",
        "batch_answers",
    ),
    Definition(
        "kvorum_write_stage_seconds",
        "Write latency by stage: wait (for the previous batch), commit, apply and respond.",
        {
            "wait": "batch_waits",
            "commit": "batches",
            "apply": "batch_applies",
            "respond": "batch_replies",
        },
        "stage",
    ),
    Definition(
        "kvorum_raft_commit_seconds",
        "Time from the leader appending an entry until a quorum has persisted it.",
        "commits",
    ),
    Definition(
        "kvorum_log_write_seconds",
        "Time to persist entries to the local log, including queueing.",
        "writes",
    ),
    Definition("kvorum_log_sync_seconds", "Time the disk takes for each log write.", "syncs"),
)


def exposition(status: Status | None, counters: Counters, accept: str) -> tuple[str, bytes]:
    """Render a node's metrics, and return the content type and the body.

    Args:
        status: The node's status, or None if a bug keeps it from reporting that.
        counters: The node's counters. Empty while it is bootstrapping.
        accept: The request's Accept header, which selects the exposition format.
    """
    encode, content_type = choose_encoder(accept)
    return content_type, encode(NodeMetrics(status, counters))


def certificate_metrics(counters: Counters) -> Iterator[Metric]:
    """Yield the metrics of an etcd gateway's certificate, if `counters` describe one."""
    for definition in CERTIFICATE_GAUGES:
        value = counters.get(str(definition.source))
        if value is not None:
            yield GaugeMetricFamily(definition.name, definition.help, value)


def _status_counters(status: Status, health: NodeHealth) -> Counters:
    kinds = [kind for kind, _ in status.members]
    # Both voters use the same label, so that an alert can require the reports of both.
    silences = {
        f"pair_silence_s_{min(status.node, peer)}-{max(status.node, peer)}": seconds
        for peer, seconds in health.peer_silences_s.items()
    }
    return silences | {
        # The alerts count the ready nodes towards the quorum, which needs no gateway.
        "ready": not readiness_problem(status, health, excluded=[ETCD_READINESS]),
        "is_leader": status.role == "leader",
        "has_leader": status.leader != 0,
        "restore_unfinished": status.importing != 0,
        "term": status.term,
        "voters": kinds.count("voter"),
        "learners": kinds.count("learner"),
        "last": status.last_index,
        "committed": status.commit_index,
        "applied": status.applied_index,
    }


class NodeMetrics(Collector):
    """A Prometheus collector for one reading of a node's status and counters."""

    def __init__(self, status: Status | None, counters: Counters) -> None:
        self._status = status
        self._health = health_of(counters)
        derived = _status_counters(status, self._health) if status else {}
        self._counters = {**derived, **counters}
        if backup_time_s := self._health.backup_time_s:
            self._counters["backup_age_s"] = max(0, int(time.time()) - backup_time_s)

    def collect(self) -> Iterator[Metric]:
        """Yield every metric. A metric has no samples if the node did not report its counter."""
        info = GaugeMetricFamily(NODE.name, NODE.help, labels=_labels(NODE))
        if self._status:
            info.add_metric((self._status.cluster, self._status.name, __version__), 1)
        yield info
        has_regions = self._health.regions.total is not None
        counters = COUNTERS + REGION_COUNTERS if has_regions else COUNTERS
        gauges = GAUGES + REGION_GAUGES if has_regions else GAUGES
        for definition in counters:
            yield self._fill(CounterMetricFamily, definition)
        for definition in gauges:
            yield self._fill(GaugeMetricFamily, definition)
        for definition in HISTOGRAMS:
            histogram = HistogramMetricFamily(
                definition.name, definition.help, labels=_labels(definition)
            )
            for labels, name in self._series(definition):
                add_durations(histogram, labels, self._counters, name)
            yield histogram

    def _fill(
        self, kind: type[CounterMetricFamily | GaugeMetricFamily], definition: Definition
    ) -> Metric:
        family = kind(definition.name, definition.help, labels=_labels(definition))
        for labels, name in self._series(definition):
            unit = NS if name.endswith("_ns") else 1
            family.add_metric(labels, self._counters[name] / unit)
        return family

    def _series(self, definition: Definition) -> Iterator[tuple[list[str], str]]:
        """Yield `(label values, name of the node counter)` for each time series of a metric."""
        source = definition.source
        if isinstance(source, Mapping):
            for label, name in source.items():
                if name in self._counters:
                    yield [label], name
        elif source.endswith(WILDCARD):
            prefix = source.removesuffix(WILDCARD)
            names = sorted(name for name in self._counters if name.startswith(prefix))
            for name in names:
                yield [name.removeprefix(prefix)], name
        elif source in self._counters:
            yield [], source


def add_durations(
    histogram: HistogramMetricFamily, labels: list[str], counters: Counters, name: str
) -> None:
    """Add the histogram that `counters` reports under `name` as one series."""
    cumulative = sum(counters.get(f"{name}_ns_{n}", 0) for n in range(BUCKETS.start))
    buckets: list[tuple[str, float]] = []
    for n in BUCKETS:
        cumulative += counters.get(f"{name}_ns_{n}", 0)
        buckets.append((str(2**n / NS), cumulative))
    histogram.add_metric(labels, [*buckets, ("+Inf", counters[name])], counters[f"{name}_ns"] / NS)


def _labels(definition: Definition) -> list[str]:
    return definition.label.split(", ") if definition.label else []
