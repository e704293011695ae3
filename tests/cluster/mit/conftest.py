"""In MIT's tests a client may be on one side of a partition."""

import pytest

from kvorum.kv.client.session import ServerSelector


@pytest.fixture(autouse=True)
def clerks_learn_no_members(monkeypatch):
    """A clerk that is given only the minority would else find the majority, and be served."""
    monkeypatch.setattr(ServerSelector, "learn", lambda *_: None)
