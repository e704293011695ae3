"""gateways/etcd/services/view.py: whom a gateway takes for the leader."""

import asyncio

import pytest

from kvorum.actors.net.curve import Encryption
from kvorum.gateways.etcd.calls import CallFailed, Context
from kvorum.gateways.etcd.services.view import ClusterView, leader_of
from kvorum.messages.client import Status


def status(node: int, leader: int, term: int) -> Status:
    """What a node says of itself."""
    return Status(1, "kvorum", node, f"node{node}", "", leader, term, 0, 0, 0, 0, 0, 0)


@pytest.mark.parametrize(
    ("own", "leader"),
    [
        pytest.param(None, 4, id="apart: that of the latest term, though it is not listed"),
        pytest.param(2, 0, id="beside a node that knows none"),
        pytest.param(9, 0, id="beside a node that does not answer"),
    ],
)
def test_the_leader(own: int | None, leader: int):
    """Node 3 has not heard of the last election."""
    answers = [
        status(1, leader=4, term=3),
        status(2, leader=0, term=3),
        status(3, leader=2, term=2),
    ]
    assert leader_of({answer.node: answer for answer in answers}, own) == leader


def test_a_stream_outlasts_an_election_and_not_a_lost_majority(monkeypatch):
    """Kubernetes lists everything again when its watches end."""
    monkeypatch.setattr("kvorum.gateways.etcd.services.view.TURN_S", 0)

    async def silence():
        yield await asyncio.Event().wait()

    async def run() -> None:
        view = ClusterView([], lambda _: "", 1, Encryption())
        seen = [2] * 5 + [0] * 4 + [3] * 20

        def statuses():
            return {1: status(1, seen.pop(0) if seen else 0, term=1)}

        monkeypatch.setattr(view, "statuses", statuses)
        async with asyncio.timeout(10), view.following():
            with pytest.raises(CallFailed, match="no leader"):
                await anext(view.unless_leaderless(silence(), Context({"hasleader": "true"}, "")))
        assert not seen

    asyncio.run(run())
