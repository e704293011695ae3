"""gateways/metrics.py and deploy/: what Prometheus gets of a node, and what is made of it."""

import json
import re
import shutil
import subprocess

import pytest

from kvorum.actors.host.resources import measure
from kvorum.gateways import metrics
from kvorum.gateways.metrics import exposition
from kvorum.messages.client import CountersRequest, StatusRequest
from kvorum.messages.client_codec import encode
from kvorum.messages.local import LogStatus
from kvorum.messages.peer import SYSTEM_REGION
from kvorum.raftstore.trace import RaftCounters
from tests import ROOT
from tests.kv.conftest import Node

DEPLOY = ROOT / "deploy"
KINDS = {
    "gauge": (metrics.NODE, *metrics.GAUGES),
    "counter": metrics.COUNTERS,
    "histogram": metrics.HISTOGRAMS,
}
NAMES = {
    f"{definition.name}{suffix}"
    for kind, definitions in KINDS.items()
    for definition in definitions
    for suffix in (("_bucket", "_sum", "_count") if kind == "histogram" else ("",))
}
"""Of all time series; `up` is Prometheus' own."""

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")


def promtool(*words: str, stdin=""):
    """Run a command of promtool; it must find nothing wrong."""
    done = subprocess.run(
        ["promtool", *words], input=stdin, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


def told(node, raft):
    """The status and the counters of a node."""
    node.server.on_frame(b"a", encode(StatusRequest(1)))
    node.server.on_frame(b"b", encode(CountersRequest(2)))
    node.turn()
    node.server.on_local(LogStatus(SYSTEM_REGION, 0, 1, 0, raft.counted()))
    (_, status), (_, counters) = node.turn()
    return status, dict(counters.counted)


@pytest.fixture
def shown(tmp_path):
    """The metrics of a leader whose disk was written to twice, in 1 and in 100 ms."""
    for name in ("log", "state"):
        (tmp_path / name).mkdir()
    node, raft = Node(), RaftCounters()
    for took_ms in (1, 100):
        raft.on_write(1, 0, 5)
        raft.on_written(1 + 100_000_000, 0, took_ms * 1_000_000)
    node.server.on_frame(b"c", b"no request")
    status, counts = told(node, raft)
    counts |= dict(measure(tmp_path, 1_766_000_000)) | {"behind_2": 7}
    _, text = exposition(status, counts, "")
    return text.decode()


def test_every_metric_has_a_value(shown):
    """So the names on both sides are the same: of the counts, and of what is made of them."""
    found = {re.split(r"[{ ]", line)[0] for line in shown.splitlines() if not line.startswith("#")}

    assert found == NAMES


def test_a_histogram_counts_in_seconds(shown):
    """Each bucket has all that took no longer than its end."""
    pattern = re.compile(r'^kvorum_log_sync_seconds_bucket{le="(.*)"} (.*)$', re.MULTILINE)
    buckets = dict(pattern.findall(shown))

    assert buckets.pop("+Inf") == "2.0"
    assert [sum(float(end) >= took_s for end in buckets) for took_s in (0.001, 0.1)] == [
        sum(float(count) >= number for count in buckets.values()) for number in (1, 2)
    ]
    assert "\nkvorum_log_sync_seconds_sum 0.101\n" in shown


def test_counts_with_a_label_are_told_apart(shown):
    """By the end of their names in what the node tells."""
    assert '\nkvorum_refused_total{reason="bad_request"} 1.0\n' in shown
    assert '\nkvorum_raft_behind_entries{node="2"} 7.0\n' in shown


def test_a_node_that_waits_has_metrics():
    """It has counted nothing yet, but a person wants to know that it waits."""
    status, _ = told(Node(), RaftCounters())
    _, text = exposition(status._replace(role="waiting", reason="no node2"), {}, "")

    assert b"\nkvorum_ready 0.0\n" in text
    assert b"\nkvorum_sessions " not in text


@needs_promtool
def test_the_metrics_follow_the_conventions(shown):
    """Base units, _total, and a sentence for each."""
    promtool("check", "metrics", stdin=shown)


def test_the_page_lists_all_metrics():
    """With their kinds, labels and sentences."""
    rows = [
        f"| `{found.name}` | {kind} | {found.label} | {found.help} |"
        for kind, definitions in KINDS.items()
        for found in definitions
    ]

    assert (
        re.findall(
            r"^\| `(?:kvorum|process)_.*$", (ROOT / "docs/metrics.md").read_text(), re.MULTILINE
        )
        == rows
    )


def test_the_dashboard_and_the_alerts_use_metrics_that_exist():
    """A panel without data looks like a cluster without load."""
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    queries.append((DEPLOY / "alerts.yaml").read_text())

    used = {name for query in queries for name in re.findall(r"\b(?:kvorum|process)_\w+", query)}
    assert len(used) > 20
    assert used - NAMES == set()


@needs_promtool
def test_the_alerts_fire_when_they_should():
    """Three clusters: a healthy one, one that has lost a node, and one that has lost all."""
    promtool("check", "config", str(DEPLOY / "prometheus.yaml"))
    promtool("test", "rules", str(ROOT / "tests/gateways/alerts.yaml"))
