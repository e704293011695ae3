"""Runs a Kubernetes control plane on three Kvorum nodes, fills it, and kills the leader twice.

    python -m kvorum.bench.kubernetes [--bin DIRECTORY] [--crds N] [--pods N] [--events N]
    python -m kvorum.bench.kubernetes [--bin DIRECTORY] --idle SECONDS

It needs openssl, kube-apiserver, kube-controller-manager and kube-scheduler. The last three are in
conda-forge's package kubernetes-server. Everything listens on loopback.

The run fails if an acknowledged object or its watch event is missing, if a request fails outside a
failover, or if a component exits.

With --idle, it instead compares the CPU time that etcd and Kvorum use under an idle control plane.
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
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlencode

from ..cluster.testing import reserve_ports
from .machine import describe_machine
from .systems.base import END_WITH_PARENT, SystemFailed, run_command, until
from .systems.etcd import Etcd
from .systems.gateway import EtcdGateway

COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
WRITERS = 16
PODS_PER_NODE = 100
TIMEOUT_S = 120.0

FAILOVER_S = 10.0
"""For how many seconds after the leader is killed requests may fail without failing the run."""

DOWNTIME_S = 5.0
"""How long a killed node stays down."""

SETTLE_S = 10.0
"""How long the controllers get to start before the control plane counts as idle."""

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


CRDS = Resource("CRDs", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", _crd)
NODES = Resource("nodes", "/api/v1/nodes", _node)
PODS = Resource("pods", "/api/v1/namespaces/default/pods", _pod)
EVENTS = Resource("events", "/api/v1/namespaces/default/events", _event)


class ControlPlane:
    """Runs the Kubernetes API server, controller manager and scheduler, with `store` as their etcd.

    The processes are stopped when `stack` is closed.
    """

    def __init__(self, store: Store, programs: dict[str, str], stack: ExitStack) -> None:
        self._directory, self._programs, self._stack = store.directory, programs, stack
        self._port, self._token = reserve_ports(1, stack), secrets.token_hex()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._start_api_server(store)
        until(self._is_ready, "the API server is ready", TIMEOUT_S)
        self._start_controllers()

    def connect(self) -> HTTPSConnection:
        """Return a connection to the API server, which has a self-signed certificate."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        return HTTPSConnection("127.0.0.1", self._port, timeout=TIMEOUT_S, context=tls)

    def request(
        self, connection: HTTPConnection, path: str, body: Json | None = None, accept: str = "*/*"
    ) -> HTTPResponse:
        """Send a GET request, or a POST request if there is a body."""
        headers = {"Authorization": f"Bearer {self._token}", "Accept": accept}
        if body is None:
            connection.request("GET", path, headers=headers)
        else:
            headers["Content-Type"] = "application/json"
            connection.request("POST", path, json.dumps(body), headers)
        return connection.getresponse()

    def pages(self, resource: Resource) -> Iterator[Json]:
        """List the metadata of all Kubernetes objects of this type, yielding one page at a time."""
        token = ""
        with closing(self.connect()) as connection:
            while True:
                path = f"{resource.path}?{urlencode({'limit': 5_000, 'continue': token})}"
                page = json.load(
                    self.request(connection, path, accept=METADATA_ONLY.format("List"))
                )
                if page["kind"] == "Status":
                    raise SystemFailed(f"cannot list the {resource.name}: {page['message']}")
                yield page
                if not (token := page["metadata"].get("continue", "")):
                    return

    def exited(self) -> list[str]:
        """Describe each component that is no longer running."""
        return [
            f"{name} has exited: {(self._directory / name).read_text().splitlines()[-1]}"
            for name, process in self._processes.items()
            if process.poll() is not None
        ]

    def _start_api_server(self, store: Store) -> None:
        key, tokens = self._directory / "accounts.key", self._directory / "tokens.csv"
        run_command("openssl", "genrsa", "-out", str(key), "2048")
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
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--disable-admission-plugins=ServiceAccount",
            "--event-ttl=24h",
        )

    def _start_controllers(self) -> None:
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
            self._start(name, f"--kubeconfig={path}", "--secure-port=0")

    def _start(self, name: str, *options: str) -> None:
        command = [*END_WITH_PARENT, self._programs[name], *options]
        with (self._directory / name).open("w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)  # noqa: S603 - trusted
        self._processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _is_ready(self) -> bool:
        if exited := self.exited():
            raise SystemFailed(exited[0])
        with suppress(OSError, HTTPException), closing(self.connect()) as connection:
            return self.request(connection, "/api/v1/namespaces/default").status == HTTPStatus.OK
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
        version = next(plane.pages(resource))["metadata"]["resourceVersion"]
        threading.Thread(target=self._watch, args=(version,), daemon=True).start()

    def create(self, numbers: range) -> None:
        """Create one Kubernetes object per index in `numbers`, and record each outcome."""
        with closing(self._plane.connect()) as connection:
            for number in numbers:
                body, started = self.resource.build(number), time.monotonic()
                try:
                    response = self._plane.request(connection, self.resource.path, body)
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
        for page in self._plane.pages(self.resource):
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
                for line in self._plane.request(connection, path, accept=accept):
                    event = json.loads(line)
                    body = event.get("object", event)  # a refused request returns a bare Status
                    if body["kind"] != "Status":
                        version = body["metadata"]["resourceVersion"]
                        if event["type"] == "ADDED":
                            self._watched.add(body["metadata"]["name"])
                    elif body["code"] == HTTPStatus.GONE:
                        self._watch_error = body["message"]
            time.sleep(1)


def main() -> int:
    """Run Kubernetes on Kvorum and print a report. Return 1 if any check failed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", type=Path, help="where the components are (default: PATH)")
    for name, count in (("crds", 1_000), ("pods", 5_000), ("events", 300_000)):
        parser.add_argument(f"--{name}", type=int, default=count, help="default: %(default)s")
    parser.add_argument("--idle", type=float, metavar="SECONDS", help="measure idle CPU instead")
    options = parser.parse_args()
    programs = {name: shutil.which(name, path=options.bin) or "" for name in COMPONENTS}
    if not all(programs.values()):
        parser.error("install conda-forge's kubernetes-server, and pass its bin directory as --bin")
    if hint := EtcdGateway.install_hint():
        parser.error(hint)
    print(run_command(programs["kube-apiserver"], "--version"), *describe_machine(), sep="\n")
    if options.idle:
        etcd = _idle_cores(Etcd(), programs, options.idle)
        kvorum = _idle_cores(EtcdGateway(), programs, options.idle)
        print(f"idle CPU of three nodes, in cores: etcd {etcd:.3f}, Kvorum {kvorum:.3f}")
        print(f"Kvorum uses {kvorum / etcd:.1f} times as much as etcd")
        return 0

    with EtcdGateway() as store, ExitStack() as stack:
        plane, kills = ControlPlane(store, programs, stack), list[float]()
        workloads = [
            Workload(plane, CRDS, options.crds),
            Workload(plane, NODES, options.pods // PODS_PER_NODE + 1),
            Workload(plane, PODS, options.pods),
            Workload(plane, EVENTS, options.events),
        ]
        for workload in workloads:
            kills += _run(workload, store if workload.resource in (PODS, EVENTS) else None)
        problems = [problem for workload in workloads for problem in workload.problems(kills)]
        problems += plane.exited()
    print("\n".join(problems) or "nothing was lost, and no request failed outside a failover")
    return int(bool(problems))


def _idle_cores(store: Store, programs: dict[str, str], seconds: float) -> float:
    """Return how many cores the store's processes use on average under an idle control plane."""
    with store, ExitStack() as stack:
        plane = ControlPlane(store, programs, stack)
        time.sleep(SETTLE_S)
        before_s = store.cpu_s()
        time.sleep(seconds)
        if exited := plane.exited():
            raise SystemFailed(exited[0])
        return (store.cpu_s() - before_s) / seconds


def _run(workload: Workload, victim: EtcdGateway | None) -> list[float]:
    """Create a workload's Kubernetes objects, optionally killing the leader halfway through.

    `victim` is the Kvorum cluster whose leader to kill, or None to run without a failure. Returns
    the `time.monotonic()` of each kill.
    """
    started, kills = time.monotonic(), []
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
            time.sleep(DOWNTIME_S)
            victim.start(victim.nodes[victim.names.index(leader)])
        list(writers)
    print(
        f"{len(workload.acknowledged):,} {workload.resource.name} created"
        f" in {time.monotonic() - started:.0f} s; {len(workload.failures)} requests failed",
        flush=True,
    )
    return kills


if __name__ == "__main__":
    sys.exit(main())
