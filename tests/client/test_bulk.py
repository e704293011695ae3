"""When the clerk of imports, exports, backups and restores gives up."""

import time

import pytest

from kvorum import Cluster, Unavailable
from kvorum.actors.clerk import bulk
from kvorum.client import Target
from kvorum.client.bulk import BulkClerk


def test_a_wrong_address_fails_after_the_ordinary_timeout():
    waits: list[float] = []
    with (
        BulkClerk(Target(["127.0.0.1:1"]), waits.append, 0.2) as clerk,
        pytest.raises(Unavailable, match=r"tried 127\.0\.0\.1:1"),
    ):
        clerk.put("key", "value")
    assert waits == []


@pytest.mark.exhaustive
def test_a_cluster_that_has_answered_is_given_up_only_after_a_reported_stall(monkeypatch):
    waits: list[float] = []
    with Cluster(1) as cluster:
        clerk = BulkClerk(Target(list(cluster.endpoints)), waits.append, 2)
        clerk.put("key", "value")
    monkeypatch.setattr(bulk, "STALL_S", 7)
    started = time.monotonic()

    with clerk, pytest.raises(Unavailable):
        clerk.get("key")

    assert time.monotonic() - started >= 7
    assert len(waits) == 1
