"""The Helm chart renders objects that are valid and consistent with each other."""

import json
import re
from typing import Any

import pytest
import yaml

from kvorum.config import Config, load
from tests import ROOT
from tests.cluster.kubernetes.chart import Objects, helm, needs_helm, render

pytestmark = [pytest.mark.slow, needs_helm]

EVERYTHING: dict[str, Any] = {
    "bootstrap": True,
    "auth": {"enabled": True},
    "etcd": {"enabled": True},
    "networkPolicy": {"enabled": True},
    "monitoring": {"podMonitor": True, "rules": True, "dashboard": True, "labels": {"a": "b"}},
}


@pytest.fixture(scope="module")
def objects():
    return render(**EVERYTHING)


def of_kind(objects: Objects, kind: str) -> list[Any]:
    return [item for item in objects.values() if item["kind"] == kind]


def config_of(objects: Objects, directory, name: str = "kvorum") -> Config:
    file = directory / "config.yaml"
    file.write_text(objects["ConfigMap", name]["data"]["config.yaml"])
    return load(file)


def node_pod(**values: object):
    return render("kvorum", "default", **values)["StatefulSet", "kvorum"]["spec"]["template"]


@pytest.mark.parametrize("values", [{}, EVERYTHING, {"maintenance": True}])
def test_the_chart_passes_lint(values):
    helm("lint", "--strict", **values)


@pytest.mark.parametrize("release", ["kvorum", "shop", "123", "a.b", "x" * 38, "x" * 53])
def test_any_release_has_valid_names_that_match_the_config(release, tmp_path):
    objects = render(release, "456", replicas=5, **EVERYTHING)
    (nodes,) = of_kind(objects, "StatefulSet")
    name, service = nodes["metadata"]["name"], nodes["spec"]["serviceName"]
    pods = [f"{name}-{number}" for number in range(nodes["spec"]["replicas"])]

    assert [(node.name, node.host) for node in config_of(objects, tmp_path, name).nodes] == [
        (pod, f"{pod}.{service}.456.svc.cluster.local") for pod in pods
    ]
    assert objects["Service", service]["spec"]["clusterIP"] == "None"
    for (kind, name), item in objects.items():
        assert re.fullmatch("[a-z][a-z0-9-]*", name)
        assert len(name) <= (52 if kind in {"StatefulSet", "CronJob"} else 63)
        assert item["metadata"]["namespace"] == "456"


def test_pod_service_and_probe_ports_match_the_config(objects, tmp_path):
    config = config_of(objects, tmp_path)
    spec = objects["StatefulSet", "kvorum"]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    for node in config.nodes:
        expected = {
            "client": node.client_port,
            "peer": node.peer_port,
            "web": config.web_port(node),
            "etcd": config.etcd_port(node),
        }
        assert expected == ports
    for name in ("kvorum", "kvorum-clients"):
        served = objects["Service", name]["spec"]["ports"]
        assert {port["name"]: port["port"] for port in served}.items() <= ports.items()
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["port"] == "web"
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz?exclude=etcd"


def test_pods_are_spread_by_the_label_that_tells_a_node_its_zone(objects):
    pod = objects["StatefulSet", "kvorum"]["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    (variable,) = (each for each in container["env"] if each["name"] == "KVORUM_HOST_ZONE")
    spread = pod["spec"]["topologySpreadConstraints"][0]

    field = variable["valueFrom"]["fieldRef"]["fieldPath"]
    assert field == f"metadata.labels['{spread['topologyKey']}']"
    assert spread["labelSelector"]["matchLabels"] == pod["metadata"]["labels"]


def test_every_pod_is_hardened_and_no_service_selects_a_job(objects):
    jobs = [*of_kind(objects, "Job"), objects["CronJob", "kvorum-backup"]["spec"]["jobTemplate"]]
    for owner in (objects["StatefulSet", "kvorum"], *jobs):
        pod = owner["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        assert container["securityContext"] == {
            "readOnlyRootFilesystem": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        }
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["enableServiceLinks"] is pod["automountServiceAccountToken"] is False
    for job in jobs:
        labels = job["spec"]["template"]["metadata"]["labels"]
        for service in of_kind(objects, "Service"):
            assert service["spec"]["selector"].items() - labels.items()


def test_only_an_installation_with_permission_bootstraps():
    assert "kvorum bootstrap" in helm("template", bootstrap=True)
    assert "kvorum bootstrap" not in helm("template")
    assert "kvorum bootstrap" not in helm("template", "--is-upgrade", bootstrap=True)


def test_a_rollback_restores_the_bootstrap_job_without_its_permit(objects):
    assert ("Job", "kvorum-bootstrap") in objects
    assert ("ConfigMap", "kvorum-bootstrap") not in objects


def test_a_new_setting_restarts_the_pods_but_a_new_size_does_not():
    assert node_pod() != node_pod(config={"logging": {"level": "debug"}})
    assert node_pod() == node_pod(replicas=5, bootstrap=True)


def test_every_setting_that_the_chart_does_not_own_can_be_set(tmp_path):
    settings = yaml.safe_load((ROOT / "config.yaml").read_text())
    for name in ("nodes", "data_directory", "host"):
        del settings[name]
    for name in ("port", "node_ports", "cert", "key", "client_ca", "client_crl"):
        del settings["etcd"][name]
    del settings["web"]["port_offset"]
    settings["security"] = {"client_encryption": "always"}
    settings["storage"]["quota_bytes"] = 8 * 2**30  # Helm reads numbers as floats

    config = config_of(render(config=settings, zones=["1", "b"], **EVERYTHING), tmp_path)

    assert config.storage.quota_bytes == 8 * 2**30
    assert config.security.initial_admin and config.etcd.port
    assert [node.zone for node in config.nodes] == ["1", "b", ""]


@pytest.mark.parametrize(
    ("values", "culprit"),
    [
        ({"image": ""}, "set image"),
        ({"keySecret": ""}, "set keySecret"),
        ({"replicas": 0}, "replicas"),
        ({"replicaCount": 5}, "replicaCount"),
        ({"bootstrap": "false"}, "bootstrap"),
        ({"storage": {"size": "10GB"}}, "size"),
        ({"backups": {"schedule": "daily"}}, "schedule"),
        ({"etcd": {"clientCertificates": True}}, "tlsSecret"),
        ({"config": {"nodes": []}}, "nodes"),
        ({"config": {"raft": {"heartbeat": 50}}}, "heartbeat"),
        ({"config": {"web": {"access": "none"}}}, "access"),  # the probes need the port
    ],
)
def test_a_bad_value_is_rejected_by_name(values, culprit):
    with pytest.raises(ValueError, match=culprit):
        render(**values)


def test_an_empty_list_of_clients_admits_nobody():
    """To Kubernetes, an empty `from` means everybody."""
    objects = render(networkPolicy={"enabled": True, "clients": [], "monitoring": []})
    (own_pods,) = objects["NetworkPolicy", "kvorum"]["spec"]["ingress"]
    assert own_pods["from"]


def test_the_rules_and_the_dashboard_are_those_in_deploy(objects):
    *groups, _release = objects["PrometheusRule", "kvorum"]["spec"]["groups"]
    dashboard = objects["ConfigMap", "kvorum-dashboard"]["data"]["kvorum.json"]

    assert groups == yaml.safe_load((ROOT / "deploy/alerts.yaml").read_text())["groups"]
    assert json.loads(dashboard) == json.loads((ROOT / "deploy/grafana.json").read_text())
