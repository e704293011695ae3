"""A node's metrics under the names that etcd's dashboard and alerts use.

See docs/guides/applications/etcd.md.
"""

from collections.abc import Iterator

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from ....client import Status
from ....messages.health import NodeHealth, health_of
from ...metrics import Counters, Definition, NodeMetrics, add_durations
from ..version import MINOR_VERSION, SERVER_VERSION

DISK_HISTOGRAMS = (
    Definition("etcd_disk_wal_fsync_duration_seconds", "Time to write and sync the log.", "syncs"),
    Definition("etcd_disk_backend_commit_duration_seconds", "Time to flush the state.", "flushes"),
)

COUNTERS = (
    Definition("etcd_server_leader_changes_seen_total", "Terms with a leader.", "leader_changes"),
    Definition("etcd_mvcc_put_total", "Puts applied by this member.", "puts"),
    Definition("etcd_mvcc_delete_total", "Deletes applied by this member.", "deletes"),
)

GAUGES = (
    Definition("etcd_debugging_mvcc_current_revision", "The current revision.", "revision"),
    Definition("etcd_debugging_mvcc_compact_revision", "The compacted revision.", "compacted"),
    Definition("etcd_debugging_mvcc_watcher_total", "Watches open on this member.", "watches"),
    Definition("process_max_fds", "The limit on open file descriptors.", "open_files_max"),
)

PEER_COUNTERS = (
    Definition("etcd_network_peer_sent_bytes_total", "Raft bytes sent.", "peer_sent_bytes", "To"),
    Definition(
        "etcd_network_peer_received_bytes_total",
        "Raft bytes received.",
        "peer_received_bytes",
        "From",
    ),
    Definition(
        "etcd_network_peer_sent_failures_total",
        "Failed sends to a member.",
        "peer_send_failures",
        "To",
    ),
)


def has_leader(leader: int) -> Metric:
    """Return a metric that is exported even without a node. `leader` is an ID, or 0."""
    return GaugeMetricFamily("etcd_server_has_leader", "1 if a leader is known.", bool(leader))


def version_metrics() -> Iterator[Metric]:
    """Yield the version of etcd that the gateway reports."""
    for kind, version in (("server", SERVER_VERSION), ("cluster", MINOR_VERSION)):
        label = f"{kind}_version"
        family = GaugeMetricFamily(f"etcd_{label}", "The version of etcd's API.", labels=[label])
        family.add_metric([version], 1)
        yield family


def member_metrics(status: Status, counters: Counters) -> Iterator[Metric]:
    """Yield a node's metrics under both Kvorum's and etcd's names. `counters` may be empty."""
    yield from NodeMetrics(status, counters).collect()
    yield has_leader(status.leader)
    for name, description, value in (
        ("etcd_server_is_leader", "1 on the leader.", status.role == "leader"),
        ("etcd_server_is_learner", "1 on a learner.", ("learner", status.node) in status.members),
        ("etcd_server_proposals_committed_total", "The commit index.", status.commit_index),
        ("etcd_server_proposals_applied_total", "The applied index.", status.applied_index),
        ("etcd_debugging_mvcc_keys_total", "The number of keys.", status.keys),
    ):
        yield GaugeMetricFamily(name, description, value)
    if counters:
        for family, definitions in ((CounterMetricFamily, COUNTERS), (GaugeMetricFamily, GAUGES)):
            for name, description, source, _ in definitions:
                if source in counters:  # the node may run another version
                    yield family(name, description, counters[str(source)])
        yield from _storage_metrics(counters)
        yield from _peer_metrics(counters)


def size_and_quota(health: NodeHealth) -> tuple[int, int]:
    """Return the size of a node's data, and the size that it may reach, or 0 if that is unknown."""
    size = health.disk.data_bytes or 1  # tools divide by it
    free = health.disk.free_bytes
    return size, health.settings.quota_bytes or (0 if free is None else size + free)


def _storage_metrics(counters: Counters) -> Iterator[Metric]:
    size, quota = size_and_quota(health_of(counters))
    # A difference between the two would make an alert ask for Defragment, which is automatic.
    for name in ("etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"):
        yield GaugeMetricFamily(name, "Size of the data that counts toward the quota.", size)
    if quota:
        yield GaugeMetricFamily(
            "etcd_server_quota_backend_bytes",
            "The quota, or else the size at which the data would fill the disk.",
            quota,
        )
    for name, description, source, _ in DISK_HISTOGRAMS:
        histogram = HistogramMetricFamily(name, description)
        add_durations(histogram, [], counters, str(source))
        yield histogram


def _peer_metrics(counters: Counters) -> Iterator[Metric]:
    prefix = "peer_sent_bytes_"
    peers = [int(name.removeprefix(prefix)) for name in counters if name.startswith(prefix)]
    for name, description, source, label in PEER_COUNTERS:
        family = CounterMetricFamily(name, description, labels=[label])
        for peer in peers:
            family.add_metric([f"{peer:x}"], counters[f"{source}_{peer}"])
        yield family
    round_trips = HistogramMetricFamily(
        "etcd_network_peer_round_trip_time_seconds",
        "Time from a heartbeat to its reply, measured by the leader.",
        labels=["To"],
    )
    for peer in peers:
        add_durations(round_trips, [f"{peer:x}"], counters, f"peer_round_trips_{peer}")
    yield round_trips
