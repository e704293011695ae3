"""The checks of `kvorum doctor`, which find problems in a cluster and say how to fix them.

They evaluate a `Survey`, the facts collected from the nodes and this host.
docs/guides/operations/doctor.md lists the thresholds.
"""

import math
import os
import shlex
import socket
import stat
import time
from collections.abc import Callable, Iterator, Mapping
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ... import __version__
from ...actors.node.limits import DESCRIPTORS_MIN
from ...client import Status
from ...client.admin.monitor import SILENT
from ...client.admin.problems import (
    DISK_EXHAUSTED,
    DISK_FULL,
    INTERNAL_ERRORS,
    SUPERSEDED,
    describe_expiry,
    unreachable_leader_problem,
)
from ...config import Config, ConfigError
from ...config.raft import raft_config
from ...messages import remedies
from ...messages.health import NOT_REPORTED, Listeners, NodeHealth
from ...net.keys import FILE as KEY_FILE
from ...net.keys import read_key
from ...platforms.descriptors import DESCRIPTORS_RESERVED
from ..status.regions import LOST_QUORUM_ADVICE
from ..status.survival import survival
from .layout import Layout
from .survey import NodeFacts, Survey

GIB = 2**30

SYNC_MS_TYPICAL_MAX = 10
SYNCS_MIN = 10
ROUND_TRIPS_PER_TIMEOUT = 10
DESCRIPTORS_ADVISED = 4_096
CLOCK_SKEW_S_MAX = 300
QUOTA_PERCENT_MAX = 80  # as in the alert KvorumQuotaAlmostReached

CLUSTER, THIS_HOST = "cluster", "this host"


class Result(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    FAILED = "failed"
    SKIPPED = "skipped"


OK, WARNING, FAILED, SKIPPED = Result


class Finding(NamedTuple):
    """The outcome of one check of one node, this host or the cluster."""

    check: str
    subject: str
    result: Result
    detail: str
    fix: str = ""


def diagnose(survey: Survey, backup_age_s_max: float) -> list[Finding]:
    """Run all `kvorum doctor` checks on the facts that were collected about a cluster."""
    findings = [
        *(_node(survey, node) for node in survey.nodes if not node.failed_entry),
        _leader(survey),
        *_cluster_problems(survey),
        *_regions(survey),
        *_room_for_copies(survey),
        *_survival(survey),
        *_speed(survey),
        *_disk_reads(survey),
        *_peers(survey),
        *_fsync(survey),
        *_processor(survey),
        *_free_space(survey),
        *_quota(survey),
        *_unreturned_space(survey),
        *_room_for_replicas(survey),
        *_descriptors(survey),
        _versions(survey),
        *_access(survey),
        *_certificates(survey),
        *_key_files(survey),
        _backup(survey, backup_age_s_max),
    ]
    # A check must not also pass for a node that reports a problem with it.
    problems = list(_reported_problems(survey))
    failed = {(each.check, each.subject) for each in problems}
    others = [
        each
        for each in findings
        if each.result is not OK or (each.check, each.subject) not in failed
    ]
    return problems + others


def _reported_problems(survey: Survey) -> Iterator[Finding]:
    for node in survey.nodes:
        for problem in node.problems:
            result = WARNING if problem.is_warning else FAILED
            yield Finding(problem.check, node.name, result, problem.detail, problem.fix)


def _node(survey: Survey, node: NodeFacts) -> Finding:
    finding = partial(Finding, "node", node.name)
    if node.report:
        return _running_node(survey, node, node.report.status)
    if node.incompatibility:
        fix = "Use the same version of Kvorum for this command and the node."
        return finding(FAILED, node.incompatibility, fix)
    if node.is_foreign:
        fix = "Check --config, --data and --endpoints, or stop that process."
        return finding(FAILED, node.reason, fix)
    if not survey.can_connect and not (node.is_local and survey.is_new):
        return finding(SKIPPED, f"cannot connect without {KEY_FILE} or security.public_key")
    if node.is_silent and (node.is_member or node.has_data or not node.is_local):
        fix = (
            "Check whether its host is overloaded or paused, or its file system is frozen. To wait"
            " longer, use --timeout."
        )
        if node.has_internal_error:
            fix = INTERNAL_ERRORS.fix
        return finding(FAILED, f"connected but {SILENT} at {node.endpoint}", fix)
    if node.is_unreachable_leader:
        problem = unreachable_leader_problem(node.name, node.endpoint)
        return finding(FAILED, f"no response at {node.endpoint}", problem.fix)
    if node.busy_ports:
        return finding(
            FAILED,
            f"no response, but port {node.busy_ports[0]} is in use",
            "Check whether the node's file system is frozen. If not, restart the node if it hangs"
            f" or has another {KEY_FILE}, or else free the port.",
        )
    if survey.is_new or (node.is_local and not (node.has_data or node.is_member)):
        detail = "not started yet, and its ports are free" if node.is_local else "not running yet"
        return finding(OK if node.is_local else SKIPPED, detail)
    fix = (
        "Start the node. If it is running, check whether its disk is hung or its file system is"
        " frozen, and then the firewall and the cluster's public key."
    )
    where = node.endpoint if node.address.host else "an unknown address"
    return finding(FAILED, f"no response at {where}", fix)


def _running_node(survey: Survey, node: NodeFacts, status: Status) -> Finding:
    finding = partial(Finding, "node", node.name)
    if status.reason:
        result = FAILED if status.role == "damaged" else WARNING
        fix = "Follow the node's progress in its log."
        if not survey.leader:
            fix = "If the node has had data, check --data and that its volume is mounted."
        return finding(result, status.reason, fix)
    if status.term and not status.leader and survey.leader and SUPERSEDED not in node.problems:
        fix = (
            "Read the node's log, and check that it has the right volume, and that it and the"
            " leader can reach each other's peer ports."
        )
        return finding(WARNING, f"{status.role} at {node.endpoint}, with no known leader", fix)
    return finding(OK, f"{status.role} at {node.endpoint}")


def _leader(survey: Survey) -> Finding:
    finding = partial(Finding, "leader", CLUSTER)
    if survey.leader:
        return finding(OK, f"{survey.leader.name} is the leader")
    if survey.status and (problem := survey.status.leader_problem):
        return finding(FAILED, problem.detail, problem.fix)
    if survey.is_new or not survey.can_connect:
        return finding(SKIPPED, "the cluster is not running yet" if survey.is_new else "unknown")
    for node in survey.nodes:
        if node.failed_entry:
            detail = "none, because a log entry stops the nodes"
            return finding(FAILED, detail, node.failed_entry.fix)
    fix = "Start a majority of the nodes, and let them reach each other's peer ports."
    if survey.status and survey.status.listed:
        fix = _sentence(survey.status.no_leader_advice)
    if any(node.is_silent for node in survey.nodes):
        fix = f"Check the nodes that are {SILENT}, because one of them may be the leader."
    return finding(FAILED, "no node that responded is the leader", fix)


def _cluster_problems(survey: Survey) -> Iterator[Finding]:
    for problem in survey.status.problems if survey.status else ():
        result = WARNING if problem.is_warning else FAILED
        yield Finding(problem.check, CLUSTER, result, problem.detail, problem.fix)


def _regions(survey: Survey) -> Iterator[Finding]:
    if not any(node.health.regions.total for node in survey.nodes):
        return
    finding = partial(Finding, "regions", CLUSTER)
    regions = survey.regions
    total = regions.total
    if total is None or regions.without_leader is None or regions.short_of_replicas is None:
        yield finding(SKIPPED, "needs a leader that has had reports from the nodes")
    elif count := regions.without_leader:
        fix = "Run `kvorum status`, which tells slow replicas from lost ones."
        if any(node.is_member and not (node.report or node.is_silent) for node in survey.nodes):
            fix = _sentence(LOST_QUORUM_ADVICE)
        yield finding(FAILED, f"{count:,} of {total:,} without a leader", fix)
    elif count := regions.short_of_replicas:
        fix = "Start the nodes that are down, and follow the repair in `kvorum region list`."
        yield finding(WARNING, f"{count:,} of {total:,} short of replicas", fix)
    else:
        yield finding(OK, f"{total:,} of {total:,} with a leader and all replicas")


def _room_for_copies(survey: Survey) -> Iterator[Finding]:
    fix = (
        "Free or add disk space on the node, or move regions away with `kvorum region move`. A"
        " copy needs at least twice the size that `kvorum region list` shows. The regions keep"
        " serving meanwhile."
    )
    copies_without_room = dict(survey.leader_health.placement.copies_without_room)
    for node in survey.nodes:
        if count := copies_without_room.get(node.id):
            detail = f"no room on its disk to split or merge {count:,} region{'s' * (count > 1)}"
            yield Finding("regions", node.name, WARNING, detail, fix)


def _survival(survey: Survey) -> Iterator[Finding]:
    view = survey.status
    verdict = survival(view) if view else None
    if view is None or verdict is None:
        return
    finding = partial(Finding, "survival", CLUSTER)
    if verdict.survives is None:
        yield finding(SKIPPED, verdict.summary if survey.leader else "needs a leader that responds")
    elif verdict.survives:
        yield finding(OK, verdict.summary)
    else:
        yield finding(WARNING, verdict.summary, " ".join(Layout(view).fixes()))


def _election_timeout_ms(survey: Survey) -> int:
    timeouts = [node.health.settings.election_timeout_ms for node in survey.nodes]
    config = survey.config or Config()
    configured = raft_config(config).election_ticks_min * config.raft.tick_ms
    return min(filter(None, timeouts), default=configured)


def _speed(survey: Survey) -> Iterator[Finding]:
    fix = (
        "Give the node a faster disk, a core of its own, or faster links. Until then the cluster"
        " lengthens its timeouts, so requests and failovers take longer."
    )
    for node in survey.nodes:
        slowness = node.report.status.slowness if node.report else ""
        if slowness:
            yield Finding("speed", node.name, WARNING, f"slowed down: {slowness}", fix)


def _disk_reads(survey: Survey) -> Iterator[Finding]:
    fix = (
        "The data in use is not in memory. Unless the host has just started, give the node more"
        " memory for the page cache or a faster disk, or spread a sharded space over more nodes."
    )
    for node in survey.nodes:
        percent = node.health.disk.read_wait_percent
        if percent is not None and percent > 50:
            detail = f"requests are waiting for disk reads {percent}% of the time"
            yield Finding("disk reads", node.name, WARNING, detail, fix)


def _peers(survey: Survey) -> Iterator[Finding]:
    timeout_ms, leader, findings = _election_timeout_ms(survey), survey.leader, []
    is_node_host = any(node.is_local for node in survey.nodes)
    for node in survey.nodes:
        if SUPERSEDED in node.problems:
            continue  # it ignores heartbeats, however good the network is
        if leader and node.report and node.id in survey.heartbeats_ms:
            link, time_ms = f"{leader.name} -> {node.name}", survey.heartbeats_ms[node.id]
            if time_ms is None:
                fix = "Open the peer ports in both directions, and check the nodes' addresses."
                findings.append(Finding("peer", link, FAILED, "no reply to heartbeats", fix))
            else:
                findings.append(_round_trip(link, time_ms, timeout_ms))
        if is_node_host and node.connection:
            findings.append(_connection(node, timeout_ms, is_new=survey.is_new))
    yield from findings
    if not findings and len(survey.nodes) > 1:
        yield Finding("peer", CLUSTER, SKIPPED, "needs a leader and a follower that respond")
    elif not is_node_host and len(survey.nodes) > 2:
        detail = "round trips between followers can be measured only on their hosts"
        yield Finding("peer", CLUSTER, SKIPPED, detail)


def _connection(node: NodeFacts, timeout_ms: int, *, is_new: bool) -> Finding:
    assert node.connection is not None
    link, peer = f"{THIS_HOST} -> {node.name}", node.address.peer
    if isinstance(node.connection, socket.gaierror):
        fix = "Correct the node's host in the config, or add the name to DNS."
        return Finding("peer", link, FAILED, f"cannot resolve {node.address.host}", fix)
    fix = f"Check that the host is up, and that firewalls allow TCP connections to {peer}."
    if isinstance(node.connection, OSError):
        reason = node.connection.strerror or "timed out"
        return Finding("peer", link, FAILED, f"cannot connect to {peer}: {reason}", fix)
    time_ms, is_listening = node.connection
    if not is_listening and not is_new:
        fix = f"Start the node, and check that firewalls allow TCP connections to {peer}."
        return Finding("peer", link, FAILED, f"{peer} refuses connections", fix)
    return _round_trip(link, time_ms, timeout_ms)


def _round_trip(link: str, time_ms: float, timeout_ms: int) -> Finding:
    detail = f"round trip {time_ms:.1f} ms; election timeout {timeout_ms} ms"
    if time_ms * ROUND_TRIPS_PER_TIMEOUT <= timeout_ms:
        return Finding("peer", link, OK, detail)
    fix = "Move the nodes closer: every write and read waits for a round trip."
    return Finding("peer", link, WARNING, detail, fix)


def _fsync(survey: Survey) -> Iterator[Finding]:
    timeout_ms, syncs = _election_timeout_ms(survey), survey.syncs_ms
    is_running = any(node.is_local and node.report for node in survey.nodes)
    if isinstance(syncs, TimeoutError):
        fix = "Check the disk, and the other programs that use it."
        yield Finding("fsync", THIS_HOST, FAILED, "a synced write did not finish in time", fix)
    elif isinstance(syncs, OSError):
        detail = f"cannot write to the data directory: {syncs.strerror}"
        fix = "Make the directory writable for the node's user, and run this command as that user."
        yield Finding(
            "fsync", THIS_HOST, *((SKIPPED, detail) if is_running else (FAILED, detail, fix))
        )
    elif syncs:
        yield _latency(THIS_HOST, syncs[len(syncs) // 2], syncs[-1], "slowest", timeout_ms)
    for node in survey.nodes:
        count = node.health.disk.syncs
        if count is not None and count >= SYNCS_MIN:
            buckets = node.health.disk.syncs_by_bucket
            median, p99 = (_percentile_ms(buckets, share) for share in (0.5, 0.99))
            yield _latency(node.name, median, p99, "p99 since startup", timeout_ms)
        elif not node.is_local and count is not None:
            yield Finding("fsync", node.name, SKIPPED, "too few writes since the node started")
        elif not node.is_local:
            yield _unreported("fsync", node)


def _percentile_ms(buckets: Mapping[int, int], share: float) -> float:
    """Estimate a percentile of the log's fsync latency. `share` is 0.5 for the median.

    The estimate is the midpoint of the histogram bucket that contains the percentile.
    """
    remaining = share * sum(buckets.values())
    for bucket in range(64):
        remaining -= buckets.get(bucket, 0)
        if remaining <= 0:
            break
    return math.ldexp(0.75, bucket) / 1e6


def _latency(subject: str, median: float, tail: float, label: str, timeout_ms: int) -> Finding:
    detail = f"median {median:.1f} ms, {label} {tail:.1f} ms"
    if median > SYNC_MS_TYPICAL_MAX or 2 * tail > timeout_ms:  # an election needs two writes
        fix = "Use a faster disk that no busy program shares: every write waits for it."
        return Finding("fsync", subject, WARNING, detail, fix)
    return Finding("fsync", subject, OK, detail)


def _unreported(check: str, node: NodeFacts) -> Finding:
    reason = "the node does not report this" if node.report else "the node did not respond"
    return Finding(check, node.name, SKIPPED, reason)


def _free_space(survey: Survey) -> Iterator[Finding]:
    for node in survey.nodes:
        if DISK_FULL in node.problems or DISK_EXHAUSTED in node.problems:
            continue  # already reported
        free = node.health.disk.free_bytes
        size = node.health.disk.size_bytes
        if free is None or size is None:
            yield _unreported("free space", node)
            continue
        finding = partial(Finding, "free space", node.name)
        detail = f"{free / GIB:,.2f} GiB free of {size / GIB:,.2f} GiB"
        fix = DISK_FULL.fix
        if free < 2 * (node.health.settings.disk_reserve_bytes or 0):
            yield finding(FAILED, f"{detail}, less than twice storage.disk_reserve_bytes", fix)
        elif free < max(GIB, size // 10):
            yield finding(WARNING, detail, fix)
        else:
            yield finding(OK, detail)


def _quota(survey: Survey) -> Iterator[Finding]:
    health = survey.status.latest_health if survey.status else NOT_REPORTED
    size = health.disk.data_bytes
    quota = health.settings.quota_bytes
    if size is None or not quota:
        return
    percent = 100 * size / quota
    detail = f"the data and its history take {percent:.0f}% of storage.quota_bytes ({quota:,})"
    if percent > QUOTA_PERCENT_MAX:
        yield Finding("quota", CLUSTER, WARNING, detail, remedies.NEAR_QUOTA)
    else:
        yield Finding("quota", CLUSTER, OK, detail)


def _unreturned_space(survey: Survey) -> Iterator[Finding]:
    fix = (
        "The node reuses this space. To return it, make room on the disk for a copy of the largest"
        " region, and restart the node or run `etcdctl defrag`, on one node at a time."
    )
    for node in survey.nodes:
        if size := node.health.disk.unreturned_bytes:
            detail = f"{size / GIB:,.2f} GiB is free in files that it cannot shrink by itself"
            yield Finding("unused space", node.name, WARNING, detail, fix)


def _room_for_replicas(survey: Survey) -> Iterator[Finding]:
    finding = partial(Finding, "regions")
    room = "twice the region's size in `kvorum region list`"
    for node in survey.nodes:
        if node.health.disk.snapshots_without_room:
            detail = "too little free disk space to send or receive a region's replica"
            fix = f"Free disk space or enlarge the disk, to leave {room}. The node keeps retrying."
            yield finding(node.name, WARNING, detail, fix)
    if count := survey.regions.repairs_without_room:
        detail = f"no node has the free disk space for a new replica of {count:,} of the regions"
        fix = f"Add a node, or free disk space on one without a replica, to leave {room}."
        yield finding(CLUSTER, WARNING, detail, fix)


def _processor(survey: Survey) -> Iterator[Finding]:
    if survey.has_slow_encryption:
        detail = "the libsodium in pyzmq 27.3 or newer slows this Xeon by up to a quarter"
        fix = (
            "Install libsodium 1.0.21 or older (libsodium23 on Debian and Ubuntu), and restart the"
            " nodes on this host."
        )
        yield Finding("processor", THIS_HOST, WARNING, detail, fix)


def _descriptors(survey: Survey) -> Iterator[Finding]:
    for node in survey.nodes:
        limit = node.health.open_files_max
        used = node.health.open_files or 0
        if limit is None:
            yield _unreported("descriptors", node)
            continue
        detail = f"limit {limit:,}" + (f", {used:,} in use" if used else "")
        detail += "" if node.report else ", if it is started from this shell"
        finding = partial(Finding, "descriptors", node.name)
        fix = (
            f"Raise the hard limit to {max(65_536, 2 * limit)} (LimitNOFILE in the systemd unit, or"
            " `ulimit -Hn`), and restart the node."
        )
        if limit < DESCRIPTORS_MIN or used >= limit - DESCRIPTORS_RESERVED:
            yield finding(FAILED, detail, fix)
        elif limit < DESCRIPTORS_ADVISED or used > 0.8 * limit:
            yield finding(WARNING, detail, fix)
        else:
            yield finding(OK, detail)


def _versions(survey: Survey) -> Finding:
    finding, users = partial(Finding, "version", CLUSTER), dict[str, list[str]]()
    for node in survey.nodes:
        if node.report and node.report.health.is_reported:
            version = node.report.health.version or "unknown"
            users.setdefault(version, []).append(node.name)
    if not users:
        return finding(SKIPPED, "no node is serving")
    users.setdefault(__version__, []).append("this command")
    detail = "; ".join(f"{version}: {', '.join(names)}" for version, names in users.items())
    if len(users) == 1:
        return finding(OK, detail)
    fix = "Install the same version everywhere, and restart the nodes one at a time."
    return finding(WARNING, detail, fix)


def _latest[T](survey: Survey, read: Callable[[NodeHealth], T | None]) -> T | None:
    """Return a value from the most up-to-date node that reports it, or None if no node does."""
    reports = [node.report for node in survey.nodes if node.report]
    reports = [report for report in reports if read(report.health) is not None]
    latest = max(reports, key=lambda report: report.status.applied_index, default=None)
    return read(latest.health) if latest else None


def _is_on_network(survey: Survey) -> bool:
    return any(node.is_on_network for node in survey.nodes)


def _access(survey: Survey) -> Iterator[Finding]:
    finding = partial(Finding, "authentication", CLUSTER)
    has_auth = _latest(survey, lambda health: health.is_auth_enabled)
    if has_auth is None:
        yield finding(SKIPPED, "no node is serving")
    elif has_auth:
        yield finding(OK, "enabled")
    elif _is_on_network(survey):
        detail = "disabled: any client that can connect has full access"
        yield finding(
            FAILED, detail, "Add users with `kvorum user add`, and run `kvorum auth enable`."
        )
    else:
        yield finding(OK, "disabled, but the nodes listen only on loopback")
    for check, evaluate in (("encryption", _encryption), ("web page", _page), ("etcd port", _etcd)):
        for node in survey.nodes:
            listeners = node.health.listeners
            if None in listeners:
                yield _unreported(check, node)
            elif not listeners.is_on_network:
                yield Finding(check, node.name, OK, "not exposed to the network")
            else:
                yield Finding(check, node.name, *evaluate(listeners, has_auth))


def _encryption(listeners: Listeners, _has_auth: int | None) -> tuple[Result, str, str]:
    if not listeners.is_encryption_disabled:
        return OK, "client connections are encrypted", ""
    fix = "Set security.client_encryption to auto on all nodes, and give clients the public key."
    return FAILED, "disabled: keys and logins cross the network in plaintext", fix


def _page(listeners: Listeners, has_auth: int | None) -> tuple[Result, str, str]:
    if not listeners.has_web_page:
        return OK, "disabled", ""
    fix = "Set web.access to metrics, or allow access to the web port only through a TLS proxy."
    if has_auth == 0:
        return FAILED, "shows every key to the network", fix
    return WARNING, "served on the network over plain HTTP", fix


def _etcd(listeners: Listeners, has_auth: int | None) -> tuple[Result, str, str]:
    if not listeners.has_etcd:
        return OK, "disabled", ""
    if has_auth == 0 and not listeners.has_etcd_client_ca:
        fix = "Run `kvorum auth enable`, set etcd.cert and etcd.client_ca, or set etcd.port to 0."
        return FAILED, "gives the network full access", fix
    if not listeners.has_etcd_tls:
        return WARNING, "served on the network without TLS", "Set etcd.cert and etcd.key."
    return OK, "uses TLS", ""


def _certificates(survey: Survey) -> Iterator[Finding]:
    for node in survey.nodes:
        expiry_s = node.health.gateway.certificate_expiry_s
        if expiry_s and node.health.gateway.is_up:
            yield Finding("etcd certificate", node.name, OK, describe_expiry(expiry_s))


def _key_files(survey: Survey) -> Iterator[Finding]:
    finding, config = partial(Finding, "key files", THIS_HOST), survey.config
    if config is None:
        yield Finding("key files", CLUSTER, SKIPPED, "can be checked only on the nodes' hosts")
        return
    data, local = config.data_directory, [node for node in survey.nodes if node.is_local]
    try:
        read_key(data)
    except ConfigError as error:
        if survey.is_new and not _is_on_network(survey) and _mode(data / KEY_FILE) is None:
            yield finding(OK, f"`kvorum up` will create {KEY_FILE}")
        else:
            problem, _, remedy = str(error).partition(": ")
            is_needed = not survey.can_connect or any(not node.report for node in local)
            result = FAILED if is_needed else WARNING
            yield finding(result, problem, _sentence(remedy))
    files = [data / KEY_FILE, *(data / node.name / "member.key" for node in local)]
    files += filter(None, [config.etcd.key or config.etcd.cert])
    modes = {file: mode for file in files if (mode := _mode(file)) is not None}
    for file, mode in modes.items():
        if mode & 0o066:
            yield _shared_key_file(file, mode)
    if modes and not any(mode & 0o066 for mode in modes.values()):
        yield finding(OK, "readable only by their owner")


def _shared_key_file(file: Path, mode: int) -> Finding:
    finding = partial(Finding, "key files", THIS_HOST)
    is_public = mode & 0o006
    result, who = (FAILED, "every user") if is_public else (WARNING, "its group")
    problem = f"{file} has mode {mode:o}, so {who} can access it"
    if not os.statvfs(file).f_flag & os.ST_RDONLY:
        return finding(result, problem, f"Run `chmod 600 {shlex.quote(str(file))}`.")
    if is_public:
        return finding(result, problem, "It is mounted read-only, so mount it with mode 440.")
    # A Kubernetes secret belongs to root, so a pod can read it only through its group.
    return finding(OK, f"{file} is mounted read-only, for its owner and group")


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:]}."


def _mode(file: Path) -> int | None:
    try:
        return stat.S_IMODE(file.stat().st_mode)
    except OSError:
        return None


def _backup(survey: Survey, age_s_max: float) -> Finding:
    finding = partial(Finding, "backup", CLUSTER)
    time_s = _latest(survey, lambda health: health.backup_time_s)
    if time_s is None:
        return finding(SKIPPED, "no node is serving")
    fix = "Run `kvorum backup run DIRECTORY --keep 7`, and schedule it."
    if not time_s:
        return finding(WARNING, "the cluster has never been backed up", fix)
    age_s = time.time() - time_s
    if age_s < -CLOCK_SKEW_S_MAX:
        detail = f"the last backup is dated {_duration(-age_s)} in the future"
        return finding(
            WARNING, detail, "Correct the clock here, or on the host that takes backups."
        )
    detail = f"the last backup is {_duration(max(0, age_s))} old"
    if age_s <= age_s_max:
        return finding(OK, detail)
    fix = "Read the log of `kvorum backup run`, and check that it is still scheduled."
    return finding(FAILED if _is_on_network(survey) else WARNING, detail, fix)


def _duration(seconds: float) -> str:
    units = ("days", 86_400), ("hours", 3_600), ("minutes", 60)
    unit, size = next((each for each in units if seconds >= 2 * each[1]), ("s", 1))
    return f"{seconds // size:,.0f} {unit}"
