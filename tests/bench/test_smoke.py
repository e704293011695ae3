"""Runs each benchmark at a tiny size."""

import resource
import shutil
import subprocess
import sys

import pytest

from kvorum.bench.__main__ import BENCHMARKS
from kvorum.bench.latency.systems import install_hint
from kvorum.bench.scale_out.timed import can_limit_cpu
from kvorum.bench.support.report import RESULTS_DIRECTORY
from kvorum.bench.support.systems.etcd import PROGRAMS, Etcd, InstalledEtcd
from tests import ROOT

pytestmark = pytest.mark.exhaustive

needs_etcd = pytest.mark.skipif(
    bool(Etcd.install_hint()) or not (PROGRAMS / "etcdload").exists(),
    reason="building etcd and its client takes minutes; run bench.versus once",
)


@pytest.mark.parametrize(
    ("rows", "titles"),
    [
        ("put-16,gap", ("| put-16", "| downtime after leader kill")),
        ("keys", ("| memory per node", "| total disk", "| downtime after killing all nodes")),
    ],
)
def test_versus_runs_without_other_systems_installed(run, rows, titles):
    sizes = ("--seconds", "0.3", "--keys", "200", "--many-keys", "500", "--watch-s", "0.5")
    code, output, errors = run("kvorum.bench.versus", "--quick", "--rows", rows, *sizes, PATH="")

    assert (code, errors) == (0, "")
    assert "etcd is built from source, which needs" in output
    assert all(title in output for title in titles)
    assert "There is no summary without etcd results." in output


@pytest.mark.parametrize(
    ("hard_limit", "code", "text"),
    [(8_192, 0, "| get-1000-conns"), (1_024, 1, "skipping get-1000-conns: it needs 6,000 open")],
)
def test_versus_raises_its_limit_on_open_files_or_says_that_it_cannot(hard_limit, code, text):
    if 0 < resource.getrlimit(resource.RLIMIT_NOFILE)[1] < hard_limit:
        pytest.skip(f"the hard limit on open files is below {hard_limit}")
    script = f'ulimit -Sn 1024 && ulimit -Hn {hard_limit} && exec "$@"'
    command = ["sh", "-c", script, "sh", sys.executable, "-m", "kvorum.bench.versus", "--quick"]
    command += ["--only=kvorum", "--rows=get-1000-conns", "--seconds=0.3", "--keys=200"]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == code, done.stderr
    assert text in done.stdout


@needs_etcd
def test_versus_runs_etcd_and_the_gateway(run):
    options = ("--quick", "--rows", "put-64", "--seconds", "0.3", "--keys", "200", "--only", "etcd")
    code, output, errors = run("kvorum.bench.versus", *options, "--only", "gateway")

    assert (code, errors) == (0, "")
    assert "| etcd API: puts/s, 64 requests" in output


@pytest.mark.skipif(bool(install_hint()), reason=install_hint())
def test_latency_slows_down_the_disks_and_the_network(run):
    options = ("--profiles=zones", "--rounds=1", "--seconds=0.2")
    code, output, errors = run("kvorum.bench.latency", *options)

    assert code == 0, errors
    (row,) = [line for line in output.splitlines() if "One client's puts" in line]
    _, _, kvorum_ms, etcd_ms, _ = row.split(" | ")
    assert min(float(kvorum_ms), float(etcd_ms)) >= 4, "one flush and two round trips"


def test_versus_refuses_an_unknown_row(run):
    code, _, errors = run("kvorum.bench.versus", "--rows", "put-3")

    assert code == 2
    assert "unknown workload: put-3" in errors


def test_the_list_has_every_benchmark():
    bench = ROOT / "bench"
    scripts = {file.stem for file in bench.glob("[a-z]*.py") if '"__main__"' in file.read_text()}
    packages = {file.parent.name for file in bench.glob("*/__main__.py")}

    assert {each.name for each in BENCHMARKS} == scripts | packages


def test_the_first_benchmark_prints_one_table_and_leaves_only_its_chart(run, tmp_path):
    chart = tmp_path / "chart.svg"
    options = "--rounds=1", f"--chart={chart}"
    code, output, progress = run("kvorum.bench.quick", *options, TMPDIR=str(tmp_path))

    assert code == 0, progress
    assert "Kvorum: failover" in progress
    header, _, *rows = [line.split(" | ") for line in output.splitlines() if line.startswith("|")]
    assert len(header) == (3 if InstalledEtcd.server() else 2)
    assert len(rows) == 6
    assert "Downtime when the leader is killed" in chart.read_text()
    assert not list(tmp_path.glob("bench-*"))


def test_scale_out_saves_a_point_for_each_layout_load_and_number_of_clients(run, tmp_path):
    shutil.copy(RESULTS_DIRECTORY / "scale-out.md", tmp_path)
    options = ["3x3", "3x0x2", "--clients", "2", "8", "--seconds=0.3"]
    slowdown = 2 if can_limit_cpu(2) else 1
    options += [f"--slowdown={slowdown}", f"--save={tmp_path}"]
    code, output, errors = run("kvorum.bench.scale_out", *options)

    assert code == 0, errors
    assert output.count("| Puts") == output.count("| Gets") == 4
    assert ": 0 per second" not in errors
    page = (tmp_path / "scale-out.md").read_text()
    assert output in page
    assert "## Method" in page
    assert "2 separate clusters" in (tmp_path / "scale-out.svg").read_text()


def test_bulk_runs_to_its_end(run):
    _, output, errors = run("kvorum.bench.bulk", "--keys=100", "--without-etcd")

    assert "all keys were restored" in output, errors


def test_peers_prints_every_row_and_names_what_is_not_installed(run):
    code, output, errors = run("kvorum.bench.peers", "--rounds=1", "--seconds=0.05")

    header, _, *rows = [line.split(" | ") for line in output.splitlines() if line.startswith("|")]
    assert code == 0, errors
    assert len(rows) == 12 and all(row[1][0].isdigit() for row in rows)
    for name in ("Redis", "SQLite", "Postgres"):
        assert (name in "".join(header)) != (f"{name} is not installed: " in errors)
