"""deploy/kubernetes.yaml: what its parts say of each other is true."""

from itertools import pairwise

import pytest
import yaml

from kvorum.actors.net.keys import FILE
from kvorum.config import load
from tests import ROOT

DEPLOY = ROOT / "deploy"


@pytest.fixture
def objects():
    """All objects of the file, by kind and name."""
    found = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    return {(one["kind"], one["metadata"]["name"]): one for one in found}


@pytest.fixture
def config(objects, tmp_path):
    """The nodes' config."""
    file = tmp_path / "config.yaml"
    file.write_text(objects["ConfigMap", "kvorum"]["data"]["config.yaml"])
    return load(file)


def test_each_pod_finds_itself_in_the_config(objects, config):
    """A pod is called as its StatefulSet with a number, and found at the service of its set."""
    pods = objects["StatefulSet", "kvorum"]["spec"]
    names = [f"kvorum-{number}" for number in range(pods["replicas"])]
    domain = f"{pods['serviceName']}.default.svc.cluster.local"

    assert [(node.name, node.host) for node in config.nodes] == [
        (name, f"{name}.{domain}") for name in names
    ]
    assert objects["Service", pods["serviceName"]]["spec"]["clusterIP"] == "None"


def test_all_ports_are_those_of_the_config(objects, config):
    """Of pods, services and probes."""
    spec = objects["StatefulSet", "kvorum"]["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}

    for node in config.nodes:
        known = {"client": node.client_port, "peer": node.peer_port, "web": config.web_port(node)}
        assert known == ports
    for name in ("kvorum", "kvorum-clients"):
        served = objects["Service", name]["spec"]["ports"]
        assert {port["name"]: port["port"] for port in served}.items() <= ports.items()
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["port"] == "web"


def test_config_key_and_data_are_where_the_node_looks_for_them(objects):
    """The key lies in the data directory; every volume that is mounted exists."""
    pods = objects["StatefulSet", "kvorum"]["spec"]
    spec = pods["template"]["spec"]
    (container,) = spec["containers"]
    options = dict(pairwise(container["args"]))
    places = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}

    assert options["--config"] == f"{places['config']}/config.yaml"
    assert options["--data"] == places["data"]
    assert places["key"] == f"{places['data']}/{FILE}"
    claims = [claim["metadata"] for claim in pods["volumeClaimTemplates"]]
    assert places.keys() == {volume["name"] for volume in (*spec["volumes"], *claims)}
