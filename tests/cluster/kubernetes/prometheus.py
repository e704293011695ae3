"""A local Prometheus that does what the operator would do with the chart's monitor and rules."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

from tests import ROOT
from tests.cluster.kubernetes.chart import render
from tests.cluster.kubernetes.namespace import Namespace
from tests.support.ports import reserve_base_port

FIELDS = {"sourceLabels": "source_labels", "targetLabel": "target_label"}
POD = "__meta_kubernetes_pod_"


class Prometheus:
    def __init__(self, address: str, job: str) -> None:
        self._address = address
        self._job = job

    def critical_alerts(self) -> set[str]:
        series = self._query('ALERTS{alertstate="firing", severity="critical"}')
        return {each["metric"]["alertname"] for each in series}

    def panel(self, title: str) -> dict[str, float]:
        """Return the current values of a panel of the dashboard, by their series' labels."""
        panels = json.loads((ROOT / "deploy/grafana.json").read_text())["panels"]
        (target,) = next(panel["targets"] for panel in panels if panel["title"] == title)
        series = self._query(target["expr"].replace("$job", self._job))
        return {",".join(each["metric"].values()): float(each["value"][1]) for each in series}

    def _query(self, query: str):
        with urlopen(f"http://{self._address}/api/v1/query?{urlencode({'query': query})}") as reply:
            return json.load(reply)["data"]["result"]


@contextmanager
def running_prometheus(namespace: Namespace) -> Iterator[Prometheus]:
    objects = render(namespace=namespace.name, monitoring={"podMonitor": True, "rules": True})
    rules, monitor = objects["PrometheusRule", "kvorum"], objects["PodMonitor", "kvorum"]
    paths = f"--accept-paths=^/api/v1/namespaces/{namespace.name}/pods"
    read_only = "--reject-methods=POST,PUT,PATCH,DELETE"
    with namespace.running("kubectl", "proxy", "--port=0", paths, read_only) as greeting:
        config = {
            "global": {"evaluation_interval": "15s"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [_job(monitor["spec"], namespace.name, greeting.split()[-1])],
        }
        (namespace.directory / "rules.yml").write_text(json.dumps(rules["spec"]))
        (namespace.directory / "prometheus.yml").write_text(json.dumps(config))
        address = f"127.0.0.1:{reserve_base_port(1) + 1}"
        files = "--config.file=prometheus.yml", "--storage.tsdb.path=metrics"
        with namespace.running("prometheus", *files, f"--web.listen-address={address}"):
            yield Prometheus(address, f"{namespace.name}/kvorum")


def _job(monitor: dict[str, Any], namespace: str, proxy: str) -> dict[str, Any]:
    """Discover the pods, and scrape them through the API server."""
    (endpoint,) = monitor["podMetricsEndpoints"]
    selector = ",".join(map("=".join, monitor["selector"]["matchLabels"].items()))
    discovery = {
        "role": "pod",
        "api_server": f"http://{proxy}",
        "namespaces": {"names": [namespace]},
        "selectors": [{"role": "pod", "label": selector}],
    }
    relabelings = [
        {
            "action": "keep",
            "sourceLabels": [POD + "container_port_name"],
            "regex": endpoint["port"],
        },
        {"targetLabel": "__address__", "replacement": proxy},
        {
            "targetLabel": "__metrics_path__",
            "sourceLabels": [POD + "name", POD + "container_port_number"],
            "separator": ":",
            "replacement": f"/api/v1/namespaces/{namespace}/pods/$1/proxy/metrics",
        },
        *endpoint["relabelings"],
    ]
    return {
        "job_name": "pods",
        "scrape_interval": endpoint["interval"],
        "kubernetes_sd_configs": [discovery],
        "relabel_configs": [
            {FIELDS.get(field, field): value for field, value in each.items()}
            for each in relabelings
        ],
    }
