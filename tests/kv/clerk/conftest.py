"""Fixtures for tests that drive a core message by message."""

import pytest

from tests.kv.clerk.harness import Harness


@pytest.fixture
def client():
    """A core that knows three servers and has sent nothing."""
    return Harness()


@pytest.fixture
def leader(client):
    """The server at which `client` has opened a session and completed one write."""
    return client.open()
