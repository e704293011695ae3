"""`kvorum bench`, against real clusters."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import Clerk, Cluster, op
from kvorum.cli.kvorum.main import main
from kvorum.loadgen import keys
from tests import ROOT
from tests.client.conftest import operator_clerk
from tests.cluster.harness.deployment import Deployment
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.exhaustive

BENCH = [sys.executable, str(ROOT / "launcher.py"), "bench"]
FIELDS = {
    *("op", "conns", "clients", "processes", "value_bytes", "keys", "consistency"),
    *("ops", "failed", "seconds", "per_s", "p50_ms", "p99_ms", "p999_ms", "max_ms"),
    *("pause_ms", "client_cpu_s"),
}


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def clerk(cluster):
    with Clerk(cluster.endpoints, timeout=DEADLINE_S) as clerk:
        yield clerk
        clerk.delete_prefix("")


def command(cluster: Cluster, *options: str) -> list[str]:
    return [*BENCH, "--endpoints", ",".join(cluster.endpoints), "--timeout", "30", *options]


def run(words: list[str], directory: Path | None = None) -> tuple[int, str, str]:
    result = subprocess.run(
        words, cwd=directory, capture_output=True, text=True, timeout=120, check=False
    )
    return result.returncode, result.stdout, result.stderr


@pytest.fixture
def load(cluster):
    """Run a load on the cluster, and return its result."""

    def load(*options: str):
        code, output, errors = run(command(cluster, "--json", *options))
        assert (code, errors) == (0, "")
        return json.loads(output)

    return load


@pytest.mark.slow
def test_the_local_cluster_is_found_and_its_figures_are_printed(tmp_path):
    with closing(Deployment(tmp_path)) as deployment:
        deployment.up(1)

        code, output, _ = run([*BENCH, "--total", "100", "--clients", "4"], tmp_path)

    lines = dict(line.split(maxsplit=1) for line in output.splitlines())
    assert code == 0
    assert lines["cluster"] == f"kvorum, 1 node at {deployment.endpoint(1)}"
    assert lines["load"] == "puts of 256 bytes to 100 keys; 4 clients on 4 connections"
    assert "operations/s (100 in " in lines["throughput"]
    assert lines["latency"].startswith("p50 ")
    assert lines["failures"] == "0"


@pytest.mark.parametrize("operation", ["put", "get", "append", "mixed"])
def test_every_operation_is_counted(load, operation):
    result = load(
        "--op", operation, "--clients", "8", "--conns", "2", "--total", "400", "--keys", "50"
    )

    assert result.keys() == FIELDS
    assert (result["op"], result["clients"], result["conns"]) == (operation, 8, 2)
    assert (result["ops"], result["failed"]) == (400, 0)
    assert 0 < result["p50_ms"] <= result["p99_ms"] <= result["p999_ms"] <= result["max_ms"]


def test_keep_alives_are_counted_and_their_leases_are_revoked(clerk, load):
    result = load("--op", "keepalive", "--clients", "8", "--conns", "2", "--total", "100")

    assert (result["ops"], result["failed"]) == (100, 0)
    assert not clerk.leases()


def test_every_event_is_counted_for_every_watcher(load):
    options = ("--op", "watch", "--clients", "6", "--conns", "2", "--processes", "2")
    result = load(*options, "--seconds", "0.3")

    assert result["ops"] >= 6
    assert 0 < result["p50_ms"] <= result["max_ms"] < 60_000


def test_every_key_is_written_before_any_repeats(clerk, load):
    load("--keep", "--total", "90", "--keys", "90", "--value-bytes", "7", "--processes", "3")

    values = {clerk.get(f"_bench/kept/{number:09}") for number in range(90)}
    assert values == {b"vvvvvvv"}


@pytest.mark.slow
def test_gets_first_write_their_keys_unless_an_earlier_run_has_kept_them(clerk, load):
    options = "--keep", "--op", "get", "--keys", "1500", "--seconds", "0.1", "--clients", "2"

    load(*options)
    written = list(clerk.scan("_bench/"))
    load(*options)

    assert [len(item.value) for item in written] == [256] * 1500
    assert list(clerk.scan("_bench/")) == written


@pytest.mark.parametrize("operation", ["put", "get", "watch"])
def test_a_run_leaves_the_keys_as_they_were(clerk, load, operation):
    clerk.put_many({"_bench/kept/000000000": "precious", "watch": "precious"})
    before = list(clerk.scan())

    load("--op", operation, "--keys", "5", "--clients", "2", "--seconds", "0.2")

    assert list(clerk.scan()) == before


@pytest.mark.slow
def test_keys_are_removed_in_slices(clerk):
    clerk.batch(op.put(key, "") for key in ["run0", *(f"run/{number}" for number in range(2_500))])

    assert list(keys.remove_keys(clerk, b"run/")) == [1_000, 1_000, 500]
    assert [item.key for item in clerk.scan()] == [b"run0"]


def test_seconds_limits_the_run(load):
    result = load("--seconds", "0.5", "--clients", "4", "--consistency", "stale", "--op", "get")

    assert result["ops"] > 0
    assert result["seconds"] == pytest.approx(0.5, abs=0.45)


@pytest.mark.parametrize(
    ("options", "number"),
    [
        pytest.param(["--processes", "2"], signal.SIGINT, marks=pytest.mark.slow),
        (["--processes", "1"], signal.SIGTERM),
        (["--op", "get", "--keys", "2000000"], signal.SIGINT),  # while it writes the keys
    ],
)
def test_an_interrupted_run_removes_its_keys(cluster, clerk, options, number):
    words = command(cluster, "--json", "--seconds", "600", *options)
    pipes = subprocess.PIPE
    with subprocess.Popen(words, stdout=pipes, stderr=pipes, text=True, process_group=0) as process:
        until(lambda: clerk.count("_bench/") > 1_500)
        os.killpg(process.pid, number)  # as a terminal does
        output, errors = process.communicate(timeout=120)

    assert (process.returncode, errors, clerk.count()) == (130, "", 0)
    assert output == "" if "get" in options else json.loads(output)["ops"] > 0


@pytest.mark.slow
def test_an_unreachable_cluster_is_reported_with_advice():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # bound but not listening, so connections fail
        endpoint = f"127.0.0.1:{closed.getsockname()[1]}"
        code, output, errors = run([*BENCH, "--endpoints", endpoint, "--timeout", "1"])

    assert (code, output) == (1, "")
    assert endpoint in errors
    assert errors.endswith("run `kvorum up`\n")


def test_a_refusal_ends_the_run_at_once():
    """The runs are so long that counting the refusals as failures would time the test out."""
    with Cluster(nodes=1) as cluster, operator_clerk(cluster) as operator:
        operator.admin.grant_permission("root", "admin")
        operator.admin.add_user("root", "sesame", roles=["root"])
        for role in "read", "write":
            operator.admin.grant_permission(role, role, "_bench/")
        operator.admin.add_user("reader", "secret", roles=["read"])
        operator.admin.add_user("ann", "secret", roles=["read", "write"])
        operator.admin.enable_auth()

        def refusal(*options: str) -> str:
            code, output, errors = run(command(cluster, "--seconds", "600", *options))
            assert (code, output, errors.count("\n"), operator.count()) == (1, "", 1, 0)
            return errors

        assert run(command(cluster, "--user", "ann:secret", "--total", "100"))[0] == 0
        assert "password" in refusal("--user", "ann:wrong")
        for options in ["--processes", "2"], ["--op", "get"], ["--op", "watch"]:
            assert "permission denied" in refusal("--user", "reader:secret", *options)

        words = command(cluster, "--seconds", "600", "--user", "ann:secret", "--processes", "2")
        with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as process:
            until(lambda: operator.count() > 100)
            operator.admin.revoke_role("ann", "write")
            _, errors = process.communicate(timeout=120)
        assert process.returncode == 1
        assert "permission denied" in errors
        assert "keys may be left, so run `clerk del --prefix _bench/" in errors


def test_large_values_get_fewer_keys(load):
    assert load("--value-bytes", "1000000", "--total", "1", "--clients", "1")["keys"] == 100


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--seconds 1 --total 1",
        "--total 1 --processes 2",
        "--clients 1 --conns 2",
        "--op watch --total 1",
    ],
)
def test_contradictory_options_are_rejected(options, capsys):
    assert main(["bench", *options.split()]) == 2
    assert options.split()[-2] in capsys.readouterr().err
