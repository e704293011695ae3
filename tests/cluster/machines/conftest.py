"""Fixtures for tests that run nodes in containers."""

from collections.abc import Iterator

import pytest

from tests.cluster.harness.containers import Network, private_network


@pytest.fixture
def network(tmp_path) -> Iterator[Network]:
    with private_network(tmp_path) as network:
        yield network
