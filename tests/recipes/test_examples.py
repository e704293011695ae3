"""Runs the programs in examples/ against a real cluster."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from kvorum import Cluster
from tests import ROOT
from tests.cluster.harness.cluster import until

pytestmark = pytest.mark.exhaustive

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(cluster: Cluster, clerk) -> Iterator[Start]:
    """Return a function that runs Python in examples/ until the test ends."""
    clerk.delete_prefix("config/")
    environment = {**os.environ, "KVORUM_ENDPOINTS": ",".join(cluster.endpoints)}
    with ExitStack() as running:

        def start(*arguments: object, pass_fds: tuple[int, ...] = ()) -> "subprocess.Popen[str]":
            process = subprocess.Popen(
                [sys.executable, *map(str, arguments)],
                cwd=ROOT / "examples",
                env=environment,
                stdout=subprocess.PIPE,
                text=True,
                pass_fds=pass_fds,
            )
            running.enter_context(process)
            running.callback(process.terminate)
            return process

        yield start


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
    until(lambda: clerk.queue("tasks").counts().dead)
    assert "invalid literal for int" in next(clerk.queue("tasks").dead_letters()).error
