"""Which connections are closed when a port reaches its limits."""

import asyncio
import resource
from dataclasses import dataclass

import pytest

from kvorum.gateways import connections as connections_module
from kvorum.gateways.connections import CONNECTIONS_MAX, ConnectionTracker, connection_limit


@dataclass(eq=False)
class FakeConnection:
    idle_since: float | None
    is_closed: bool = False

    def shutdown(self) -> None:
        raise AssertionError

    def abort(self) -> None:
        self.is_closed = True


@pytest.mark.parametrize(
    ("idle_since", "closed", "event"),
    [
        pytest.param([5.0, 3.0, None, 9.0], [1], "idle_connections_evicted", id="longest idle"),
        pytest.param([5.0, 3.0, None, 9.0, 9.5], [0, 1], "idle_connections_evicted", id="burst"),
        pytest.param([None, None, None, 9.0], [3], "connections_refused_at_limit", id="all busy"),
    ],
)
def test_a_full_port_evicts_an_idle_connection_or_refuses_the_new_one(
    idle_since: list[float | None], closed: list[int], event: str
):
    reports = []
    tracker = ConnectionTracker(3, report=lambda *report: reports.append(report))
    connections = [FakeConnection(since) for since in idle_since]
    for connection in connections:
        assert tracker.admit(connection) is not connection.is_closed
    assert [index for index, each in enumerate(connections) if each.is_closed] == closed
    assert tracker.dropped == {event: len(closed)}
    assert reports[-1] == (event, {"total": len(closed)})


@pytest.mark.parametrize(
    ("before", "after", "closed"),
    [
        pytest.param([400, *[100] * 9], [0, *[100] * 9], [], id="the largest drains"),
        pytest.param([*[110] * 9, 400], [*[110] * 9, 200], [0, 1], id="the largest is slow"),
        pytest.param([5, 700, 600], [5, 690, 500], [1], id="a small buffer never drains"),
        pytest.param([0, 600, 700], [0, 600, 700], [2], id="two stall"),
        pytest.param([600, 600], [0, 0], [], id="a burst that drains"),
        pytest.param([600, 1001], [600, 0], [1], id="one exceeds the budget alone"),
        pytest.param([400, 700, 500], [0, 0, 0], [1], id="an overrun gets no time to drain"),
    ],
)
def test_the_memory_budget_closes_only_connections_that_hold_the_excess(
    monkeypatch, before: list[int], after: list[int], closed: list[int]
):
    monkeypatch.setattr(connections_module, "DRAIN_S", 0)
    connections = [FakeConnection(None) for _ in before]

    async def run() -> None:
        tracker = ConnectionTracker(len(connections), buffered_bytes_max=1000)
        for connection in connections:
            tracker.admit(connection)
        for sizes in (before, after):
            for connection, size in zip(connections, sizes, strict=True):
                tracker.set_buffered(connection, size)
        for _ in range(10):  # lets several drain periods end
            await asyncio.sleep(0)
        assert tracker.buffered_bytes <= 1000

    asyncio.run(run())
    assert [index for index, each in enumerate(connections) if each.is_closed] == closed


@pytest.mark.parametrize(
    ("descriptors", "limit"),
    [
        (64, 1),
        (256, 160),
        (1_024, 768),
        (20_000, 17_952),
        (2**30, CONNECTIONS_MAX),
        (resource.RLIM_INFINITY, CONNECTIONS_MAX),
    ],
)
def test_the_connection_limit_follows_the_descriptor_limit(monkeypatch, descriptors, limit):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (descriptors, descriptors))
    assert connection_limit() == limit
