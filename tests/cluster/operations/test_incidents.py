"""Every tool that should report an incident does so, names its subject, and is quiet afterwards.

To add an incident, write a context manager that causes it, and add a row to `INCIDENTS`.
"""

import shutil
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

import pytest

from kvorum import DiskFull
from kvorum.actors.disk_watchdog import LOG_HUNG_S
from tests.cluster.harness.cluster import pause, until
from tests.cluster.operations import tools
from tests.cluster.operations.deployment import Deployment

pytestmark = pytest.mark.skipif(
    not (shutil.which("promtool") and shutil.which("gcc")), reason="needs promtool and gcc"
)

REPORT_S = 60
POLL_INTERVAL_S = 0.5


class Incident(NamedTuple):
    """One row of the table.

    Attributes:
        cause: Causes the incident, yields the names of its subjects, and then repairs it.
        reports: For each tool that must name the subjects, a part of what it says about them.
        quiet: The tools that must not complain during the incident.
    """

    cause: Callable[[Deployment], AbstractContextManager[list[str]]]
    reports: Mapping[tools.Tool, str]
    quiet: Sequence[tools.Tool] = ()


@contextmanager
def hung_disk_on_a_follower(deployment: Deployment) -> Iterator[list[str]]:
    hung, _ = deployment.followers()
    marker = deployment.data / hung / "log/data.mdb.hang"
    marker.touch()
    try:
        with deployment.clerk() as clerk:
            clerk.put("key", "value")
        yield [hung]
        assert "only 1 of 3 voters are healthy" in deployment.kvorum("node", "restart")
    finally:
        marker.unlink()


@contextmanager
def all_disks_full(deployment: Deployment) -> Iterator[list[str]]:
    for name in deployment.names:
        deployment.fill_disk(name)
    try:
        yield deployment.names
    finally:
        for name in deployment.names:
            deployment.enlarge_disk(name)
        until(lambda: accepts_writes(deployment), what="writes succeed again")


def accepts_writes(deployment: Deployment) -> bool:
    with deployment.clerk() as clerk:
        try:
            clerk.put("key", "value")
        except DiskFull:
            return False
    return True


INCIDENTS = [
    Incident(
        hung_disk_on_a_follower,
        reports={
            tools.status: "the disk is hung",
            tools.status_json: "the disk is hung",
            tools.doctor: "failed disk: the disk is hung",
            tools.page: "the disk is hung",
            tools.readyz: "the disk is hung",
            tools.etcd_health: "the disk is hung",
            tools.etcd_readyz: "the disk is hung",
            tools.metrics: "kvorum_disk_hung",
            tools.alerts: "KvorumDiskHung",
        },
        quiet=[tools.livez],
    ),
    Incident(
        all_disks_full,
        reports={
            tools.status: "the disk is full",
            tools.status_json: "the disk is full",
            tools.doctor: "failed free space: the disk is full",
            tools.page: "the disk is full",
            tools.metrics: "kvorum_disk_full",
            tools.alerts: "KvorumDiskFull",
        },
        quiet=[tools.livez, tools.readyz],
    ),
]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path_factory.mktemp("incidents"))
    with deployment.running():
        wait_until_quiet(deployment)
        yield deployment


def poll(tool: tools.Tool, deployment: Deployment, deadline: float) -> Iterator[list[str]]:
    """Yield a tool's complaints repeatedly, and fail if the caller goes on past the deadline."""
    while True:
        complaints = tool(deployment)
        yield complaints
        assert time.monotonic() < deadline, f"{tool.__name__} still says: {complaints}"
        pause(POLL_INTERVAL_S)


def wait_until_quiet(deployment: Deployment) -> None:
    deadline = time.monotonic() + REPORT_S
    for tool in tools.ALL:
        for complaints in poll(tool, deployment, deadline):
            if not complaints:
                break


@pytest.mark.parametrize("incident", INCIDENTS, ids=lambda incident: incident.cause.__name__)
def test_an_incident_is_reported_until_it_is_over(deployment, incident):
    with incident.cause(deployment) as subjects:
        deadline = time.monotonic() + REPORT_S
        bystanders = set(deployment.names) - set(subjects)
        for tool, text in incident.reports.items():
            for complaints in poll(tool, deployment, deadline):
                report = "\n".join(line for line in complaints if text in line)
                assert not any(name in report for name in bystanders), report
                if report and all(subject in report for subject in subjects):
                    break
        for tool in incident.quiet:
            assert tool(deployment) == [], tool.__name__
    wait_until_quiet(deployment)


def test_a_healthy_cluster_under_load_reports_nothing(deployment):
    is_done = threading.Event()

    def write(key: str) -> None:
        with deployment.clerk() as clerk:
            while not is_done.is_set():
                clerk.put(key, bytes(1_000))

    # A disk that is always busy must not count as hung, so the load outlasts that limit.
    end = time.monotonic() + LOG_HUNG_S
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, f"load/{number}") for number in range(4)]
        try:
            is_last_round = False
            while not is_last_round:
                is_last_round = time.monotonic() > end
                for tool in tools.ALL:
                    assert tool(deployment) == [], tool.__name__
        finally:
            is_done.set()
    for writer in writers:
        writer.result()
