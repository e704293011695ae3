"""Every tool that should report an incident does so, names its subject, and is quiet afterwards.

To add an incident, write a context manager that causes it, and add a row to `INCIDENTS`.
"""

import os
import re
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from typing import NamedTuple

import pytest

from kvorum import DiskFull
from kvorum.jobs import Queue, Scheduler
from kvorum.storage.disk_watchdog import LOG_HUNG_S
from tests.cluster.operations import tools
from tests.cluster.operations.fragile_cluster import FragileCluster
from tests.etcd.certificates import server_pem
from tests.support.waiting import pause, until

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(
        not (shutil.which("promtool") and shutil.which("gcc")), reason="needs promtool and gcc"
    ),
]

REPORT_S = 60
POLL_INTERVAL_S = 0.5


class Incident(NamedTuple):
    """One row of the table.

    Attributes:
        cause: Causes the incident, yields the names of its subjects, and then repairs it.
        reports: For each tool that must name the subjects, a part of what it says about them.
        quiet: The tools that must not complain during the incident.
    """

    cause: Callable[[FragileCluster], AbstractContextManager[list[str]]]
    reports: Mapping[tools.Tool, str]
    quiet: Sequence[tools.Tool] = ()


@contextmanager
def hung_disk_on_a_follower(deployment: FragileCluster) -> Iterator[list[str]]:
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
def all_disks_full(deployment: FragileCluster) -> Iterator[list[str]]:
    for name in deployment.names:
        deployment.fill_disk(name)
    try:
        yield deployment.names
    finally:
        for name in deployment.names:
            deployment.enlarge_disk(name)
        until(lambda: accepts_writes(deployment), what="writes succeed again")


def accepts_writes(deployment: FragileCluster) -> bool:
    with deployment.clerk() as clerk:
        try:
            clerk.put("key", "value")
        except DiskFull:
            return False
    return True


@contextmanager
def certificate_replaced(deployment: FragileCluster, pem: str) -> Iterator[list[str]]:
    deployment.install_certificate(pem)
    try:
        yield deployment.names
    finally:
        deployment.install_certificate(server_pem())


def unusable_new_certificate(deployment: FragileCluster) -> AbstractContextManager[list[str]]:
    return certificate_replaced(deployment, "not a certificate")


def expiring_certificate(deployment: FragileCluster) -> AbstractContextManager[list[str]]:
    return certificate_replaced(deployment, server_pem(timedelta(days=13)))


def expired_certificate(deployment: FragileCluster) -> AbstractContextManager[list[str]]:
    # The gateways must load it while it is still valid.
    return certificate_replaced(deployment, server_pem(timedelta(seconds=8)))


@contextmanager
def rolling_restart_with_an_unreadable_certificate(
    deployment: FragileCluster,
) -> Iterator[list[str]]:
    with unusable_new_certificate(deployment):
        output = deployment.kvorum("node", "restart")
        stopped_at = re.findall(r"stopped after (node\d): the etcd gateway is down", output)
        assert stopped_at, output
        yield stopped_at


@contextmanager
def frozen_gateway(deployment: FragileCluster) -> Iterator[list[str]]:
    os.kill(deployment.gateway_pid("node2"), signal.SIGSTOP)
    yield ["node2"]  # the node repairs this itself


@contextmanager
def dead_letter(deployment: FragileCluster) -> Iterator[list[str]]:
    with deployment.clerk() as clerk:
        queue = Queue(clerk, "webhooks", max_attempts=1)
        with queue.work(lambda _: 1 / 0, background=True):
            queue.put("job")
            try:
                yield ["webhooks"]
            finally:
                deployment.clerk_command("queue", "discard", "webhooks", "--all")


@contextmanager
def backlog_without_workers(deployment: FragileCluster) -> Iterator[list[str]]:
    with deployment.clerk() as clerk:
        queue = Queue(clerk, "mails")
        queue.put_many(["job"] * 3)
        try:
            yield ["mails"]
        finally:
            with queue.work(lambda _: None, background=True):
                until(lambda: not any(queue.counts()), what="the queue has drained")


@contextmanager
def failing_schedule(deployment: FragileCluster) -> Iterator[list[str]]:
    is_repaired = threading.Event()
    with deployment.clerk() as clerk, Scheduler(clerk) as scheduler:

        @scheduler.cron("0 0 29 2 *")
        def invoices() -> None:
            if not is_repaired.is_set():
                raise ConnectionError("the database is down")

        until(lambda: scheduler.jobs(), what="the job is registered")
        scheduler.trigger("invoices")
        try:
            yield ["invoices"]
        finally:
            is_repaired.set()
            scheduler.trigger("invoices")
            until(lambda: scheduler.history("invoices")[-1].outcome == "succeeded")


@contextmanager
def overdue_schedules(deployment: FragileCluster) -> Iterator[list[str]]:
    names = ["cleanup", "refresh"]
    with deployment.clerk() as clerk:
        scheduler = Scheduler(clerk)
        for name in names:
            scheduler.every(1, name=name)(lambda: None)
        scheduler.start()
        scheduler.stop()
        try:
            yield names
        finally:
            for name in names:
                scheduler.remove(name)


@contextmanager
def healthy_jobs(deployment: FragileCluster) -> Iterator[None]:
    """Keep a queue busy, and a scheduled run in progress far beyond its next firing."""
    is_done = threading.Event()
    with deployment.clerk() as clerk:
        queue = Queue(clerk, "busy")
        scheduler = Scheduler(clerk, "healthy")
        scheduler.every(1, name="long")(lambda: is_done.wait())
        scheduler.every(0.2, name="short")(lambda: queue.put_many(["job"] * 10))
        with queue.work(lambda _: None, background=True), scheduler:
            try:
                yield
            finally:
                is_done.set()
        for prefix in "busy//", "healthy//":
            clerk.delete_prefix(prefix)


def gateway_outage(detail: str, logged: str) -> dict[tools.Tool, str]:
    return {
        tools.readyz: detail,
        tools.status: detail,
        tools.status_json: detail,
        tools.doctor: f"failed etcd port: {detail}",
        tools.page: detail,
        tools.gateway_log: logged,
        tools.metrics: "kvorum_etcd_gateway_up",
        tools.alerts: "KvorumEtcdGatewayDown",
    }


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
    Incident(
        rolling_restart_with_an_unreadable_certificate,
        reports=gateway_outage("the etcd gateway is down", logged="etcd.pem"),
        quiet=[tools.livez, tools.native_readyz],
    ),
    Incident(
        expired_certificate,
        reports=gateway_outage("the etcd gateway's certificate has expired", logged="expired at"),
        quiet=[tools.livez, tools.native_readyz],
    ),
    Incident(
        frozen_gateway,
        reports=gateway_outage("the etcd gateway is hung", logged="does not respond"),
        quiet=[tools.livez, tools.native_readyz],
    ),
    Incident(
        expiring_certificate,
        reports={
            tools.status: "certificate expires on",
            tools.doctor: "warning etcd certificate: the etcd gateway's certificate expires on",
            tools.alerts: "KvorumEtcdCertificateExpiring",
        },
        quiet=[tools.readyz, tools.etcd_health],
    ),
    Incident(
        unusable_new_certificate,
        reports={
            tools.status: "keeps its old certificate",
            tools.doctor: "warning etcd certificate: the etcd gateway keeps its old certificate",
            tools.metrics: "kvorum_etcd_certificate_stale",
            tools.alerts: "KvorumEtcdCertificateStale",
        },
        quiet=[tools.readyz, tools.etcd_health],
    ),
    Incident(
        dead_letter,
        reports={
            tools.doctor: "warning jobs: queue 'webhooks' has 1 dead letter",
            tools.jobs_tab: "dead letters",
            tools.alerts: "KvorumDeadLetters",
        },
        quiet=[tools.readyz],
    ),
    Incident(
        backlog_without_workers,
        reports={
            tools.doctor: "warning jobs: queue 'mails' has 3 ready jobs and no workers",
            tools.jobs_tab: "unattended",
            tools.alerts: "KvorumQueueWithoutWorkers",
        },
        quiet=[tools.readyz],
    ),
    Incident(
        failing_schedule,
        reports={
            tools.doctor: "is failing: 'ConnectionError: the database is down'",
            tools.jobs_tab: "failing",
            tools.schedule_list: "failing",
            tools.metrics: "kvorum_schedule_failing",
            tools.alerts: "KvorumScheduleFailing",
        },
        quiet=[tools.readyz],
    ),
    Incident(
        overdue_schedules,
        reports={
            tools.doctor: "is overdue",
            tools.jobs_tab: "overdue",
            tools.schedule_list: "overdue",
            tools.metrics: "kvorum_schedule_overdue",
            tools.alerts: "KvorumScheduleOverdue",
        },
        quiet=[tools.readyz],
    ),
]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FragileCluster]:
    deployment = FragileCluster(
        tmp_path_factory.mktemp("incidents"), storage={"quota_bytes": 2**31}
    )
    with deployment.running():
        wait_until_quiet(deployment)
        yield deployment


def poll(tool: tools.Tool, deployment: FragileCluster, deadline: float) -> Iterator[list[str]]:
    """Yield a tool's complaints repeatedly, and fail if the caller goes on past the deadline."""
    while True:
        complaints = tool(deployment)
        yield complaints
        assert time.monotonic() < deadline, f"{tool.__name__} still says: {complaints}"
        pause(POLL_INTERVAL_S)


def wait_until_quiet(deployment: FragileCluster) -> None:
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
    with healthy_jobs(deployment), ThreadPoolExecutor() as pool:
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
