"""Keeps each client on one side of a partition, as the MIT tests assume."""

import pytest

from kvorum.kv.clerk.selector import ServerSelector


@pytest.fixture(autouse=True)
def disable_member_discovery(monkeypatch):
    """Disable member discovery, through which a minority's client would find the majority."""
    monkeypatch.setattr(ServerSelector, "learn", lambda *_: None)
