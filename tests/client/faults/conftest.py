"""Makes the results of the scenarios independent of the machine's speed."""

import pytest

from tests.support.waiting import DEADLINE_S


@pytest.fixture
def patient_cleanup(monkeypatch):
    """Let a call that gives up finish its cleanup, so that a scenario can check the result."""
    monkeypatch.setattr("kvorum.client.recipes.deadline.REQUEST_S_MIN", DEADLINE_S)
    for module in "deadline", "lock", "_sync.lock":
        monkeypatch.setattr(f"kvorum.client.recipes.{module}.LEAVE_S", DEADLINE_S)
    for module in "queue", "_sync.queue":
        monkeypatch.setattr(f"kvorum.jobs.queue.{module}.LEAVE_S", DEADLINE_S)
