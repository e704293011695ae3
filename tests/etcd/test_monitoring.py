"""What etcd's dashboard and alerts see when a real Prometheus scrapes the etcd ports."""

import json
import shutil
import subprocess
from contextlib import closing
from urllib.parse import urlencode

import pytest

from kvorum import Cluster
from tests.cluster.harness.cluster import Ports
from tests.etcd.gateway.process import call
from tests.support.waiting import until

pytestmark = [
    pytest.mark.exhaustive,
    pytest.mark.skipif(
        not (shutil.which("prometheus") and shutil.which("etcdctl")),
        reason="needs prometheus and etcdctl",
    ),
]

NO_LEADER = "etcd_server_has_leader == 0"
INSUFFICIENT_MEMBERS = "sum(up) < (count(up) + 1) / 2"
PUT = 'grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put"'
WATCH = 'grpc_type="bidi_stream", grpc_service="etcdserverpb.Watch"'
OPEN_WATCHES = (
    f"sum(grpc_server_started_total{{{WATCH}}}) - sum(grpc_server_handled_total{{{WATCH}}})"
)

HEALTHY = (
    "sum(etcd_server_has_leader) == 3",
    "sum(etcd_server_is_leader) == 1",
    "count(0 < etcd_server_leader_changes_seen_total <= kvorum_raft_term) == 3",
    "sum(etcd_server_proposals_failed_total) == 0",
    f"sum(grpc_server_started_total{{{PUT}}}) == 3",
    f'grpc_server_handled_total{{{PUT}, grpc_code="OK"}} == 1',
    f'grpc_server_handled_total{{{PUT}, grpc_code="InvalidArgument"}} == 2',
    f"histogram_quantile(0.99, grpc_server_handling_seconds_bucket{{{PUT}}}) > 0",
    'histogram_quantile(0.99, etcd_network_peer_round_trip_time_seconds_bucket{To!=""}) > 0',
    "histogram_quantile(0.99, etcd_disk_wal_fsync_duration_seconds_bucket) > 0",
    "histogram_quantile(0.99, etcd_disk_backend_commit_duration_seconds_bucket) > 0",
    "etcd_network_client_grpc_received_bytes_total > 100000",
    "0 < etcd_network_client_grpc_sent_bytes_total < 100000",
    'etcd_network_peer_sent_bytes_total{To!=""} > 100000',
    'etcd_network_peer_received_bytes_total{From!=""} > 100000',
    "0 < etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes < 0.95",
    "etcd_mvcc_db_total_size_in_use_in_bytes / etcd_mvcc_db_total_size_in_bytes > 0.5",
    "process_resident_memory_bytes > 0",
    f"{OPEN_WATCHES} == 0",
)


@pytest.fixture
def ports():
    with closing(Ports()) as free:
        yield {name: free.take() for name in ("node1", "node2", "node3", "prometheus")}


@pytest.fixture
def cluster(ports, tmp_path):
    settings = {"etcd": {"port": ports["node1"], "node_ports": ports}, "storage": {"flush_ms": 100}}
    (tmp_path / "config.yaml").write_text(json.dumps(settings))
    with Cluster(3, config=tmp_path / "config.yaml", timeout=120) as running:
        yield running


@pytest.fixture
def expect(cluster, ports, tmp_path):
    """Run Prometheus, and return a function that waits until each query has a result."""
    targets = [f"127.0.0.1:{ports[name]}" for name in cluster.names]
    job = {"job_name": "etcd", "scrape_interval": "1s", "static_configs": [{"targets": targets}]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    command.append(f"--web.listen-address=127.0.0.1:{ports['prometheus']}")

    def holds(query):
        try:
            response = call(ports["prometheus"], f"/api/v1/query?{urlencode({'query': query})}")
        except json.JSONDecodeError:  # Prometheus is starting
            return False
        return response and response["data"]["result"]

    def wait(*queries: str):
        for query in queries:
            until(lambda: holds(query), 60, query)  # noqa: B023

    with subprocess.Popen(command, cwd=tmp_path) as prometheus:
        yield wait
        prometheus.kill()


def test_the_metrics_follow_an_outage(cluster, ports, expect):
    etcdctl = ["etcdctl", f"--endpoints=127.0.0.1:{ports['node1']}", "--command-timeout=60s"]
    with subprocess.Popen([*etcdctl, "--dial-timeout=60s", "watch", "other"]) as watch:
        try:
            expect(f"{OPEN_WATCHES} == 1")
        finally:
            watch.kill()
    assert subprocess.call([*etcdctl, "put", "key", "v" * 100_000]) == 0
    assert subprocess.call([*etcdctl, "put", "", "v"]) != 0
    assert "error" in call(ports["node1"], "/v3/kv/put")
    expect(*HEALTHY, f"absent({NO_LEADER})", f"absent({INSUFFICIENT_MEMBERS})")

    cluster.pause("node3")
    expect(f'etcd_server_has_leader{{instance="127.0.0.1:{ports["node3"]}"}} == 0')

    cluster.kill("node3")
    cluster.kill("node2")
    assert subprocess.call([*etcdctl, "--command-timeout=1s", "put", "key", "v"]) != 0
    expect(INSUFFICIENT_MEMBERS, NO_LEADER, "etcd_server_proposals_failed_total > 0")
    expect('irate(etcd_network_peer_sent_failures_total{To="2"}[1m]) > 0')

    cluster.start("node2")
    expect("sum(etcd_server_has_leader) == 2", f"absent({INSUFFICIENT_MEMBERS})")
    expect("etcd_server_leader_changes_seen_total > 1")
