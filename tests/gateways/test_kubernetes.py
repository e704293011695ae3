"""The objects in deploy/kubernetes.yaml are consistent with each other."""

import pytest
import yaml

from kvorum.config import load
from tests import ROOT

DEPLOY = ROOT / "deploy"


@pytest.fixture
def objects():
    """The manifest's objects, by kind and name."""
    documents = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    return {(item["kind"], item["metadata"]["name"]): item for item in documents}


@pytest.fixture
def config(objects, tmp_path):
    file = tmp_path / "config.yaml"
    file.write_text(objects["ConfigMap", "kvorum"]["data"]["config.yaml"])
    return load(file)


def test_pod_names_and_hosts_match_the_config(objects, config):
    pods = objects["StatefulSet", "kvorum"]["spec"]
    names = [f"kvorum-{number}" for number in range(pods["replicas"])]
    domain = f"{pods['serviceName']}.default.svc.cluster.local"

    assert [(node.name, node.host) for node in config.nodes] == [
        (name, f"{name}.{domain}") for name in names
    ]
    assert objects["Service", pods["serviceName"]]["spec"]["clusterIP"] == "None"


def test_pod_service_and_probe_ports_match_the_config(objects, config):
    spec = objects["StatefulSet", "kvorum"]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    for node in config.nodes:
        expected = {
            "client": node.client_port,
            "peer": node.peer_port,
            "web": config.web_port(node),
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


def test_every_pod_is_hardened(objects):
    job = objects["CronJob", "kvorum-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    for pod in (objects["StatefulSet", "kvorum"]["spec"]["template"]["spec"], job["spec"]):
        (container,) = pod["containers"]
        assert container["securityContext"] == {
            "readOnlyRootFilesystem": True,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        }
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["enableServiceLinks"] is pod["automountServiceAccountToken"] is False
    assert job["metadata"]["labels"] != objects["Service", "kvorum"]["spec"]["selector"]
