"""Runs a Kubernetes control plane on three Kvorum nodes, fills it, and kills the leader twice.

    python -m tests.etcd.control_plane [--bin DIRECTORY] [--crds N] [--pods N] [--events N]
    python -m tests.etcd.control_plane [--bin DIRECTORY] --migrate [--crds N] ...

It needs Go, openssl, kube-apiserver, kube-controller-manager and kube-scheduler. The last three are
in conda-forge's package kubernetes-server. Everything listens on loopback.

The run fails if an acknowledged object or its watch event is missing, if a request fails outside a
failover, or if a component exits.

With --migrate, it fills a control plane on etcd, stops the API server, imports the data and
restarts the API server on Kvorum. Every object must keep its resourceVersion, and the controllers,
which are not restarted, must scale a deployment and schedule its pods.
"""

import argparse
import json
import secrets
import shutil
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

from kvorum.bench.support.processes import (
    CHECKOUT,
    END_WITH_PARENT,
    SystemFailed,
    run_command,
    until,
)
from kvorum.bench.support.systems.etcd import Etcd
from kvorum.bench.support.systems.gateway import EtcdGateway
from kvorum.cluster.testing import reserve_ports
from tests.support.waiting import pause

COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
WRITERS = 16
PODS_PER_NODE = 100
TIMEOUT_S = 120.0

FAILOVER_S = 10.0
"""For how many seconds after the leader is killed requests may fail without failing the run."""

DOWNTIME_S = 5.0
"""How long a killed node stays down."""

OUTAGE_S = 900
"""How long the controllers wait for the API server in a migration. By default, it is 10 s."""

REPLICAS = 10
"""The size of the deployment after a migration. It has half as many pods before."""

INTERNAL_KEYS = ("/registry/ranges/", "/registry/masterleases/", "/registry/peerserverleases/")
"""What the API server stores for itself, and does not serve as objects."""

METADATA_ONLY = "application/json;as=PartialObjectMetadata{};g=meta.k8s.io;v=v1"

Json = dict[str, Any]
Store = Etcd | EtcdGateway


class Resource(NamedTuple):
    """A Kubernetes resource type: its name, API path, and a function that builds test objects."""

    name: str
    path: str
    build: Callable[[int], Json]


def _crd(number: int) -> Json:
    schema = {"openAPIV3Schema": {"type": "object"}}
    spec = {
        "group": f"group{number}.example.com",
        "scope": "Namespaced",
        "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    return {"metadata": {"name": f"things.group{number}.example.com"}, "spec": spec}


def _node(number: int) -> Json:
    capacity = {"cpu": "64", "memory": "256Gi", "pods": str(PODS_PER_NODE)}
    status = {"capacity": capacity, "allocatable": capacity}
    return {"metadata": {"name": f"node-{number}"}, "status": status}


def _pod(number: int) -> Json:
    spec = {
        "containers": [{"name": "main", "image": "example.com/main"}],
        "tolerations": [{"operator": "Exists"}],  # without kubelets, no node becomes ready
    }
    return {"metadata": {"name": f"pod-{number}"}, "spec": spec}


def _event(number: int) -> Json:
    involved = {"kind": "Pod", "namespace": "default", "name": "pod-0"}
    return {
        "metadata": {"name": f"event-{number}"},
        "involvedObject": involved,
        "message": "x" * 200,
    }


def _deployment(replicas: int) -> Json:
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": _pod(0)["spec"]}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    return {"metadata": {"name": "web"}, "spec": spec}


DEPLOYMENTS_PATH = "/apis/apps/v1/namespaces/default/deployments"
CRDS = Resource("CRDs", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", _crd)
NODES = Resource("nodes", "/api/v1/nodes", _node)
PODS = Resource("pods", "/api/v1/namespaces/default/pods", _pod)
EVENTS = Resource("events", "/api/v1/namespaces/default/events", _event)


class ControlPlane:
    """Runs the Kubernetes API server, controller manager and scheduler, with `store` as their etcd.

    The processes are stopped when `stack` is closed.
    """

    def __init__(
        self, store: Store, programs: dict[str, str], stack: ExitStack, *controller_options: str
    ) -> None:
        self._directory, self._programs, self._stack = store.directory, programs, stack
        self._port, self._token = reserve_ports(1, stack), secrets.token_hex()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._key = self._directory / "accounts.key"
        run_command("openssl", "genrsa", "-out", str(self._key), "2048")
        self.start_api_server(store)
        self._start_controllers(*controller_options)

    def connect(self) -> HTTPSConnection:
        """Return a connection to the API server, which has a self-signed certificate."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        return HTTPSConnection("127.0.0.1", self._port, timeout=TIMEOUT_S, context=tls)

    def request(
        self,
        connection: HTTPConnection,
        method: str,
        path: str,
        body: Json | None = None,
        accept: str = "*/*",
    ) -> HTTPResponse:
        """Send a request as an administrator."""
        headers = {
            "Authorization": f"Bearer {self._token}",
            "Accept": accept,
            "Content-Type": "application/json",
        }
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def call(self, method: str, path: str, body: Json | None = None, accept: str = "*/*") -> Json:
        """Send a request that must succeed, and return the body of the response."""
        with closing(self.connect()) as connection:
            response = self.request(connection, method, path, body, accept)
            if response.status >= HTTPStatus.BAD_REQUEST:
                raise SystemFailed(f"{method} {path} failed: {response.read().decode()}")
            return dict(json.load(response))

    def pages(self, path: str, revision: str = "") -> Iterator[Json]:
        """List the metadata of the objects at `path`, now or at a revision, one page at a time."""
        start = {"resourceVersion": revision, "resourceVersionMatch": "Exact"} if revision else {}
        while True:
            query = urlencode({"limit": 5_000, **start})
            page = self.call("GET", f"{path}?{query}", accept=METADATA_ONLY.format("List"))
            yield page
            if not (token := page["metadata"].get("continue")):
                return
            start = {"continue": token}

    def resource_paths(self) -> Iterator[str]:
        """Yield the path of every type of stored object."""
        groups = (group["preferredVersion"] for group in self.call("GET", "/apis")["groups"])
        for api in ("/api/v1", *(f"/apis/{group['groupVersion']}" for group in groups)):
            for resource in self.call("GET", api)["resources"]:
                if "watch" in resource["verbs"]:
                    yield f"{api}/{resource['name']}"

    def exited(self) -> list[str]:
        """Describe each component that is no longer running."""
        return [
            f"{name} has exited: {(self._directory / name).read_text().splitlines()[-1]}"
            for name, process in self._processes.items()
            if process.poll() is not None
        ]

    def stop_api_server(self) -> None:
        """Kill the API server, and leave the controllers running."""
        process = self._processes.pop("kube-apiserver")
        process.kill()
        process.wait()

    def start_api_server(self, store: Store) -> None:
        """Start the API server on `store`, and wait until it is ready."""
        tokens = self._directory / "tokens.csv"
        tokens.write_text(f"{self._token},admin,1,system:masters\n")
        self._start(
            "kube-apiserver",
            f"--etcd-servers={','.join(store.client_urls())}",
            f"--secure-port={self._port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self._directory / 'certificates'}",
            f"--token-auth-file={tokens}",
            f"--service-account-key-file={self._key}",
            f"--service-account-signing-key-file={self._key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--disable-admission-plugins=ServiceAccount",
            "--event-ttl=24h",
        )
        until(lambda: self._serves("/readyz"), "the API server is ready", TIMEOUT_S)
        until(lambda: self._serves("/api/v1/namespaces/default"), "a namespace exists", TIMEOUT_S)

    def _start_controllers(self, *options: str) -> None:
        server = {"server": f"https://127.0.0.1:{self._port}", "insecure-skip-tls-verify": True}
        config = {
            "clusters": [{"name": "local", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
        path = self._directory / "kubeconfig"
        path.write_text(json.dumps(config))
        for name in COMPONENTS[1:]:
            self._start(name, f"--kubeconfig={path}", "--secure-port=0", *options)

    def _start(self, name: str, *options: str) -> None:
        command = [*END_WITH_PARENT, self._programs[name], *options]
        with (self._directory / name).open("w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _serves(self, path: str) -> bool:
        if exited := self.exited():
            raise SystemFailed(exited[0])
        with suppress(OSError, HTTPException), closing(self.connect()) as connection:
            return self.request(connection, "GET", path).status == HTTPStatus.OK
        return False


class Failure(NamedTuple):
    """A request that failed, with the times at which it started and ended."""

    started: float
    ended: float
    reason: str


class Workload:
    """Creates Kubernetes objects of one type, and records which of them a watch reports."""

    def __init__(self, plane: ControlPlane, resource: Resource, count: int) -> None:
        self.resource, self.count = resource, count
        self.acknowledged: set[str] = set()
        self.failures: list[Failure] = []
        self._plane = plane
        self._watched: set[str] = set()
        self._watch_error = ""
        version = next(plane.pages(resource.path))["metadata"]["resourceVersion"]
        threading.Thread(target=self._watch, args=(version,), daemon=True).start()

    def create(self, numbers: range) -> None:
        """Create one Kubernetes object per index in `numbers`, and record each outcome."""
        with closing(self._plane.connect()) as connection:
            for number in numbers:
                body, started = self.resource.build(number), time.monotonic()
                try:
                    response = self._plane.request(connection, "POST", self.resource.path, body)
                    text = response.read().decode()
                    reason = "" if response.status == HTTPStatus.CREATED else text
                except (OSError, HTTPException) as error:
                    connection.close()
                    reason = repr(error)
                if reason:
                    self.failures.append(Failure(started, time.monotonic(), reason))
                else:
                    self.acknowledged.add(body["metadata"]["name"])

    def problems(self, kills: list[float]) -> Iterator[str]:
        """Yield a message for lost objects, for missed watch events and for unexpected failures.

        A failed request is expected only during the failover after one of the leader `kills`, which
        are timestamps.
        """
        name, missing = self.resource.name, set(self.acknowledged)
        for page in self._plane.pages(self.resource.path):
            missing -= {item["metadata"]["name"] for item in page["items"]}
        if missing:
            yield f"{len(missing):,} acknowledged {name} are missing"
        with suppress(SystemFailed):
            until(lambda: self._watch_error or self.acknowledged <= self._watched, "", TIMEOUT_S)
        if unseen := self.acknowledged - self._watched:
            yield f"the watch missed {len(unseen):,} {name} {self._watch_error}"
        unexplained = [
            reason
            for started, ended, reason in self.failures
            if not any(kill <= ended and started <= kill + FAILOVER_S for kill in kills)
        ]
        if unexplained:
            yield f"{len(unexplained):,} {name} failed outside a failover: {unexplained[0]}"

    def _watch(self, version: str) -> None:
        while not self._watch_error:
            query = {"watch": 1, "resourceVersion": version, "allowWatchBookmarks": "true"}
            path, accept = f"{self.resource.path}?{urlencode(query)}", METADATA_ONLY.format("")
            with suppress(OSError, HTTPException), closing(self._plane.connect()) as connection:
                for line in self._plane.request(connection, "GET", path, accept=accept):
                    event = json.loads(line)
                    body = event.get("object", event)  # a refused request returns a bare Status
                    if body["kind"] != "Status":
                        version = body["metadata"]["resourceVersion"]
                        if event["type"] == "ADDED":
                            self._watched.add(body["metadata"]["name"])
                    elif body["code"] == HTTPStatus.GONE:
                        self._watch_error = body["message"]
            pause(1)


def main() -> int:
    """Run Kubernetes on Kvorum and print a report. Return 1 if any check failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, help="where the components are (default: PATH)")
    for name, count in (("crds", 1_000), ("pods", 5_000), ("events", 300_000)):
        parser.add_argument(f"--{name}", type=int, default=count, help="default: %(default)s")
    parser.add_argument("--migrate", action="store_true", help="fill etcd, then move to Kvorum")
    options = parser.parse_args()
    programs = {name: shutil.which(name, path=options.bin) or "" for name in COMPONENTS}
    if not all(programs.values()):
        parser.error("install conda-forge's kubernetes-server, and pass its bin directory as --bin")
    if hint := EtcdGateway.install_hint():
        parser.error(hint)
    print(run_command(programs["kube-apiserver"], "--version"))

    counts = {
        CRDS: options.crds,
        NODES: (options.pods + REPLICAS) // PODS_PER_NODE + 1,
        PODS: options.pods,
        EVENTS: options.events,
    }
    if options.migrate:
        problems = _migrate(programs, counts)
        success = "every object kept its resourceVersion, and the controllers continued"
    else:
        with EtcdGateway() as store, ExitStack() as stack:
            problems = _fill(ControlPlane(store, programs, stack), counts, victim=store)
        success = "nothing was lost, and no request failed outside a failover"
    print("\n".join(problems) or success)
    return int(bool(problems))


def _fill(
    plane: ControlPlane, counts: dict[Resource, int], victim: EtcdGateway | None
) -> list[str]:
    """Create the objects, kill the leader of `victim` twice, and return the problems."""
    workloads = [Workload(plane, resource, count) for resource, count in counts.items()]
    kills: list[float] = []
    for workload in workloads:
        kills += _run(workload, victim if workload.resource in (PODS, EVENTS) else None)
    problems = [problem for workload in workloads for problem in workload.problems(kills)]
    return problems + plane.exited()


def _migrate(programs: dict[str, str], counts: dict[Resource, int]) -> list[str]:
    """Fill a control plane on etcd, move it to Kvorum, and return the problems."""
    print(Etcd.version(), flush=True)
    # Entering the Kvorum cluster would write a key, and an import needs it empty.
    with Etcd() as etcd, closing(EtcdGateway()) as kvorum, ExitStack() as stack:
        kvorum.start_all()
        plane = ControlPlane(
            etcd,
            programs,
            stack,
            f"--leader-elect-renew-deadline={OUTAGE_S}s",
            f"--leader-elect-lease-duration={OUTAGE_S + 5}s",
        )
        plane.call("POST", DEPLOYMENTS_PATH, _deployment(REPLICAS // 2))
        if problems := _fill(plane, counts, victim=None):
            return [f"on etcd, {problem}" for problem in problems]
        _wait_for_deployment(plane, REPLICAS // 2)

        plane.stop_api_server()
        _import(etcd, kvorum)
        revision, stored = _stored_versions(etcd)
        etcd.kill(*etcd.names)
        plane.start_api_server(kvorum)

        # The controllers are writing again, so compare the objects at etcd's last revision.
        served = _served_versions(plane, revision)
        print(f"{len(stored & served):,} of {len(stored):,} objects kept their resourceVersion")
        if differences := stored ^ served:
            return [f"only one store has these names and versions: {sorted(differences)[:10]}"]
        plane.call("PUT", f"{DEPLOYMENTS_PATH}/web", _deployment(REPLICAS))
        _wait_for_deployment(plane, REPLICAS)
        return plane.exited()


def _import(etcd: Etcd, kvorum: EtcdGateway) -> None:
    command = [sys.executable, str(CHECKOUT / "launcher.py"), "etcd", "import"]
    endpoints = ",".join(node.client for node in kvorum.nodes)
    command += [etcd.client_urls()[0], "--endpoints", endpoints]
    if subprocess.call(command, cwd=kvorum.directory):
        raise SystemFailed("the import failed")


def _stored_versions(etcd: Etcd) -> tuple[str, set[tuple[str, str]]]:
    """Return etcd's revision, and the name and resourceVersion of every object in it."""
    start, end = (b64encode(key).decode() for key in (b"/registry/", b"/registry0"))
    request = {"key": start, "range_end": end, "keys_only": True}
    with closing(HTTPConnection(etcd.nodes[0].client, timeout=TIMEOUT_S)) as connection:
        connection.request("POST", "/v3/kv/range", json.dumps(request))
        response = json.load(connection.getresponse())
    versions = set()
    for item in response["kvs"]:
        key = b64decode(item["key"]).decode()
        if not key.startswith(INTERNAL_KEYS):
            versions.add((key.rpartition("/")[2], item["mod_revision"]))
    return response["header"]["revision"], versions


def _served_versions(plane: ControlPlane, revision: str) -> set[tuple[str, str]]:
    return {
        (item["metadata"]["name"], item["metadata"]["resourceVersion"])
        for path in plane.resource_paths()
        for page in plane.pages(path, revision)
        for item in page["items"] or ()
    }


def _wait_for_deployment(plane: ControlPlane, replicas: int) -> None:
    """Wait until the controller manager has created the pods and the scheduler has placed them."""
    query = urlencode({"labelSelector": "app=web", "fieldSelector": "spec.nodeName!="})

    def is_scheduled() -> bool:
        if exited := plane.exited():
            raise SystemFailed(exited[0])
        return len(plane.call("GET", f"{PODS.path}?{query}")["items"]) == replicas

    description = f"the deployment has {replicas} scheduled pods"
    until(is_scheduled, description, 5 * TIMEOUT_S)  # they queue behind all the other pods
    print(description, flush=True)


def _run(workload: Workload, victim: EtcdGateway | None) -> list[float]:
    """Create a workload's Kubernetes objects, optionally killing the leader halfway through.

    `victim` is the Kvorum cluster whose leader to kill, or None to run without a failure. Returns
    the `time.monotonic()` of each kill.
    """
    kills = []
    with ThreadPoolExecutor(WRITERS) as pool:
        shares = (range(first, workload.count, WRITERS) for first in range(WRITERS))
        writers = pool.map(workload.create, shares)
        if victim is not None:
            until(
                lambda: len(workload.acknowledged) + len(workload.failures) >= workload.count // 2,
                "half of the objects exist",
                float("inf"),
            )
            leader = victim.leader()
            kills.append(time.monotonic())
            victim.kill(leader)
            print(f"killed the leader, {leader}", flush=True)
            pause(DOWNTIME_S)
            victim.start(victim.nodes[victim.names.index(leader)])
        list(writers)
    print(
        f"{len(workload.acknowledged):,} {workload.resource.name} created"
        f"; {len(workload.failures)} requests failed",
        flush=True,
    )
    return kills


if __name__ == "__main__":
    sys.exit(main())
