"""The Prometheus metrics, and the dashboard and alerts in deploy/."""

import json
import re
import shutil

import pytest

from kvorum.actors.kvserver.disk_reads import DiskReadMeter
from kvorum.actors.node.resources import measure
from kvorum.gateways import metrics
from kvorum.gateways.metrics import exposition
from kvorum.jobs.monitoring.metrics import GAUGES as JOB_GAUGES
from kvorum.messages.gateway_health import GatewayHealth, GatewayState
from kvorum.raftstore.trace import RaftCounters
from kvorum.storage.verification import Verification
from tests import ROOT
from tests.gateways.prometheus import REGION_KINDS, REGION_NAMES, promtool
from tests.kv.conftest import Node, status_and_counters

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
"""The names of all time series that are exported without sharded spaces."""

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")


@pytest.fixture
def exported(tmp_path):
    """The metrics of a leader after two log writes, of 1 ms and 100 ms."""
    for name in ("log", "state"):
        (tmp_path / name).mkdir()
    node, raft = Node(), RaftCounters()
    for took_ms in (1, 100):
        raft.on_write(1, 0, 5)
        raft.on_written(1 + 100_000_000, 0, took_ms * 1_000_000)
    node.server.on_frame(b"c", b"no request")
    status, counts = status_and_counters(node, raft)
    counts |= dict(measure(tmp_path, 1_766_000_000)) | {"behind_2": 7, "repairs": 0}
    counts["disk_hung"] = 0
    counts |= {"leader_reachable": 1, "peer_silence_s_2": 40}
    counts |= {"stalled_regions": 0, "late_regions_2": 1}
    counts |= dict(DiskReadMeter().counters())
    counts["etcd_gateway_outages"] = 0
    counts |= dict(GatewayHealth(GatewayState.SERVING, certificate_expiry_s=1).counters())
    counts["backup_time_s"] = 1_700_000_000
    counts |= dict(Verification({}, 1.0, float, print).counters())
    _, text = exposition(status, counts, "")
    return text.decode()


def test_every_metric_has_a_value(exported):
    """Catches a counter that was renamed on only one side."""
    names = {
        re.split(r"[{ ]", line)[0] for line in exported.splitlines() if not line.startswith("#")
    }

    assert names == NAMES
    assert [name for name in REGION_NAMES if name in exported] == []


def test_histogram_buckets_are_cumulative_and_in_seconds(exported):
    pattern = re.compile(r'^kvorum_log_sync_seconds_bucket{le="(.*)"} (.*)$', re.MULTILINE)
    buckets = dict(pattern.findall(exported))

    assert buckets.pop("+Inf") == "2.0"
    assert [sum(float(end) >= took_s for end in buckets) for took_s in (0.001, 0.1)] == [
        sum(float(count) >= number for count in buckets.values()) for number in (1, 2)
    ]
    assert "\nkvorum_log_sync_seconds_sum 0.101\n" in exported


def test_wildcard_counters_become_labels(exported):
    assert '\nkvorum_refused_total{reason="bad_request"} 1.0\n' in exported
    assert '\nkvorum_raft_behind_entries{node="2"} 7.0\n' in exported


def test_both_voters_of_a_pair_use_the_same_label():
    status, _ = status_and_counters(Node(), RaftCounters())
    for node, other in (2, 10), (10, 2):
        _, text = exposition(status._replace(node=node), {f"peer_silence_s_{other}": 40}, "")
        assert b'\nkvorum_voter_silence_seconds{pair="2-10"} 40.0\n' in text


def test_a_bootstrapping_node_exports_its_status():
    status, _ = status_and_counters(Node(), RaftCounters())
    _, text = exposition(status._replace(role="waiting", reason="no node2"), {}, "")

    assert b"\nkvorum_ready 0.0\n" in text
    assert b"\nkvorum_sessions " not in text


@needs_promtool
def test_metrics_follow_prometheus_conventions(exported):
    status, _ = status_and_counters(Node(), RaftCounters())
    sources = {str(each.source): 1 for kind in REGION_KINDS.values() for each in kind}

    promtool("check", "metrics", stdin=exported)
    promtool("check", "metrics", stdin=exposition(status, sources, "")[1].decode())


def test_the_dashboard_and_alerts_use_existing_metrics():
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    panels = [panel for each in panels for panel in each.get("panels", [each])]  # rows have panels
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    queries.append((DEPLOY / "alerts.yaml").read_text())

    metric = re.compile(r"\b(?<!job:)(?:kvorum|process)_\w+")  # `job:` starts a recording rule
    used = set(metric.findall("\n".join(queries)))
    assert len(used) > 20
    assert used - NAMES - JOB_GAUGES.keys() == REGION_NAMES


def test_the_dashboards_top_row_shows_only_the_present():
    """A range query would show every node that was the leader in the last 15 minutes."""
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    targets = [target for panel in panels if panel["type"] == "stat" for target in panel["targets"]]
    assert {target.get("instant") for target in targets} == {True}


def test_the_dashboards_top_row_sets_its_own_colours():
    """By default, Grafana shows a value in green below 80, and otherwise in red."""
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    stats = {each["title"]: each["fieldConfig"] for each in panels if each["type"] == "stat"}
    steps = {title: each["defaults"]["thresholds"]["steps"] for title, each in stats.items()}
    assert steps["Ready nodes"][0] == {"color": "red", "value": None}
    assert steps["Writes per second"] == [{"color": "text", "value": None}]


@pytest.mark.slow
@needs_promtool
def test_alerts_fire_for_degraded_and_down_clusters_only():
    promtool("check", "config", str(DEPLOY / "prometheus.yaml"))
    promtool("test", "rules", str(ROOT / "tests/gateways/alerts.yaml"))


@needs_promtool
def test_job_alerts_fire_after_their_delays_and_end_with_the_incident():
    promtool("test", "rules", str(ROOT / "tests/gateways/job_alerts.yaml"))
