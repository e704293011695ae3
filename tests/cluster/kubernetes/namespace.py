"""A temporary namespace, in which shell commands and Python modules run."""

import inspect
import json
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from typing import Any

from tests import ROOT
from tests.support.waiting import until

COMMAND_TIMEOUT_S = 900

RESTRICTED = {
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}


class Namespace:
    """Runs commands with a private kubeconfig, which has only the chosen context."""

    def __init__(self, directory: Path, image: str) -> None:
        self.name = f"kvorum-test-{secrets.token_hex(4)}"
        self.directory = directory
        self._image = image
        # HELM_NAMESPACE, for example, would direct the commands at somebody's real release.
        overrides = ("HELM_", "KVORUM_")
        self._environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith(overrides)},
            "KUBECONFIG": str(directory / "kubeconfig"),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "IMAGE": image,
        }

    def run(self, script: str, stdin: str = "", *, fails: bool = False) -> str:
        """Run a shell script and return its output, or its errors if it is expected to fail."""
        done = subprocess.run(
            ["bash", "-euxo", "pipefail", "-c", script],
            input=stdin,
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stderr if fails else done.stdout

    @contextmanager
    def running(self, *command: str) -> Iterator[str]:
        """Run a server for the duration of the block, and yield the first line that it prints."""
        log = self.directory / f"{secrets.token_hex(4)}.log"
        with log.open("w") as output:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self._environment, stdout=output, stderr=output
            )
        try:
            until(lambda: "\n" in log.read_text(), 60, f"{command} has started")
            yield log.read_text().splitlines()[0]
        finally:
            process.terminate()
            process.wait()

    def python_container(self, name: str, module: ModuleType) -> dict[str, Any]:
        """Return a container that runs a module in Kvorum's image."""
        command = ["python", "-c", inspect.getsource(module)]
        return {"name": name, "image": self._image, "command": command}

    def start_pod(self, name: str, spec: dict[str, Any]) -> None:
        """Start a pod with one container, and wait until it is ready."""
        container = spec["containers"][0] | {
            "imagePullPolicy": "IfNotPresent",
            "securityContext": RESTRICTED,
        }
        lifetime = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 1}
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "labels": {"app": name}},
            "spec": spec | lifetime | {"containers": [container]},
        }
        self.run("kubectl create -f -", json.dumps(pod))
        self.run(f"kubectl wait pod/{name} --for=condition=Ready --timeout=5m")

    def log(self, pod: str) -> list[str]:
        return self.run(f"kubectl logs {pod}").splitlines()


@contextmanager
def temporary_namespace(context: str, image: str, *, keep: bool) -> Iterator[Namespace]:
    """Create a namespace that enforces the `restricted` Pod Security Standard."""
    view = ["kubectl", "config", "view", "--minify", "--flatten", "--context", context]
    with TemporaryDirectory() as temporary:
        directory = Path(temporary)
        (directory / "deploy").symlink_to(ROOT / "deploy")
        (directory / "kubeconfig").touch(0o600)
        (directory / "kubeconfig").write_bytes(subprocess.check_output(view))
        namespace = Namespace(directory, image)
        namespace.run(f"""
            kubectl config set-context --current --namespace {namespace.name}
            kubectl create namespace {namespace.name}
            kubectl label namespace {namespace.name} pod-security.kubernetes.io/enforce=restricted
        """)
        try:
            yield namespace
        finally:
            if not keep:
                namespace.run(f"kubectl delete namespace {namespace.name}")
