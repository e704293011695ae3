"""The problems that a node reports in its counters, or leaves behind when it stops.

`kvorum status`, `kvorum doctor`, /readyz and the web page all get them from here, so they agree on
what is wrong.
"""

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from ...host.markers.failed_entry import FailedEntry
from ...messages import remedies
from ...messages.client import Status
from ...messages.gateway_health import EXPIRY_WARNING_S, GatewayState
from ...messages.health import STALL_S, GatewayReport, NodeHealth
from ...messages.meta import ClosedBy


class Problem(NamedTuple):
    """Something on one node, or in the whole cluster, that needs an operator's attention."""

    check: str  # its name in `kvorum doctor`
    detail: str
    fix: str
    readiness_check: str | None  # if it fails /readyz, its name in /readyz?exclude=NAME
    is_warning: bool = False  # nothing has failed yet
    refuses_writes: bool = False  # ordinary writes fail, at least in one region


DISK_READINESS = "disk"

DISK_HUNG = Problem(
    check="disk",
    detail="the disk is hung, so the node cannot store writes",
    fix=remedies.DISK_HUNG,
    readiness_check=DISK_READINESS,
)

DISK_EXHAUSTED = Problem(
    check="free space",
    detail="the disk is full, so the node cannot store the leader's entries or snapshot",
    fix=remedies.DISK_EXHAUSTED,
    readiness_check=DISK_READINESS,
)

DISK_FULL = Problem(
    check="free space",
    detail="the disk is full, so the node rejects writes",
    fix=remedies.DISK_FULL,
    readiness_check=None,  # clients must still reach the node, to read and to delete keys
)

SUPERSEDED = Problem(
    check="node",
    detail=(
        "its data directory is outdated, because the node has since resynced into another one, for"
        " example while its volume was not mounted"
    ),
    fix=(
        "Check whether the newer directory is hidden under the mount point, and stop the node to"
        " move it onto the volume. Otherwise run `kvorum member rebuild NODE`, which loses nothing"
        " if the other nodes have a quorum."
    ),
    readiness_check=None,  # a node without a leader is not ready anyway
)

ADDRESS_SPACE_FULL = Problem(
    check="address space",
    detail="the process has too little address space for more regions or larger files",
    fix="Raise its limit (`ulimit -v`, or LimitAS in the systemd unit), and restart the node.",
    readiness_check=None,  # it keeps serving the regions that it has
    is_warning=True,
)

UNKNOWN_FILE_LAYOUT = Problem(
    check="file format",
    detail=(
        "a file does not have the format of LMDB 0.9, so writes and disk reads are slower, and"
        " some damage is found later"
    ),
    fix=(
        "Install the `lmdb` package from its wheel, which includes LMDB 0.9, and run"
        " `kvorum member rebuild NODE`, which loses nothing if the other nodes have a quorum."
    ),
    readiness_check=None,
    is_warning=True,
)

INTERNAL_ERRORS = Problem(
    check="internal errors",
    detail="the node has had an internal error since it started, which is a bug in Kvorum",
    fix='Search its log for "internal error", and report the traceback. The node keeps serving.',
    readiness_check=None,  # the other nodes have the same bug
    is_warning=True,
)

ETCD_READINESS = "etcd"

_RENEW = "Replace the files etcd.cert and etcd.key. The gateway loads them without a restart."

GATEWAY_STARTING = Problem(
    check="etcd port",
    detail="the etcd gateway is starting",
    fix="Wait a few seconds.",
    readiness_check=ETCD_READINESS,
    is_warning=True,
)

GATEWAY_DOWN = Problem(
    check="etcd port",
    detail="the etcd gateway is down",
    fix="See the node's log for the reason. The node keeps restarting the gateway.",
    readiness_check=ETCD_READINESS,
)

_GATEWAY_PROBLEMS: dict[int, Problem] = {
    GatewayState.STARTING: GATEWAY_STARTING,
    GatewayState.HUNG: GATEWAY_DOWN._replace(
        detail="the etcd gateway is hung",
        fix="The node replaces it. If this recurs, check the host's memory and processors.",
    ),
    GatewayState.PORT_UNAVAILABLE: GATEWAY_DOWN._replace(
        detail="the etcd gateway is down, because its port is unavailable",
        fix="Stop the program that uses the port, or change etcd.port. The node keeps retrying.",
    ),
    GatewayState.BAD_SETTINGS: GATEWAY_DOWN._replace(
        detail="the etcd gateway is down, because it cannot load its certificate or settings",
    ),
    GatewayState.CERTIFICATE_INVALID: GATEWAY_DOWN._replace(
        detail="the etcd gateway's certificate has expired or is not valid yet",
        fix=_RENEW,
    ),
}

CERTIFICATE_STALE = Problem(
    check="etcd certificate",
    detail="the etcd gateway keeps its old certificate, because the new files are unusable",
    fix="See the node's log for the reason, and repair the files before the node restarts.",
    readiness_check=None,
    is_warning=True,
)


def closed_problem(closed_by: int) -> Problem | None:
    """Describe the unfinished restore or import that `Status.importing` reports, if any."""
    if closed_by == ClosedBy.NOTHING:
        return None
    if closed_by == ClosedBy.IMPORT:
        check, work, command = "import", "an import", "kvorum etcd import SOURCE"
    else:
        check, work, command = "restore", "a restore", "kvorum backup restore FILE"
    return Problem(
        check=check,
        detail=f"{work} has not finished, so no keys are served",
        fix=(
            f"Wait for it or, if it was interrupted, repeat `{command}`. To abandon it, stop the"
            " nodes, run `kvorum wipe` and create the cluster again, which loses its data, its"
            " users and cluster.key."
        ),
        readiness_check="restore",
        refuses_writes=True,
    )


def alarm_problem(name: str) -> Problem:
    """Describe one of the active alarms in `NodeHealth.alarms`."""
    is_full = name == "NOSPACE"
    effect = "writes that add data are refused" if is_full else "etcd's health checks fail"
    return Problem(
        check="alarm",
        detail=f"the {name} alarm is active, so {effect}",
        fix=remedies.ALARMS[name],
        readiness_check=None,  # clients must still reach the nodes, to end the alarm
        refuses_writes=is_full,
    )


def unreachable_leader_problem(name: str, endpoint: str) -> Problem:
    """Describe a leader that the other nodes follow, but that cannot be connected to."""
    return Problem(
        check="leader",
        detail=f"{name} leads, but does not respond from here at its client address {endpoint}",
        fix=(
            "Check that firewalls let clients reach that port, because the followers do not"
            " forward writes. After a key rotation, check the cluster's public key too. If you stop"
            f" {name}, the others elect another leader, provided that they are a majority and can"
            " reach each other."
        ),
        readiness_check=None,
    )


def disconnected_voters_problem(pairs: str) -> Problem:
    """Describe voters that are running, but do not answer each other."""
    return Problem(
        check="peer",
        detail=f"these voters cannot reach each other: {pairs}",
        fix=(
            "Open the peer ports between them, in both directions. Until then, do not stop"
            " another node, because the rest may be unable to elect a leader."
        ),
        readiness_check=None,
        is_warning=True,
    )


def stall_problem(
    leaders: list[str], missing: list[str], *, has_regions: bool, has_leader: bool
) -> Problem:
    """Describe leaders that cannot commit their entries, or that refuse all users.

    `missing` names the voters that they may depend on, and that do not respond. Without those, the
    others may be unable to elect another leader. `has_leader` refers to the whole cluster.
    """
    names = ", ".join(leaders)
    where = f"in at least one region led by {names}" if has_regions else f"at the leader, {names}"
    check = (
        "Check the nodes' disks, and the MTU and the bandwidth of the network path between"
        f" {names} and the other nodes."
    )
    if has_leader:
        leader = "one of these leaders" if leaders[1:] else names
        fix = (
            f"{check} If only the host of {leader} is affected, stop that node, so that the others"
            " elect another leader."
        )
        if missing:
            fix = f"First bring back {', '.join(missing)}, and stop no node until then. {fix}"
    else:
        fix = (
            "The cluster has no leader, so start any node that is down, and keep the others"
            f" running. {check}"
        )
    return Problem(
        check="writes",
        detail=f"writes are stalled {where}: they have been refused or uncommitted for {STALL_S} s",
        fix=fix,
        readiness_check=None,
        refuses_writes=True,
    )


def blocking_disks_problem(names: str) -> Problem:
    """Describe a stall that the hung or full disks of some voters explain."""
    return Problem(
        check="writes",
        detail=f"writes are stalled, because the disk is hung or full on {names}",
        fix="Check those disks, and make space on those that are full. Do not stop another node.",
        readiness_check=None,
        refuses_writes=True,
    )


def late_voters_problem(voters: list[str]) -> Problem:
    """Describe running voters that lack entries which the others have long committed."""
    names = ", ".join(voters)
    subject = f"the voters {names} are late: they lack"
    if len(voters) == 1:
        subject = f"the voter {names} is late: it lacks"
    return Problem(
        check="replication",
        detail=f"{subject} writes that are over {STALL_S} s old",
        fix=(
            "Do not stop another node meanwhile. If a late node does not catch up, check its log,"
            " its disk, and the bandwidth and the MTU of its network path."
        ),
        readiness_check=None,
        is_warning=True,
    )


def node_problems(health: NodeHealth) -> list[Problem]:
    """Return a node's problems, the most serious first."""
    problems = []
    if health.is_superseded:
        problems.append(SUPERSEDED)
    if health.disk.is_hung:
        problems.append(DISK_HUNG)
    if health.disk.is_exhausted:
        problems.append(DISK_EXHAUSTED)
    elif health.disk.is_full:
        problems.append(DISK_FULL)
    if gateway := gateway_problem(health.gateway):
        problems.append(gateway)
    if health.is_address_space_full:
        problems.append(ADDRESS_SPACE_FULL)
    if health.disk.has_unknown_file_layout:
        problems.append(UNKNOWN_FILE_LAYOUT)
    if health.internal_errors:
        problems.append(INTERNAL_ERRORS)
    problems.extend(_certificate_warnings(health.gateway))
    return problems


def readiness_problems(status: Status, health: NodeHealth) -> list[Problem]:
    """Return those of a node's problems that fail /readyz."""
    problems = [problem for problem in node_problems(health) if problem.readiness_check]
    if status.leader == status.node:
        # If every disk is exhausted, reads and backups still need an endpoint.
        return [problem for problem in problems if problem is not DISK_EXHAUSTED]
    return problems


def failed_entry_problem(entry: FailedEntry, *, is_applied_by_majority: bool) -> Problem:
    """Describe a node that stops whenever it applies a log entry."""
    if is_applied_by_majority:
        fix = (
            "A majority of the replicas has applied that entry, so only this node's copy is at"
            " fault. Report the traceback in the node's log, and replace the copy with"
            " `kvorum member rebuild NODE`, which loses nothing."
        )
    else:
        fix = (
            "Restarting does not help. Report the traceback in the node's log, and install a"
            " version that fixes this bug, which loses nothing. If the other nodes stop at that"
            " entry too and you cannot wait, stop all nodes and run"
            f" `kvorum recover NODE {entry.discard_option}`, which loses writes."
        )
    return Problem(check="node", detail=str(entry), fix=fix, readiness_check=None)


def gateway_problem(gateway: GatewayReport) -> Problem | None:
    """Return why a node's etcd gateway does not serve, or None if it does or there is none."""
    if gateway.state is None or gateway.state == GatewayState.SERVING:
        return None
    return _GATEWAY_PROBLEMS.get(gateway.state, GATEWAY_DOWN)


def describe_expiry(expiry_s: int) -> str:
    """Say when a gateway's certificate expires, given that as a Unix time."""
    verb = "expires" if time.time() < expiry_s else "expired"
    expiry = datetime.fromtimestamp(expiry_s, UTC)
    return f"the etcd gateway's certificate {verb} on {expiry:%Y-%m-%d at %H:%M} UTC"


def _certificate_warnings(gateway: GatewayReport) -> Iterator[Problem]:
    if gateway.is_certificate_stale:
        yield CERTIFICATE_STALE
    expiry_s = gateway.certificate_expiry_s
    if expiry_s and expiry_s - time.time() < EXPIRY_WARNING_S:
        yield Problem(
            check="etcd certificate",
            detail=describe_expiry(expiry_s),
            fix=_RENEW,
            readiness_check=None,
            is_warning=True,
        )
