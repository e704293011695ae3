"""How a gateway determines the leader."""

import asyncio
from unittest.mock import create_autospec

import pytest

from kvorum.gateways.etcd.calls import CallFailed, Context
from kvorum.gateways.etcd.services.view import ClusterView, current_leader
from kvorum.gateways.etcd.wakeup import Wakeup
from kvorum.messages.client import Status
from kvorum.net.curve import Encryption


def status(node: int, leader: int, term: int) -> Status:
    return Status(1, "kvorum", node, f"node{node}", "", leader, term, 0, 0, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("own", "leader"),
    [
        pytest.param(None, 4, id="standalone gateway uses the highest term"),
        pytest.param(2, 0, id="own node knows no leader"),
        pytest.param(9, 4, id="own node does not respond"),
    ],
)
def test_current_leader(own: int | None, leader: int):
    """Node 3 has missed the last election."""
    statuses = [
        status(1, leader=4, term=3),
        status(2, leader=0, term=3),
        status(3, leader=2, term=2),
    ]
    assert current_leader({each.node: each for each in statuses}, own) == leader


async def test_stream_survives_an_election_but_not_a_lost_quorum(monkeypatch):
    """Kubernetes lists everything again whenever its watches end."""
    monkeypatch.setattr("kvorum.gateways.etcd.services.view.UPDATE_INTERVAL_S", 0)

    view = ClusterView([], lambda _: "", 1, Encryption())
    leaders = [2] * 5 + [0] * 4 + [3] * 20

    def statuses():
        return {1: status(1, leaders.pop(0) if leaders else 0, term=1)}

    monkeypatch.setattr(view, "statuses", statuses)
    async with asyncio.timeout(10), view.polling():
        failure = asyncio.Future[CallFailed]()
        with view.while_leader(Context({b"hasleader": b"true"}, ""), failure.set_result):
            assert "no leader" in (await failure).message
    assert not leaders


async def test_waiting_for_a_change_of_health_does_not_wake_at_each_poll(monkeypatch):
    monkeypatch.setattr("kvorum.gateways.etcd.services.view.UPDATE_INTERVAL_S", 0)
    polls = [{1: status(1, leader=1, term=1)}] * 20
    wait = create_autospec(Wakeup.wait, side_effect=Wakeup.wait)
    monkeypatch.setattr(Wakeup, "wait", wait)

    view = ClusterView([], lambda _: "", 1, Encryption())
    monkeypatch.setattr(view, "statuses", lambda: polls.pop() if polls else {})
    async with asyncio.timeout(10), view.polling():
        await view.until_serving_differs(is_serving=True)
        assert (view.is_serving, polls, wait.call_count) == (False, [], 1)
