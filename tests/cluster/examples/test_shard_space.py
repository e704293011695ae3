"""How examples/shard_space.py connects. tests/recipes/test_examples.py checks what it copies."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import Clerk
from kvorum.cli.kvorum.main import main
from tests import ROOT
from tests.cluster.harness.deployment import COMMAND_S, Deployment

pytestmark = pytest.mark.slow


def shard_space(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(ROOT / "examples/shard_space.py"), *words]
    # This deadline is shorter than the timeout of the script's requests.
    return subprocess.run(
        command, cwd=directory, input="\n", capture_output=True, text=True, timeout=60, check=False
    )


def test_it_logs_in_to_a_cluster_from_init_with_either_key_file(tmp_path):
    deployment = Deployment(tmp_path / "kvorum-deploy", nodes_max=1)
    assert main(["init", "--hosts", "127.0.0.1", "--output", str(deployment.directory)]) == 0
    config = deployment.directory / "config.yaml"
    text = config.read_text().replace("port: 7101", f"port: {deployment.base_port + 1}")
    config.write_text(text.replace("port: 7201", f"port: {deployment.base_port + 101}"))
    workstation = tmp_path / "workstation"  # it lacks cluster.key
    workstation.mkdir()
    shutil.copy(config, workstation)
    shutil.copy(deployment.directory / "admin.key", workstation)

    with deployment.unsupervised(["node1"]), Clerk(config, timeout=COMMAND_S) as db:
        deployment.run("bootstrap")
        db.put("ann/cart", "tea")
        for directory, new, login in [
            (deployment.directory, "first", []),
            (workstation, "second", ["--login", "admin.key"]),
        ]:
            result = shard_space(directory, "", new, "/", "--config", "config.yaml", *login)

            assert result.returncode == 0, result.stderr
            assert db.space(new).get("ann/cart") == b"tea"


@pytest.mark.parametrize("source", ["environment", "config.yaml", "missing.yaml"])
def test_it_fails_early_with_a_message_if_it_cannot_connect(tmp_path, monkeypatch, source):
    stopped = Deployment(tmp_path, nodes_max=2)
    stopped.configure(1)
    monkeypatch.setenv("KVORUM_ENDPOINTS", stopped.endpoint(2))
    options = [] if source == "environment" else ["--config", source]
    culprits = {"environment": stopped.endpoint(2), "config.yaml": stopped.endpoint(1)}

    result = shard_space(tmp_path, "old", "new", "/", *options)

    assert result.returncode == 1
    assert result.stderr.startswith("Cannot connect")
    assert culprits.get(source, source) in result.stderr
