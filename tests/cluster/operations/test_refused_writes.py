"""Each alarm, and each lasting state that refuses writes, appears wherever an operator looks."""

import json
import os
import re
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import NamedTuple

import pytest

from kvorum import Clerk, KvorumError, QuotaExceeded
from kvorum.kv.clerk.op.admin import begin_restore, record_restore
from kvorum.messages.meta import CORRUPT
from tests.cluster.operations import tools
from tests.cluster.operations.fragile_cluster import FragileCluster
from tests.support.waiting import until

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(
        not all(map(shutil.which, ("promtool", "gcc", "node"))),
        reason="needs promtool, gcc and Node.js",
    ),
]

QUOTA_BYTES = 20_000_000
REPORT_S = 90
POLL_INTERVAL_S = 0.5


class State(NamedTuple):
    """One row of the table: how to cause a state, and a pattern for each tool's report of it."""

    cause: Callable[[FragileCluster], AbstractContextManager[None]]
    status: str
    doctor: str
    headline: str
    log: str
    metric: str
    alert: str
    is_ready: bool = False  # the nodes stay ready, and `status` exits with 0


@contextmanager
def quota_reached(cluster: FragileCluster) -> Iterator[None]:
    with cluster.clerk() as clerk:
        with suppress(QuotaExceeded):
            for number in range(QUOTA_BYTES // 100_000):
                clerk.put(f"images/{number}", os.urandom(200_000))
        yield
        assert "warning quota" in "".join(tools.doctor(cluster))
        assert "KvorumQuotaAlmostReached" in "".join(tools.alerts(cluster))
        clerk.delete_prefix("images/")
        clerk.admin.compact(clerk.revision)
        cluster.clerk_command("alarm", "disarm")


@contextmanager
def alarm(cluster: FragileCluster, kind: int) -> Iterator[None]:
    with cluster.clerk() as clerk:
        clerk.admin.set_alarm(kind, 2, active=True)
        yield
        clerk.admin.set_alarm(kind, 2, active=False)


def corrupt_alarm(cluster: FragileCluster) -> AbstractContextManager[None]:
    return alarm(cluster, CORRUPT)


def alarm_of_another_kind(cluster: FragileCluster) -> AbstractContextManager[None]:
    return alarm(cluster, 7)


@contextmanager
def followers_disks_full(cluster: FragileCluster) -> Iterator[None]:
    followers = cluster.followers()
    for name in followers:
        cluster.fill_disk(name)
    yield
    for name in followers:
        cluster.enlarge_disk(name)


@contextmanager
def followers_disks_hung(cluster: FragileCluster) -> Iterator[None]:
    markers = [cluster.data / name / "log/data.mdb.hang" for name in cluster.followers()]
    try:
        for marker in markers:
            marker.touch()
        with cluster.clerk() as clerk, suppress(KvorumError):
            clerk.put("key", "value", timeout=2)
        yield
    finally:
        for marker in markers:
            marker.unlink()


@contextmanager
def killed(cluster: FragileCluster, *names: str) -> Iterator[None]:
    for name in names:
        cluster.kvorum("fault", "crash", name)
    yield
    for name in names:
        cluster.kvorum("node", "start", name)


def lost_quorum(cluster: FragileCluster) -> AbstractContextManager[None]:
    return killed(cluster, "node2", "node3")


@contextmanager
def region_without_a_quorum(cluster: FragileCluster) -> Iterator[None]:
    with cluster.clerk() as clerk:
        clerk.create_space("orders", sharded=True, replicas=2)
        clerk.space("orders").put("key", "value")
        (region,) = clerk.admin.regions("orders")
    with killed(cluster, f"node{max(peer.node for peer in region.peers)}"):
        yield


@contextmanager
def unfinished_restore(cluster: FragileCluster) -> Iterator[None]:
    with Clerk(cluster.clerk().target._replace(restore_fingerprint=1), timeout=REPORT_S) as clerk:
        clerk.call(begin_restore(1, 1))
        yield
        assert "KvorumQuorumAtRisk" not in "".join(tools.alerts(cluster))
        clerk.call(record_restore(1, 1, is_finished=True))


def alarm_state(
    cause: Callable[[FragileCluster], AbstractContextManager[None]],
    name: str,
    sign: str,
    alert: str,
) -> State:
    return State(
        cause,
        status=f"the {name} alarm is active.* disarm it",
        doctor=f"cluster: failed alarm: the {name} alarm is active",
        headline=f"{sign}: The {name} alarm is active.* disarm it",
        log=f"alarm raised alarm={name} advice=.* disarm it",
        metric=f'kvorum_alarm_active{{alarm="{name}"',
        alert=alert,
        is_ready=True,
    )


STATES = [
    alarm_state(quota_reached, "NOSPACE", "down", "KvorumNoSpaceAlarm"),
    alarm_state(corrupt_alarm, "CORRUPT", "degraded", "KvorumAlarm"),
    alarm_state(alarm_of_another_kind, "UNKNOWN", "degraded", "KvorumAlarm"),
    State(
        followers_disks_full,
        status="the disk is full.* enlarge the disk",
        doctor="failed free space: the disk is full",
        headline="down: Disk full on .* writes are rejected.* enlarge the disk",
        log="disk full advice=.* enlarge the disk",
        metric="kvorum_disk_full",
        alert="KvorumDiskFull",
        is_ready=True,
    ),
    State(
        followers_disks_hung,
        status="the disk is hung.* Check the disk",
        doctor="failed disk: the disk is hung",
        headline="down: Disk hung on .* Check the disks",
        log="disk hung advice=Check the disk",
        metric="kvorum_disk_hung",
        alert="KvorumDiskHung",
    ),
    State(
        lost_quorum,
        status="no leader.* start a majority",
        doctor="cluster: failed leader",
        headline="down: No quorum.* Start the nodes",
        log="no leader advice=.* Start the nodes",
        metric="kvorum_raft_has_leader",
        alert="KvorumNoLeader",
    ),
    State(
        region_without_a_quorum,
        status="no quorum; start",
        doctor="cluster: failed regions: 1 of 1 without a leader",
        headline="down: 1 region has no leader.* Start the nodes",
        log="regions without leader advice=.* Start the nodes",
        metric="kvorum_regions_without_leader",
        alert="KvorumRegionNoLeader",
    ),
    State(
        unfinished_restore,
        status="a restore has not finished.* repeat",
        doctor="cluster: failed restore",
        headline="down: A restore has not finished.* repeat",
        log="restore unfinished advice=.* repeat",
        metric="kvorum_restore_unfinished",
        alert="KvorumRestoreUnfinished",
    ),
]


def whole_status(cluster: FragileCluster) -> list[str]:
    return [" ".join(cluster.kvorum("status").split())]


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.cause.__name__)
def test_every_tool_reports_the_state_until_it_ends(tmp_path, state):
    cluster = FragileCluster(tmp_path, storage={"quota_bytes": QUOTA_BYTES})
    patterns = {
        whole_status: state.status,
        tools.doctor: state.doctor,
        tools.headline: state.headline,
        tools.conditions_in_log: state.log,
        tools.metrics: state.metric,
        tools.alerts: state.alert,
    }

    def wait_for_all_tools(*, is_reported: bool) -> None:
        for tool, pattern in patterns.items():

            def agrees(tool=tool, pattern=pattern) -> bool:
                return any(re.search(pattern, line) for line in tool(cluster)) == is_reported

            until(agrees, REPORT_S, interval_s=POLL_INTERVAL_S, what=f"{pattern}: {is_reported}")

    with cluster.running():
        with state.cause(cluster):
            wait_for_all_tools(is_reported=True)
            assert not json.loads(cluster.kvorum("doctor", "--json"))["done"]
            if state.is_ready:
                assert cluster.exit_code("status") == 0
                assert tools.native_readyz(cluster) == []
        wait_for_all_tools(is_reported=False)
