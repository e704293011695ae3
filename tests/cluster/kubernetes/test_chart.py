"""The Helm chart renders objects that are valid and consistent with each other."""

import json
import re
import shutil
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from kvorum.config import Config, ConfigError, load
from tests import ROOT
from tests.cluster.kubernetes.chart import (
    CHART,
    REQUIRED,
    SCHEMA,
    Objects,
    helm,
    needs_helm,
    render,
)

pytestmark = [pytest.mark.slow, needs_helm]

EVERYTHING: dict[str, Any] = {
    "bootstrap": True,
    "auth": {"enabled": True},
    "etcd": {"enabled": True},
    "networkPolicy": {"enabled": True},
    "monitoring": {"podMonitor": True, "rules": True, "dashboard": True, "labels": {"a": "b"}},
    "serviceAccount": {"create": True},
}


@pytest.fixture(scope="module")
def objects():
    return render(**EVERYTHING)


def of_kind(objects: Objects, kind: str) -> list[Any]:
    return [item for item in objects.values() if item["kind"] == kind]


def config_of(objects: Objects, directory, name: str = "kvorum") -> Config:
    file = directory / "config.yaml"
    file.write_text(objects["ConfigMap", name]["data"]["config.yaml"])
    (node,) = objects["StatefulSet", name]["spec"]["template"]["spec"]["containers"]
    return load(file, environment={each["name"]: each.get("value") for each in node["env"]})


def pods_of(objects: Objects) -> list[Any]:
    """Return the pod templates: first the nodes', and then the jobs'."""
    backups = [item["spec"]["jobTemplate"] for item in of_kind(objects, "CronJob")]
    owners = [*of_kind(objects, "StatefulSet"), *of_kind(objects, "Job"), *backups]
    return [owner["spec"]["template"] for owner in owners]


def paths(values: dict[str, Any]) -> Iterator[str]:
    """Yield the path of each key at any depth, as `--set` takes it."""
    for key, value in values.items():
        yield key
        if isinstance(value, dict):
            yield from (f"{key}.{path}" for path in paths(value))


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
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz?exclude=etcd&exclude=restore"


def test_pods_are_spread_by_the_label_that_tells_a_node_its_zone(objects):
    pod = objects["StatefulSet", "kvorum"]["spec"]["template"]
    (container,) = pod["spec"]["containers"]
    (variable,) = (each for each in container["env"] if each["name"] == "KVORUM_HOST_ZONE")
    spread = pod["spec"]["topologySpreadConstraints"][0]

    field = variable["valueFrom"]["fieldRef"]["fieldPath"]
    assert field == f"metadata.labels['{spread['topologyKey']}']"
    assert spread["labelSelector"]["matchLabels"] == pod["metadata"]["labels"]


def test_every_pod_is_hardened_and_no_service_selects_a_job(objects):
    nodes, *jobs = pods_of(objects)
    for pod in (each["spec"] for each in (nodes, *jobs)):
        for container in pod["containers"]:
            assert container["securityContext"] == {
                "readOnlyRootFilesystem": True,
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            }
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        assert pod["enableServiceLinks"] is pod["automountServiceAccountToken"] is False
    for job in jobs:
        for service in of_kind(objects, "Service"):
            assert service["spec"]["selector"].items() - job["metadata"]["labels"].items()


def test_a_platforms_values_reach_every_pod_and_change_no_selector(objects):
    variable = {"name": "TZ", "value": "UTC"}
    changed = render(
        **EVERYTHING,
        commonLabels={"team": "a", "app.kubernetes.io/name": "other"},
        podLabels={"tier": "1", "app.kubernetes.io/component": "node"},
        podSecurityContext={"runAsUser": None, "fsGroup": 1000680000},
        extraEnv=[variable],
        service={"annotations": {"c": "d"}},
        livenessProbe={"failureThreshold": 9},
        readinessProbe={"initialDelaySeconds": 0},
    )

    assert {item["metadata"]["labels"]["team"] for item in changed.values()} == {"a"}
    for before, after in zip(pods_of(objects), pods_of(changed), strict=True):
        spec = after["spec"]
        labels = before["metadata"]["labels"] | {"team": "a", "tier": "1"}
        assert after["metadata"]["labels"] == labels
        assert ("ServiceAccount", spec["serviceAccountName"]) in changed
        assert "runAsUser" not in spec["securityContext"]
        assert spec["securityContext"]["fsGroup"] == 1000680000
        assert variable in spec["containers"][0]["env"]
    for key, item in objects.items():
        for field in {"selector", "podSelector", "volumeClaimTemplates"} & {*item.get("spec", ())}:
            assert changed[key]["spec"][field] == item["spec"][field]
    assert changed["Service", "kvorum-clients"]["metadata"]["annotations"] == {"c": "d"}
    (node,) = pods_of(changed)[0]["spec"]["containers"]
    assert node["livenessProbe"]["failureThreshold"] == 9
    assert node["readinessProbe"]["initialDelaySeconds"] == 0


@pytest.mark.parametrize(
    ("image", "reference"),
    [
        ("host:5000/kvorum:1", "host:5000/kvorum:1"),
        ({"repository": "kvorum", "tag": "0123"}, "kvorum:0123"),
        ({"repository": "kvorum", "digest": f"sha256:{'a' * 64}"}, f"kvorum@sha256:{'a' * 64}"),
    ],
)
def test_an_image_is_a_string_or_its_parts(image, reference):
    assert node_pod(image=image)["spec"]["containers"][0]["image"] == reference


def test_the_chart_works_as_a_subchart(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/kvorum")
    dependency = {"name": "kvorum", "version": "*", "condition": "kvorum.enabled"}
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    values = REQUIRED | {"enabled": True, "fullnameOverride": "store"}

    assert "store-0.store." in helm("template", chart=tmp_path, kvorum=values)
    assert not helm("template", chart=tmp_path, kvorum={"enabled": False}).strip()


def test_only_the_jobs_get_a_buckets_credentials_and_they_need_no_claim():
    backups = {"location": "s3://a/b", "credentialsSecret": "bucket", "keep": 0, "keepDaily": 3}
    objects = render(bootstrap=True, bootstrapFrom="s3://a/c", backups=backups)
    nodes, *jobs = pods_of(objects)
    restore, backup = (job["spec"]["containers"][0] for job in jobs)

    assert nodes == node_pod()
    assert "kvorum-backups" not in str(objects)
    assert backup["args"] == ["backup", "run", "s3://a/b", "--keep-daily=3"]
    assert {"name": "SOURCE", "value": "s3://a/c"} in restore["env"]
    for container in (restore, backup):
        assert container["envFrom"] == [{"secretRef": {"name": "bucket"}}]
        assert {"name": "tmp", "mountPath": "/tmp"} in container["volumeMounts"]


def test_only_an_installation_with_permission_bootstraps():
    assert "kvorum bootstrap" in helm("template", bootstrap=True)
    assert "kvorum bootstrap" not in helm("template")
    assert "kvorum bootstrap" not in helm("template", "--is-upgrade", bootstrap=True)
    assert "s3://a" not in helm("template", "--is-upgrade", bootstrap=True, bootstrapFrom="s3://a")


def test_a_rollback_restores_the_bootstrap_job_without_its_permit(objects):
    assert ("Job", "kvorum-bootstrap") in objects
    assert ("ConfigMap", "kvorum-bootstrap") not in objects


def test_a_new_setting_restarts_the_pods_but_a_new_size_does_not():
    assert node_pod() != node_pod(config={"logging": {"level": "debug"}})
    assert node_pod() == node_pod(replicas=5, bootstrap=True)


def test_every_setting_reaches_the_node(tmp_path):
    documented = yaml.safe_load((ROOT / "config.yaml").read_text())
    sections = SCHEMA["properties"]["config"]["properties"]
    settings: dict[str, Any] = {
        name: {key: documented[name].get(key) for key in section["properties"]}
        for name, section in sections.items()
        if "properties" in section
    }
    settings["cluster"] = "123"
    settings["moved_from"] = {"kvorum-0": "kvorum-0.kvorum.old:7101", "kvorum-1": None}
    settings["etcd"]["cipher_suites"] = ["A", "B"]
    settings["storage"]["quota_bytes"] = 8 * 2**30  # Helm reads numbers as floats

    tls = {"enabled": True, "tlsSecret": "tls"}
    features: dict[str, Any] = {**EVERYTHING, "etcd": tls, "config": settings, "zones": ["1", "b"]}
    config = config_of(render(**features), tmp_path)

    assert (config.cluster, config.etcd.cipher_suites) == ("123", ("A", "B"))
    assert config.moved_from == {"kvorum-0": "kvorum-0.kvorum.old:7101"}
    assert config.storage.quota_bytes == 8 * 2**30
    assert config.security.initial_admin and config.etcd.port
    assert [node.zone for node in config.nodes] == ["1", "b", ""]


@pytest.mark.parametrize(
    ("setting", "valid", "invalid"),
    [
        ("heartbeat_ms", 10, 9),
        ("heartbeat_ms", 140, 141),
        ("election_timeout_ms_min", 60, 59),
        ("election_timeout_ms_min", 290, 291),
        ("election_timeout_ms_max", 160, 159),
    ],
)
def test_the_chart_refuses_the_timeouts_that_a_node_refuses(setting, valid, invalid, tmp_path):
    config_of(render(config={"raft": {setting: valid}}), tmp_path)

    with pytest.raises(ConfigError) as refusal:
        load(None, environment={f"KVORUM_RAFT_{setting.upper()}": str(invalid)})
    with pytest.raises(ValueError, match=re.escape(str(refusal.value).partition(": ")[2])):
        render(config={"raft": {setting: invalid}})


@pytest.mark.exhaustive
def test_a_null_value_is_rejected_by_name_or_left_out():
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    features = EVERYTHING | {"monitoring": {"podMonitor": True}}  # the dashboard contains nulls
    errors = {}
    for path in (*paths(values), "config.raft.heartbeat_ms"):
        try:
            output = helm("template", "--set", f"{path}=null", **features)
        except ValueError as error:
            errors[path] = str(error)
        else:
            assert not re.search("null|<nil>", json.dumps([*yaml.safe_load_all(output)])), path
    for path, message in errors.items():
        assert re.search("specifications of the schema|: set ", message)
        assert path.rpartition(".")[2] in message


@pytest.mark.parametrize(
    ("values", "culprit"),
    [
        ({"image": ""}, "set image"),
        ({"image": {"repository": "kvorum"}}, "image.tag or image.digest"),
        ({"extraEnv": [{"name": "KVORUM_RAFT_HEARTBEAT_MS", "value": "5000"}]}, "extraEnv"),
        ({"backups": {"location": "/tmp"}}, "location"),
        ({"bootstrapFrom": "s3://a"}, "bootstrap=true"),
        ({"etcd": {"enabled": True}, "config": {"etcd": {"client_crl": "a"}}}, "client_crl"),
        ({"resources": {"limits": {"memory": None}}}, "memory"),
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
