"""What a node's counters say about its health and settings, as typed records.

Code that makes a decision reads a `NodeHealth`, because a misspelled counter would look like a
healthy node. Metrics that are only displayed or exported stay in the mapping of counters.

In all these records, None means that the node did not report the value, for example because it
is still bootstrapping. docs/internals/wire.md describes each counter.
"""

from collections.abc import Mapping
from typing import NamedTuple

from .client import PlacementProblems, reported_release
from .remedies import ALARMS

STALL_S = 10
"""For how long writes may be stalled, or missing on a voter, before that is reported."""


class DiskReport(NamedTuple):
    """The state of a node's disk and files."""

    is_hung: bool | None
    is_full: bool | None  # the node refuses new data
    is_exhausted: bool | None  # it cannot even store the leader's entries or snapshot
    has_unknown_file_layout: bool | None
    size_bytes: int | None  # of the file system
    free_bytes: int | None
    file_bytes: int | None  # all of the node's files
    data_bytes: int | None  # the part that counts toward `Settings.quota_bytes`
    unreturned_bytes: int | None  # free inside files that the node cannot shrink by itself
    snapshots_without_room: int | None
    read_wait_percent: int | None
    syncs: int | None  # of the log, since the node started
    syncs_by_bucket: Mapping[int, int]  # see `Durations`


class Settings(NamedTuple):
    """The settings of a node that commands check remotely."""

    election_timeout_ms: int | None
    disk_reserve_bytes: int | None
    key_bytes_max: int | None
    value_bytes_max: int | None
    bytes_per_space: int | None  # 0 means unlimited
    quota_bytes: int | None  # likewise


class Listeners(NamedTuple):
    """What a node serves to the network, and how that is protected."""

    is_on_network: bool | None
    is_encryption_disabled: bool | None
    has_web_page: bool | None
    has_etcd: bool | None
    has_etcd_tls: bool | None
    has_etcd_client_ca: bool | None


class GatewayReport(NamedTuple):
    """The state of a node's etcd gateway. A node without one reports nothing."""

    is_up: bool | None
    state: int | None  # a `GatewayState`, or a value that a later version has added
    certificate_expiry_s: int | None  # a Unix time
    is_certificate_stale: bool | None


class RegionsReport(NamedTuple):
    """The state of the cluster's regions. `total` is None if there is no sharded space."""

    total: int | None
    catalog_version: int | None
    is_balancing: bool | None

    # Only the cluster's leader reports these, once it has had reports from the nodes.
    stores_reporting: int | None
    without_leader: int | None
    short_of_replicas: int | None
    exposed: int | None  # those that the loss of one zone or host would stop
    always_exposed: int | None  # those of them that no placement would protect
    repairs_without_room: int | None


class ReplicationReport(NamedTuple):
    """What has become of the entries of `STALL_S` ago, in the regions that a node leads.

    The system region counts as one of them. Each mapping counts regions, by a voter's node ID.
    """

    stalled_regions: int | None  # those that have not committed their entry, or refuse all users
    stalled_by: Mapping[int, int]  # the voters that lack the entry of a stalled region
    late: Mapping[int, int]  # the voters that lack the entry of a region that is not stalled


class NodeHealth(NamedTuple):
    """Everything in one reading of a node's counters that a decision depends on."""

    version: str | None
    started_s: int | None  # a Unix time
    internal_errors: int | None
    is_superseded: bool | None  # reported only if it is true
    is_address_space_full: bool | None
    busy_percent: int | None  # of the last few seconds
    open_files: int | None
    open_files_max: int | None
    snapshot_bytes_received: int | None
    peer_silences_s: Mapping[int, int]  # of each other voter, by node ID; only a voter reports them

    # The cluster's state, as far as this node has applied the log.
    alarms: tuple[str, ...]  # the names of the active kinds; empty if none was reported
    is_auth_enabled: bool | None
    backup_time_s: int | None  # a Unix time, or 0 if there has been no backup
    restore_revision: int | None

    disk: DiskReport
    settings: Settings
    listeners: Listeners
    gateway: GatewayReport
    regions: RegionsReport
    placement: PlacementProblems  # empty unless the counters came in a `HealthResponse`
    replication: ReplicationReport

    @property
    def is_reported(self) -> bool:
        """Whether anything is known. A node that is down or bootstrapping has no counters."""
        return self != NOT_REPORTED


def health_of(
    counters: Mapping[str, int], placement: PlacementProblems | None = None
) -> NodeHealth:
    """Convert a node's counters, ignoring those that this version does not know."""
    return NodeHealth(
        version=reported_release(counters),
        started_s=counters.get("started_s"),
        internal_errors=counters.get("internal_errors"),
        is_superseded=_flag(counters, "superseded"),
        is_address_space_full=_flag(counters, "address_space_full"),
        busy_percent=counters.get("busy_percent"),
        open_files=counters.get("open_files"),
        open_files_max=counters.get("open_files_max"),
        snapshot_bytes_received=counters.get("snapshot_bytes"),
        peer_silences_s=_numbered(counters, "peer_silence_s_"),
        alarms=tuple(name for name in ALARMS if counters.get(f"alarm_{name.lower()}")),
        is_auth_enabled=_flag(counters, "auth_enabled"),
        backup_time_s=counters.get("backup_time_s"),
        restore_revision=counters.get("restore_revision"),
        disk=_disk(counters),
        settings=_settings(counters),
        listeners=_listeners(counters),
        gateway=_gateway(counters),
        regions=_regions(counters),
        placement=placement or PlacementProblems(),
        replication=_replication(counters),
    )


def _disk(counters: Mapping[str, int]) -> DiskReport:
    return DiskReport(
        is_hung=_flag(counters, "disk_hung"),
        is_full=_flag(counters, "disk_full"),
        is_exhausted=_flag(counters, "disk_exhausted"),
        has_unknown_file_layout=_flag(counters, "unknown_file_layout"),
        size_bytes=counters.get("disk_size_bytes"),
        free_bytes=counters.get("disk_free_bytes"),
        file_bytes=counters.get("disk_bytes"),
        data_bytes=counters.get("data_bytes"),
        unreturned_bytes=counters.get("disk_unreturned_bytes"),
        snapshots_without_room=counters.get("snapshots_without_room"),
        read_wait_percent=counters.get("disk_read_wait_percent"),
        syncs=counters.get("syncs"),
        syncs_by_bucket=_numbered(counters, "syncs_ns_"),
    )


def _settings(counters: Mapping[str, int]) -> Settings:
    return Settings(
        election_timeout_ms=counters.get("election_timeout_ms"),
        disk_reserve_bytes=counters.get("disk_reserve_bytes"),
        key_bytes_max=counters.get("key_bytes_max"),
        value_bytes_max=counters.get("value_bytes_max"),
        bytes_per_space=counters.get("bytes_per_space"),
        quota_bytes=counters.get("quota_bytes"),
    )


def _listeners(counters: Mapping[str, int]) -> Listeners:
    return Listeners(
        is_on_network=_flag(counters, "on_network"),
        is_encryption_disabled=_flag(counters, "encryption_disabled"),
        has_web_page=_flag(counters, "web_page"),
        has_etcd=_flag(counters, "etcd"),
        has_etcd_tls=_flag(counters, "etcd_tls"),
        has_etcd_client_ca=_flag(counters, "etcd_client_ca"),
    )


def _gateway(counters: Mapping[str, int]) -> GatewayReport:
    return GatewayReport(
        is_up=_flag(counters, "etcd_gateway_up"),
        state=counters.get("etcd_gateway_state"),
        certificate_expiry_s=counters.get("etcd_certificate_expiry_s"),
        is_certificate_stale=_flag(counters, "etcd_certificate_stale"),
    )


def _regions(counters: Mapping[str, int]) -> RegionsReport:
    return RegionsReport(
        total=counters.get("regions"),
        catalog_version=counters.get("region_catalog_version"),
        is_balancing=_flag(counters, "region_balance"),
        stores_reporting=counters.get("stores_reporting"),
        without_leader=counters.get("regions_without_leader"),
        short_of_replicas=counters.get("regions_short_of_replicas"),
        exposed=counters.get("regions_exposed"),
        always_exposed=counters.get("regions_always_exposed"),
        repairs_without_room=counters.get("repairs_without_room"),
    )


def _replication(counters: Mapping[str, int]) -> ReplicationReport:
    return ReplicationReport(
        stalled_regions=counters.get("stalled_regions"),
        stalled_by=_numbered(counters, "stalled_by_"),
        late=_numbered(counters, "late_regions_"),
    )


def _flag(counters: Mapping[str, int], name: str) -> bool | None:
    return bool(counters[name]) if name in counters else None


def _numbered(counters: Mapping[str, int], prefix: str) -> dict[int, int]:
    """Return the counters whose name is `prefix` and a number, by that number."""
    suffixes = (name.removeprefix(prefix) for name in counters if name.startswith(prefix))
    return {int(suffix): counters[prefix + suffix] for suffix in suffixes if suffix.isdecimal()}


NOT_REPORTED = health_of({})
"""The health of a node whose counters are unknown."""
