"""Runs the programs in examples/ against a real cluster."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from random import Random
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from kvorum import Clerk, Cluster, op
from kvorum.jobs import Queue
from tests import ROOT
from tests.support.secured import LOGIN, ROLE, USER, secured_cluster
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(cluster: Cluster, clerk) -> Iterator[Start]:
    """Return a function that runs Python in examples/ until the test ends."""
    clerk.delete_prefix("config/")
    environment = {**os.environ, "KVORUM_ENDPOINTS": ",".join(cluster.endpoints)}
    with ExitStack() as running:

        def start(
            *arguments: object, pass_fds: tuple[int, ...] = (), **variables: str
        ) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, *map(str, arguments)],
                cwd=ROOT / "examples",
                env=environment | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                pass_fds=pass_fds,
            )
            running.enter_context(process)
            running.callback(process.terminate)
            return process

        yield start


@pytest.fixture
def revoked(start: Start) -> Iterator[tuple[Start, Clerk]]:
    """Return a `start` whose user has lost its role, and the clerk of the cluster's operator."""
    with secured_cluster() as (cluster, operator):
        operator.admin.revoke_role(USER, ROLE)
        (endpoint,) = cluster.endpoints
        yield partial(start, KVORUM_ENDPOINTS=endpoint, KVORUM_USER=":".join(LOGIN)), operator


def serve(start: Start, command: str) -> str:
    """Start a web server on a listening socket, whose descriptor replaces {} in the command."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        start(*command.format(listener.fileno()).split(), pass_fds=(listener.fileno(),))
        return f"http://127.0.0.1:{listener.getsockname()[1]}"


def fetch(url: str, method: str = "GET"):
    """Return the JSON body of a successful response, or else the status code."""
    try:
        with urlopen(Request(url, method=method), timeout=60) as response:
            return json.load(response)
    except HTTPError as error:
        with error:
            return error.code


@pytest.mark.slow
def test_fastapi_service_survives_a_leader_kill(start, cluster, clerk):
    url = serve(start, "-m uvicorn --log-level warning --fd {} web_service:app")
    session = fetch(f"{url}/login/ann", "POST")
    hello = f"{url}/hello/{session}"
    assert (fetch(hello), fetch(f"{url}/hello/unknown")) == ("Hello, ann", 401)
    assert 1_700 < clerk.ttl(f"session/{session}") <= 1_800

    leader = cluster.leader()
    cluster.kill(leader)
    assert fetch(hello) == "Hello, ann"
    cluster.start(leader)

    clerk.put_many({"config/greeting": '"Hi"', "config/requests_per_minute": "1000000"})
    until(lambda: fetch(hello) == "Hi, ann")
    assert 0 < clerk.ttl("hits/ann") <= 60
    clerk.put("hits/ann", "999999")
    assert [fetch(hello), fetch(hello)] == ["Hi, ann", 429]
    clerk.expire(f"session/{session}", 0.01)
    until(lambda: not clerk.exists(f"session/{session}"))
    assert fetch(hello) == 401


def test_fastapi_service_waits_for_the_cluster_at_startup(start, cluster, capfd):
    for name in "node1", "node2":
        cluster.kill(name)
    try:
        url = serve(start, "-m uvicorn --log-level warning --fd {} web_service:app")
        until(lambda: "waiting for the cluster" in capfd.readouterr().err)
        assert fetch(f"{url}/hello/unknown") == 503
    finally:
        for name in "node1", "node2":
            cluster.start(name)

    session = fetch(f"{url}/login/bob", "POST")
    assert fetch(f"{url}/hello/{session}") == "Hello, bob"


def test_fastapi_service_opens_its_cache_after_a_refusal_at_startup(revoked):
    start, operator = revoked
    for access in "read", "write":
        operator.admin.grant_permission("sessions", access, "session/")
    operator.admin.grant_role(USER, "sessions")
    url = serve(start, "-m uvicorn --log-level warning --fd {} web_service:app")
    hello = f"{url}/hello/{fetch(f'{url}/login/ann', 'POST')}"
    assert fetch(hello) == 503

    operator.admin.grant_role(USER, ROLE)

    until(lambda: fetch(hello) == "Hello, ann")


def test_preloaded_gunicorn_workers_survive_a_leader_kill(start, cluster, clerk):
    url = serve(start, "-m gunicorn --preload --workers 3 --bind fd://{} prefork_worker:app")
    invoices: list[str] = []
    prefix_by_worker: dict[str, str] = {}

    def request(_: int) -> None:
        with urlopen(url, timeout=60) as response:
            invoice = response.read().decode()
            invoices.append(invoice)
            prefix_by_worker[response.headers["X-Worker"]] = invoice.partition("-")[0]

    def all_workers_use(prefix: str) -> bool:
        list(executor.map(request, range(12)))
        return list(prefix_by_worker.values()) == [prefix] * 3

    with ThreadPoolExecutor(6) as executor:
        until(lambda: all_workers_use("INV"))
        leader = cluster.leader()
        during_failover = executor.map(request, range(300))
        cluster.kill(leader)
        list(during_failover)
        cluster.start(leader)
        clerk.put("config/invoice_prefix", "NEW")
        until(lambda: all_workers_use("NEW"))

    numbers = sorted(int(invoice.partition("-")[2]) for invoice in invoices)
    assert numbers == list(range(1, len(numbers) + 1))


def test_dead_service_disappears_from_discovery(start):
    service = start("service_discovery.py", "register", "web", "10.0.0.7:80")
    client = start("service_discovery.py", "find", "web")
    until(lambda: client.stdout.readline() == "10.0.0.7:80\n")
    service.kill()
    until(lambda: client.stdout.readline() == "none\n")


def test_service_discovery_pauses_during_a_refusal_and_outlives_it(revoked, capfd):
    start, operator = revoked
    errors: list[str] = []

    def count(text: str) -> int:
        errors.append(capfd.readouterr().err)
        return "".join(errors).count(text)

    started = time.monotonic()
    start("service_discovery.py", "register", "web", "10.0.0.7:80")
    until(lambda: count("cannot register") >= 3)
    assert time.monotonic() - started >= 2

    operator.admin.grant_role(USER, ROLE)
    client = start("service_discovery.py", "find", "web")
    until(lambda: client.stdout.readline() == "10.0.0.7:80\n")
    operator.admin.revoke_role(USER, ROLE)
    until(lambda: count("cannot find"))
    operator.put("services/web/10.0.0.8:80", "")
    operator.admin.grant_role(USER, ROLE)
    until(lambda: client.stdout.readline() == "10.0.0.8:80\n")


def test_cron_continues_on_another_host(start, tmp_path):
    log = tmp_path / "runs"
    log.touch()
    for _ in range(2):
        host = start("cron.py", "* * * * * *", "sh", "-c", f"echo $PPID >> {log}")
        until(lambda: str(host.pid) in log.read_text().split())  # noqa: B023
        host.kill()


@pytest.mark.slow
def test_failed_task_is_recorded_and_does_not_stop_the_worker(start, clerk):
    start("job_queue.py", "add", "resize", "picture=cat.png", "width=wide").wait()
    start("job_queue.py", "add", "resize", "picture=cat.png", "width=200").wait()
    worker = start("job_queue.py", "work")
    assert worker.stdout.readline() == "cat.png is 200 pixels wide now\n"
    until(lambda: Queue(clerk, "tasks").counts().dead)
    assert "invalid literal for int" in next(Queue(clerk, "tasks").dead_letters()).error


def test_a_space_is_sharded_beside_writes_deletions_ttls_and_leases(start, clerk):
    clerk.create_space("old")
    old = clerk.space("old")
    new = clerk.space("new")
    keys = [f"{number:05}/key" for number in range(10_000)]
    old.batch(op.put(key, "first") for key in keys)
    old.put("timed/key", "first", ttl=600)
    random = Random(1)

    def change_keys(lease):
        key = iter(random.sample(keys, 8))
        old.put(next(key), random.randbytes(8))
        old.delete(next(key))
        old.put(next(key), "brief", ttl=random.uniform(0.01, 3))
        old.put(next(key), "leased", lease=lease)
        old.expire(next(key), 600)
        rescued = next(key)
        old.expire(rescued, 1)
        old.persist(rescued)
        with clerk.lease(60) as revoked:
            old.put(next(key), "revoked", lease=revoked)

    def contents(space):
        return [(each.key, each.value, each.lease, each.deadline_ms > 0) for each in space.scan()]

    with clerk.lease(60) as lease, ThreadPoolExecutor() as pool:
        copier = start("shard_space.py", "old", "new", "/")
        copied = pool.submit(copier.stdout.readline)
        while not copied.done():
            change_keys(lease)
        # Compare these before the split, during which the region's clock stands still.
        assert new.ttl("timed/key") == pytest.approx(old.ttl("timed/key"), abs=2)
        clerk.admin.split_region("new", "05000/")
        for _ in range(20):
            change_keys(lease)

        output, _ = copier.communicate("\n", timeout=120)

        assert output.startswith("Verified")
        until(lambda: contents(new) == contents(old))
        expiring = [each.key for each in old.scan() if each.deadline_ms and each.value != b"brief"]
        assert old.ttl(expiring[0]) - 2 <= new.ttl(expiring[0]) < 600
    until(lambda: not any(each.lease for each in new.scan()))


@pytest.mark.parametrize(
    ("written", "message"), [("old", "still being written"), ("new", "differ")]
)
def test_sharding_fails_if_a_space_is_changed_behind_its_back(
    start, clerk, capfd, written, message
):
    names = {"old": f"{written}-source", "new": f"{written}-target"}
    clerk.create_space(names["old"])
    copier = start("shard_space.py", *names.values())
    copier.stdout.readline()
    space = clerk.space(names[written])
    space.increment("count")

    copier.stdin.close()
    until(lambda: space.increment("count") and copier.poll() is not None)

    assert copier.returncode == 1
    assert message in capfd.readouterr().err
