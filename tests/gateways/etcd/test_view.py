"""How a gateway determines the leader."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from kvorum.actors.net.curve import Encryption
from kvorum.config import local_nodes
from kvorum.gateways.etcd.calls import CallFailed, Context
from kvorum.gateways.etcd.services.view import ClusterView, current_leader
from kvorum.messages.client import Status


def status(node: int, leader: int, term: int) -> Status:
    return Status(1, "kvorum", node, f"node{node}", "", leader, term, 0, 0, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("own", "leader"),
    [
        pytest.param(None, 4, id="standalone gateway uses the highest term"),
        pytest.param(2, 0, id="own node knows no leader"),
        pytest.param(9, 0, id="own node is down"),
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


@pytest.mark.parametrize(
    ("last", "committed", "applied", "waiting_bytes", "is_busy"),
    [
        pytest.param(5, 5, 5, 0, False, id="idle"),
        pytest.param(9, 8, 7, 1, False, id="applying many entries"),
        pytest.param(6, 5, 5, 1, False, id="waiting for a quorum"),
        pytest.param(6, 6, 5, 0, True, id="applying one entry"),
        pytest.param(5, 5, 5, 1, True, id="holding writes back for a flush"),
    ],
)
def test_leader_is_busy_only_while_a_large_write_delays_requests(
    last, committed, applied, waiting_bytes, is_busy, monkeypatch
):
    monkeypatch.setattr("kvorum.gateways.etcd.services.view.BUSY_S", 0)
    view = ClusterView(local_nodes(7100, 1), lambda _: "", 1, Encryption())
    reports = [
        status(1, 1, 1)._replace(
            last_index=indexes[0], commit_index=indexes[1], applied_index=indexes[2]
        )
        for indexes in ((5, 5, 5), (last, committed, applied))
    ]
    monkeypatch.setattr(view, "statuses", lambda: {1: reports.pop(0)})
    monkeypatch.setattr(view, "_leader", 1)
    admin, callback = AsyncMock(), Mock()
    admin.counters.return_value = {"waiting_write_bytes": waiting_bytes}
    with pytest.raises(IndexError):  # there are no more reports
        asyncio.run(view.while_leader_is_busy(admin, callback))
    assert callback.called == is_busy


def test_stream_survives_an_election_but_not_a_lost_quorum(monkeypatch):
    """Kubernetes lists everything again whenever its watches end."""
    monkeypatch.setattr("kvorum.gateways.etcd.services.view.UPDATE_INTERVAL_S", 0)

    async def silence():
        yield await asyncio.Event().wait()

    async def run() -> None:
        view = ClusterView([], lambda _: "", 1, Encryption())
        leaders = [2] * 5 + [0] * 4 + [3] * 20

        def statuses():
            return {1: status(1, leaders.pop(0) if leaders else 0, term=1)}

        monkeypatch.setattr(view, "statuses", statuses)
        async with asyncio.timeout(10), view.polling():
            with pytest.raises(CallFailed, match="no leader"):
                await anext(view.while_leader(silence(), Context({"hasleader": "true"}, "")))
        assert not leaders

    asyncio.run(run())
