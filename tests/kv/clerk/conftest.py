"""Fixtures for tests that drive a router message by message."""

import pytest

from tests.kv.clerk.harness import Harness


@pytest.fixture
def client():
    """A router that knows three servers and has sent nothing."""
    return Harness()


@pytest.fixture
def leader(client):
    """The server at which `client` has opened a session and completed one write."""
    return client.open()
