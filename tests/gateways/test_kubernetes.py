"""The objects in deploy/kubernetes.yaml are consistent with each other."""

from itertools import pairwise

import pytest
import yaml

from kvorum.actors.net.keys import FILE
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


def test_config_key_and_data_are_mounted_where_the_node_expects(objects):
    pods = objects["StatefulSet", "kvorum"]["spec"]
    spec = pods["template"]["spec"]
    (container,) = spec["containers"]
    options = dict(pairwise(container["args"]))
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}

    assert options["--config"] == f"{mounts['config']}/config.yaml"
    assert options["--data"] == mounts["data"]
    assert mounts["key"] == f"{mounts['data']}/{FILE}"
    claims = [claim["metadata"] for claim in pods["volumeClaimTemplates"]]
    assert mounts.keys() == {volume["name"] for volume in (*spec["volumes"], *claims)}
