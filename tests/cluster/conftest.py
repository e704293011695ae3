"""A fixture that starts real clusters and shuts them down after the test."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.harness.clients import Workload
from tests.cluster.harness.cluster import Cluster

MakeCluster = Callable[..., Cluster]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "nodes_may_fail: a node crash does not fail the test")


@pytest.fixture
def make_cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[MakeCluster]:
    """Return a cluster factory. The test fails if any node crashes."""
    clusters: list[Cluster] = []

    def make(
        nodes: int = 3,
        *,
        start: bool = True,
        directory: Path = tmp_path,
        **settings: Any,  # noqa: ANN401 - config.yaml settings
    ) -> Cluster:
        cluster_directory = directory / f"cluster{len(clusters)}"
        cluster_directory.mkdir()
        cluster = Cluster(cluster_directory, nodes, **settings)
        clusters.append(cluster)
        if start:
            cluster.start()
        return cluster

    try:
        yield make
        failures = [failure for cluster in clusters for failure in cluster.failures()]
        if request.node.get_closest_marker("nodes_may_fail") is None:
            assert failures == []
        for cluster in clusters:
            cluster.close()
            cluster.remove_data()  # keep the logs and configs for debugging
    finally:
        # Clients left over from a failed test would write to the next cluster on these ports.
        for workload in list(Workload.running):
            workload.abort()
        for cluster in clusters:
            cluster.close()
