"""Lints the container files in deploy/, and runs what they describe in Linux namespaces."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvorum.net.keys import FILE, make_key
from tests import ROOT
from tests.cluster.harness.containers import (
    ENTRYPOINT,
    GROUP,
    HEALTHCHECK,
    TIMEOUT_S,
    USER,
    Container,
    Mount,
    Network,
    get,
    wait_for,
)
from tests.cluster.kubernetes.chart import needs_helm, render
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive

DEPLOY = ROOT / "deploy"
COMPOSE = yaml.safe_load((DEPLOY / "compose.yaml").read_text())


def documented(page: str, prefix: str) -> list[list[str]]:
    """Return the rest of each command that starts with `prefix`, in a page's first code block."""
    block = (ROOT / "docs/guides/operations" / page).read_text().split("```")[1]
    commands = re.findall(f"^{prefix} (.*)", block, re.MULTILINE)
    return [shlex.split(command, comments=True) for command in commands]


def mounted_files(service: str) -> dict[str, Path]:
    """Return the files of deploy/ that a Compose service mounts, by their path in the container."""
    volumes = (volume.split(":") for volume in COMPOSE["services"][service]["volumes"])
    return {target: DEPLOY / source for source, target, *_ in volumes if source.startswith(".")}


def lint(*command: object) -> None:
    if not shutil.which(str(command[0])):
        pytest.skip(f"needs {command[0]}")
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


def has_compose_version_1() -> bool:
    """Debian 12 installs that version, which cannot read the current file format."""
    if not shutil.which("docker-compose"):
        return False
    version = subprocess.check_output(["docker-compose", "version", "--short"], text=True)
    return version.startswith("1.")


@pytest.mark.slow
def test_dockerfile_passes_hadolint():
    lint("hadolint", DEPLOY / "Dockerfile")


@pytest.mark.slow
def test_compose_file_is_valid():
    if has_compose_version_1():
        pytest.skip("needs version 2 or newer of docker-compose")
    lint("docker-compose", "--file", DEPLOY / "compose.yaml", "--profile", "admin", "config")


@pytest.mark.slow
def test_prometheus_accepts_the_mounted_files(tmp_path):
    for target, source in mounted_files("prometheus").items():
        shutil.copy(source, tmp_path / Path(target).name)
    lint("promtool", "check", "config", tmp_path / "prometheus.yml")


@pytest.mark.slow
def test_grafana_finds_the_dashboard_and_prometheus():
    files = {
        path: yaml.safe_load(file.read_text()) for path, file in mounted_files("grafana").items()
    }
    (source,) = files["/etc/grafana/provisioning/datasources/kvorum.yaml"]["datasources"]
    (provider,) = files["/etc/grafana/provisioning/dashboards/kvorum.yaml"]["providers"]
    (published,) = COMPOSE["services"]["prometheus"]["ports"]
    assert source["url"] == f"http://prometheus:{published.rpartition(':')[2]}"
    assert files[f"{provider['options']['path']}/kvorum.json"]["panels"]


@pytest.mark.slow
def test_compose_publishes_ports_only_on_loopback():
    ports = [port for service in COMPOSE["services"].values() for port in service.get("ports", ())]
    assert {port.partition(":")[0] for port in ports} == {"127.0.0.1"}


class Compose:
    """Runs the services of compose.yaml that use the Kvorum image."""

    def __init__(self, network: Network) -> None:
        self._network = network
        services = COMPOSE["services"].items()
        self._services = {name: each for name, each in services if each["image"] == "kvorum"}
        self.containers = {
            name: self._create(number, name) for number, name in enumerate(self._services, 2)
        }
        self.processes: dict[str, subprocess.Popen[str]] = {}

    def command(self, *words: str) -> None:
        """Run the arguments of a `docker compose` command."""
        match [word for word in words if word not in ("--rm", "--build")]:
            case ["up", "--detach", "--wait"]:
                self._up()
            case ["run", name, *arguments]:
                self.containers[name].run(*ENTRYPOINT, *arguments)
            case ["exec", name, *command]:
                self.containers[name].run(*command)
            case _:
                pytest.fail(f"cannot emulate docker compose {words}")

    def start(self, name: str) -> None:
        container = self.containers[name]
        self._network.dns.records[name] = container.address
        self.processes[name] = container.spawn(*ENTRYPOINT, *self._services[name]["command"])

    def _create(self, number: int, name: str) -> Container:
        service = self._services[name]
        volumes = [volume.split(":") for volume in service["volumes"]]
        volumes += [[f"{name}-tmpfs", path] for path in service["tmpfs"]]
        mounts = [
            Mount(self._network.volume(source), target, mode == ["ro"])
            for source, target, *mode in volumes
        ]
        container = Container(
            self._network, number, mounts, service["environment"], read_only=service["read_only"]
        )
        for published in service.get("ports", ()):
            host, outside, inside = published.split(":")
            self._network.forward((host, int(outside)), (container.address, int(inside)))
        return container

    def _up(self) -> None:
        names = [name for name, service in self._services.items() if "profiles" not in service]
        for name in names:
            self.start(name)
        for name in names:
            if "healthcheck" not in self._services[name]:
                until(partial(self.is_healthy, name), TIMEOUT_S, f"{name} is healthy")

    def is_healthy(self, name: str) -> bool:
        check = self.containers[name].spawn(*HEALTHCHECK, stderr=subprocess.DEVNULL)
        return check.wait(TIMEOUT_S) == 0


def test_compose_runs_as_documented(network):
    compose = Compose(network)
    assert not compose.is_healthy("node1")
    for words in documented("containers.md", "docker compose"):
        compose.command(*words)

    config = mounted_files("prometheus")["/etc/prometheus/prometheus.yml"]
    (job,) = yaml.safe_load(config.read_text())["scrape_configs"]
    for target in job["static_configs"][0]["targets"]:
        name, port = target.split(":")
        wait_for(compose.containers[name].address, int(port), "/metrics")
        assert get("127.0.0.1", int(port), "/")[0] == 200

    # The host cannot resolve the name in a redirect, so it must find the leader by itself.
    public_key = compose.containers["admin"].run(*ENTRYPOINT, "key", "show").strip()
    endpoints = [f"127.0.0.1:{port}" for port in (7101, 7102, 7103)]
    for order in (endpoints, endpoints[::-1]):  # at least one starts with a follower
        options = ["--endpoints", ",".join(order), "--public-key", public_key, "--timeout", "60"]
        clerk = [sys.executable, "-m", "kvorum.cli.clerk.main"]
        subprocess.run([*clerk, "put", "greeting", "hello", *options], check=True)

    # The backup service has survived without a cluster. A restart skips the wait for its retry.
    compose.processes["backup"].terminate()
    assert compose.processes["backup"].wait(TIMEOUT_S) == 0
    compose.start("backup")
    until(lambda: list(network.volume("backups").glob("*.kvorum")), TIMEOUT_S, "a backup")
    admin = compose.containers["admin"]
    until(lambda: "backup.create" in admin.run(*ENTRYPOINT, "logs", "--audit"), TIMEOUT_S)


class Pod:
    """Runs a pod of the Helm chart. The secret is the directory `secret` of the network."""

    def __init__(self, network: Network, number: int, name: str, spec: dict[str, Any]) -> None:
        (self._spec,) = spec["containers"]
        context = spec["securityContext"]
        assert (context["runAsUser"], context["runAsGroup"]) == (USER, GROUP)
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        mounts = []
        for mount in self._spec["volumeMounts"]:
            source = self._volume(network, name, mount["name"], volumes.get(mount["name"], {}))
            source /= mount.get("subPath", "")
            mounts.append(Mount(source, mount["mountPath"], mount.get("readOnly", False)))
        fields = {
            "metadata.name": name,
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-of-{name}",
        }
        environment = {
            each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in self._spec["env"]
        }
        self.command = ENTRYPOINT + [
            re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], word)
            for word in self._spec["args"]
        ]
        read_only = self._spec["securityContext"]["readOnlyRootFilesystem"]
        self.container = Container(network, number, mounts, environment, read_only=read_only)

    def probe(self, kind: str) -> tuple[str, int, str]:
        """Return the address, port and path of a probe."""
        request = self._spec[f"{kind}Probe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self._spec["ports"]}
        return self.container.address, ports[request["port"]], request["path"]

    @staticmethod
    def _volume(network: Network, pod: str, name: str, volume: dict[str, Any]) -> Path:
        if "secret" in volume:
            directory = network.volume("secret")
            os.chown(directory / FILE, 0, GROUP)  # the effect of fsGroup
            (directory / FILE).chmod(volume["secret"]["defaultMode"])
            return directory
        if claim := volume.get("persistentVolumeClaim"):
            assert ("PersistentVolumeClaim", claim["claimName"]) in render()
        directory = network.volume(f"{pod}-{name}")
        if "configMap" in volume:
            data = render()["ConfigMap", volume["configMap"]["name"]]["data"]
            for file, text in data.items():
                (directory / file).write_text(text)
                (directory / file).chmod(0o644)
        return directory


@needs_helm
def test_the_charts_pods_run_as_documented(network):
    make_key(network.volume("secret"))
    nodes = render()["StatefulSet", "kvorum"]["spec"]
    names = [f"kvorum-{number}" for number in range(nodes["replicas"])]
    domain = f"{nodes['serviceName']}.default.svc.cluster.local"
    spec = nodes["template"]["spec"]
    pods = [Pod(network, number, name, spec) for number, name in enumerate(names, 2)]
    processes = [pod.container.spawn(*pod.command) for pod in pods]
    for name, pod in zip(names, pods, strict=True):
        wait_for(*pod.probe("startup"))  # before the pod's own name resolves
        assert get(*pod.probe("readiness"))[0] == 503
        network.dns.records[f"{name}.{domain}"] = pod.container.address
    pods[0].container.run("kvorum", "bootstrap")
    for words in documented("kubernetes.md", "kubectl exec kvorum-0 --"):
        pods[0].container.run(*words)
    assert "Read-only file system" in pods[0].container.run("touch", "/file", code=1)

    # The first step of a key rotation, up to the restart of the first pod.
    page = (ROOT / "docs/guides/operations/kubernetes.md").read_text().replace('"$@"', "introduce")
    commands = re.findall(r"kubectl exec kvorum-0 -- (.*/tmp/key[\w/.]*)", page)
    *_, introduced = (pods[0].container.run(*shlex.split(command)) for command in commands)
    (network.volume("secret") / FILE).unlink()  # running pods keep the old file
    (network.volume("secret") / FILE).write_text(introduced)

    processes[1].terminate()
    assert processes[1].wait(spec["terminationGracePeriodSeconds"]) == 0
    pods[1] = Pod(network, 11, names[1], spec)
    processes[1] = pods[1].container.spawn(*pods[1].command)
    network.dns.records[f"{names[1]}.{domain}"] = pods[1].container.address
    for pod in pods:
        wait_for(*pod.probe("readiness"))
        wait_for(*pod.probe("liveness"))
        assert get(*pod.probe("liveness")[:2], "/")[0] == 403
    status = pods[1].container.run("kvorum", "key", "status")
    assert re.search("kvorum-1 +introduced", status)

    job = render()["CronJob", "kvorum-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    backup = Pod(network, 12, "job", job)
    backup.container.run(*backup.command)
    assert len(list(network.volume("job-backups").glob("*.kvorum"))) == 1

    # A node that was removed returns with a new volume, and is added from its own pod.
    pods[0].container.run("kvorum", "member", "remove", names[2])
    processes[2].terminate()
    processes[2].wait(TIMEOUT_S)
    add = "kvorum", "member", "add", names[2]
    assert "its old data remains" in pods[2].container.run(*add, code=2)
    shutil.rmtree(network.volume(f"{names[2]}-data") / names[2])
    processes[2] = pods[2].container.spawn(*pods[2].command)
    wait_for(*pods[2].probe("startup"))
    pods[2].container.run(*add)

    # A recovery can write only to the node's own volume.
    for process in processes:
        process.terminate()
        process.wait(TIMEOUT_S)
    pods[0].container.run("kvorum", "recover", names[0], "--yes")
    assert (network.volume(f"{names[0]}-data") / f"{names[0]}.recovered" / FILE).exists()
