"""Runs each benchmark at a tiny size."""

import json
import shutil
import sys

import pytest

from kvorum.bench.latency.systems import install_hint
from kvorum.bench.scale_out import results
from kvorum.bench.systems.etcd import PROGRAMS, Etcd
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
    assert "redis is not installed; run: apt-get install redis-server" in output
    assert all(title in output for title in titles)
    assert "There is no summary without etcd results." in output


@needs_etcd
def test_versus_runs_etcd_and_the_gateway(run):
    options = ("--quick", "--rows", "put-64", "--seconds", "0.3", "--keys", "200", "--only", "etcd")
    code, output, errors = run("kvorum.bench.versus", *options, "--only", "gateway")

    assert (code, errors) == (0, "")
    assert "| etcd API: puts/s, 64 clients" in output


@needs_etcd
def test_limits_serves_every_request_on_both_systems(run):
    code, output, errors = run("kvorum.bench.limits", "--quick")

    assert (code, errors) == (0, ""), output
    assert "| Delete 5,000 keys with previous values" in output
    assert "failed" not in output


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


@pytest.mark.parametrize(("sweep", "xs"), [("clients", [1, 64]), ("uptime", [0.0001])])
def test_scale_plots_a_sweep_and_keeps_other_results(run, tmp_path, sweep, xs):
    load = {"per_s": 1.0, "p99_ms": 2.0}
    point = {"x": 3, "put": load, "get": load, "memory_mb": 4, "disk_mb": 5}
    before = {"notes": ["an earlier day"], "points": [point]}
    (tmp_path / "scale.json").write_text(json.dumps({"nodes": before}))
    options = ("--quick", "--sweeps", sweep, "--seconds", "0.3", "--hours", "0.0001")
    code, output, errors = run("kvorum.bench.scale", *options, "--into", str(tmp_path))

    assert (code, errors) == (0, "")
    assert f"saved in {tmp_path}" in output
    assert b"<svg" in (tmp_path / f"scale-{sweep}.svg").read_bytes()
    assert (tmp_path / f"scale-{sweep}.png").read_bytes().startswith(b"\x89PNG")
    page = (tmp_path / "scale.md").read_text()
    assert f"](scale-{sweep}.svg)" in page
    assert "an earlier day" in page
    figures = json.loads((tmp_path / "scale.json").read_text())
    assert [point["x"] for point in figures[sweep]["points"]] == xs
    assert figures["nodes"] == before


def test_scale_refuses_a_damaged_file_before_it_measures(run, tmp_path):
    (tmp_path / "scale.json").write_text('{"nodes": ["of another form"]}')
    code, output, errors = run("kvorum.bench.scale", "--quick", "--into", str(tmp_path))

    assert (code, output) == (1, "")
    assert "is not a valid results file" in errors


def test_scale_out_times_real_nodes(run):
    options = ("3x3", "--loads", "A", "E", "--seconds=1", "--slowdown=2")
    code, output, errors = run("kvorum.bench.scale_out", *options)

    assert code == 0, errors
    assert output.count("Timing(per_s=") == 2
    assert "per_s=0," not in output


def test_scale_out_saves_the_same_counts_in_every_run_and_keeps_the_timings(run, tmp_path):
    for file in (results.README, results.GUIDE, results.RESULTS):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    slow, fast = results.Timing(1_000, 1, 0), results.Timing(77_000, 1, 0)
    layouts = {"3x0": {"put": slow, "get": slow}, "9x9": {"put": fast, "get": fast}}
    results.save(results.Results(timed=results.Run("An earlier day.", layouts)), tmp_path)
    options = ("3x3", "--counts", "--loads=A", "--operations=1000", f"--save={tmp_path}")

    counts = []
    for seed in "12":
        code, _, errors = run("kvorum.bench.scale_out", *options, PYTHONHASHSEED=seed)
        assert code == 0, errors
        saved = results.read(tmp_path).counted
        assert saved
        counts.append(saved.layouts["3x3"]["A"])

    assert counts[0] == counts[1]
    guide = (tmp_path / results.GUIDE).read_text()
    assert f"| {counts[0].per_s:,} " in guide
    assert "| 77,000 (77.0) " in guide
    assert "77.0 times the puts" in (tmp_path / results.README).read_text()
    assert "Timed" in (tmp_path / results.CHART).read_text()


def test_failover_loses_no_acknowledged_write(run):
    code, output, errors = run("kvorum.bench.failover", "--kills", "1", "--clerks", "2")

    assert (code, errors) == (0, "")
    assert "; 0 violations" in output


def test_restart_runs(run):
    code, output, errors = run("kvorum.bench.restart", "--keys", "1000", "--times", "1")

    assert (code, errors) == (0, "")
    assert ", linearizable " in output


def test_job_queue_runs(run):
    code, output, errors = run("kvorum.bench.job_queue", "--backlog=4", "--nodes=1", "--rounds=1")

    assert (code, errors) == (0, "")
    assert output.startswith("4 waiting, 16 workers: ")


@pytest.mark.parametrize(
    ("scenario", "result"),
    [("compare", "KiB read per get"), ("lifecycle", "100 of 100 keys are intact")],
)
def test_capacity_runs_to_its_end(run, scenario, result):
    options = "--keys=100", "--memory-mib=0", "--seconds=0.5", "--without-etcd"

    _, output, errors = run("kvorum.bench.capacity", scenario, *options)

    assert result in output, errors


def test_peers_prints_every_row_and_names_what_is_not_installed(run):
    code, output, errors = run("kvorum.bench.peers", "--rounds=1", "--seconds=0.05")

    header, _, *rows = [line.split(" | ") for line in output.splitlines() if line.startswith("|")]
    assert code == 0, errors
    assert len(rows) == 12 and all(row[1][0].isdigit() for row in rows)
    for name in ("Redis", "SQLite", "Postgres"):
        assert (name in "".join(header)) != (f"{name} is not installed: " in errors)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_space_reports_disk_and_memory(run):
    code, output, errors = run("kvorum.bench.space", "--jobs", "600", "--idle-s", "0")

    assert (code, errors) == (0, "")
    assert "| Bytes passed to `write`, per job |" in output
