"""Fixtures that start real clusters and shut them down afterwards."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.harness.clients import Workload
from tests.cluster.harness.cluster import Cluster
from tests.cluster.harness.regions import ShardedSpace

MakeCluster = Callable[..., Cluster]

ELECTIONS: dict[str, Any] = {"election_timeout_ms_min": 400, "election_timeout_ms_max": 800}
"""With the defaults, several Raft groups on a busy machine can starve the proxy with elections."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "nodes_may_fail: a node crash does not fail the test")


class SharedCluster:
    """Keeps one cluster running for consecutive tests that ask for the same size and settings."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._cluster: Cluster | None = None
        self._options: object = None

    def get(self, nodes: int, settings: dict[str, Any]) -> Cluster:
        """Return the running cluster if it matches, or else replace it."""
        if self._cluster is None or self._options != (nodes, settings):
            self.close()
            self._cluster = Cluster(
                self._directories.mktemp("shared"), nodes, **ELECTIONS | settings
            )
            self._options = nodes, settings
            self._cluster.start()
        return self._cluster

    def close(self) -> None:
        """Stop the cluster, if there is one, and keep its logs."""
        if self._cluster is not None:
            self._cluster.close()
            self._cluster.remove_data()
            self._cluster = None


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    """The cluster that the tests of one module share."""
    shared = SharedCluster(tmp_path_factory)
    yield shared
    shared.close()


@pytest.fixture
def make_space(
    shared_cluster: SharedCluster, request: pytest.FixtureRequest
) -> Iterator[Callable[..., ShardedSpace]]:
    """Return a function that creates the test's sharded space in a shared cluster.

    The test must leave all nodes running and connected. It fails if any node crashes.
    """
    spaces: list[ShardedSpace] = []
    failed_before = request.session.testsfailed

    def make(nodes: int = 4, replicas: int = 3, **settings: object) -> ShardedSpace:
        spaces.append(ShardedSpace(shared_cluster.get(nodes, settings), replicas=replicas))
        return spaces[-1]

    yield make
    for workload in list(Workload.running):
        workload.abort()
    is_reusable = False
    try:
        for space in spaces:
            with space:
                assert space.cluster.failures() == []
                if request.session.testsfailed == failed_before:
                    is_reusable = space.clerk.drop_space(space.name)
    finally:
        if not is_reusable:
            shared_cluster.close()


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
