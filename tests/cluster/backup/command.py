"""Runs `kvorum backup` in this process."""

from pathlib import Path

from kvorum.cli.kvorum import main as launcher
from tests.cluster.harness.cluster import Cluster


def run(command: str, cluster: Cluster, directory: Path, *options: str) -> int:
    """Run a `kvorum backup` command and return its exit code."""
    selected = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    selected = [] if command in {"inspect", "verify"} else selected
    return launcher.main(["backup", command, str(directory / "backup"), *selected, *options])
