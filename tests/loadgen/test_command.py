"""The load generator, `bench.load`."""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from kvorum import Clerk
from kvorum.bench.support.systems.base import Load
from kvorum.bench.support.systems.kvorum import Kvorum

pytestmark = pytest.mark.exhaustive

FIGURES = {
    *("op", "conns", "clients", "ops", "failed"),
    *("per_s", "p50_ms", "p99_ms", "p999_ms", "max_ms"),
}


@pytest.fixture
def load(cluster, run):
    """Run a load on the cluster, and return its result."""

    def load(*options: str):
        common = ("--json", "--endpoints", ",".join(cluster.endpoints))
        code, output, errors = run("kvorum.bench.load", *common, *options)
        assert (code, errors) == (0, "")
        return json.loads(output)

    return load


@pytest.mark.parametrize("op", ["put", "get", "append", "mixed"])
def test_every_operation_is_counted(load, op):
    result = load("--op", op, "--clients", "8", "--conns", "2", "--total", "400", "--keys", "50")

    assert result.keys() >= FIGURES
    assert (result["op"], result["clients"], result["conns"]) == (op, 8, 2)
    assert (result["ops"], result["failed"]) == (400, 0)
    assert 0 < result["p50_ms"] <= result["p99_ms"] <= result["p999_ms"] <= result["max_ms"]


def test_keep_alives_are_counted(load):
    result = load("--op", "keepalive", "--clients", "8", "--conns", "2", "--total", "100")

    assert (result["ops"], result["failed"]) == (100, 0)


def test_every_event_is_counted_for_every_watcher(load):
    options = ("--op", "watch", "--clients", "6", "--conns", "2", "--processes", "2")
    result = load(*options, "--seconds", "0.3")

    assert result["ops"] >= 6
    assert 0 < result["p50_ms"] <= result["max_ms"] < 60_000


def test_every_key_is_written_before_any_repeats(cluster, load):
    load(
        "--keep",
        "--total",
        "90",
        "--keys",
        "90",
        "--value-bytes",
        "7",
        "--clients",
        "6",
        "--processes",
        "3",
    )

    with Clerk(cluster.endpoints, timeout=30) as clerk:
        values = {clerk.get(f"_bench/kept/{number:09}") for number in range(90)}
    assert values == {b"vvvvvvv"}


@pytest.mark.parametrize("op", ["put", "watch"])
def test_a_run_leaves_the_keys_as_they_were(cluster, load, op):
    with Clerk(cluster.endpoints, timeout=30) as clerk:
        clerk.put_many({"key/000000000": "precious", "watch": "precious"})
        before = list(clerk.scan())

        load("--op", op, "--keys", "5", "--clients", "2", "--seconds", "0.2")

        assert list(clerk.scan()) == before


def test_seconds_limits_the_run(load):
    result = load("--seconds", "0.5", "--clients", "4", "--consistency", "stale", "--op", "get")

    assert result["ops"] > 0
    assert result["seconds"] == pytest.approx(0.5, abs=0.45)


def test_an_interrupted_run_prints_its_result(cluster):
    command = [sys.executable, "-m", "kvorum.bench.load", "--json", "--announce"]
    command += ["--seconds", "600", "--endpoints", ",".join(cluster.endpoints)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        assert process.stdout.readline() == "started\n"
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=60)

    assert process.returncode in (0, 1)  # 1: no operation had succeeded
    assert json.loads(output)["seconds"] < 60


@pytest.mark.parametrize("processes", ["1", "2"])
def test_an_unreachable_cluster_is_reported_without_a_traceback(run, processes):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # bound but not listening, so connections fail
        endpoint = f"127.0.0.1:{closed.getsockname()[1]}"
        options = ("--endpoints", endpoint, "--timeout", "0.3", "--processes", processes)
        code, output, errors = run("kvorum.bench.load", *options)

    assert (code, output) == (1, "")
    assert f"kvorum.bench.load: {endpoint}: " in errors
    assert "Traceback" not in errors


def test_a_cluster_is_started_when_no_endpoints_are_given(run):
    code, output, _ = run("kvorum.bench.load", "--total", "100", "--clients", "4")

    assert code == 0
    assert "ops 100, failed 0," in output


@pytest.mark.parametrize(("clients", "cores", "processes"), [(1, 2, 1), (64, 2, 2), (64, 1, 1)])
def test_load_processes_scale_with_clients_and_cores(monkeypatch, clients, cores, processes):
    monkeypatch.setattr(os, "cpu_count", lambda: cores)
    kvorum = Kvorum()
    command = kvorum.load_command(Load("put", clients, clients, 256, 1000, seconds=1.0))
    kvorum.close()
    assert command[command.index("--processes") + 1] == str(processes)
