"""The Watch service."""

from typing import Any

import pytest

from kvorum import Unavailable, op
from kvorum.client import AsyncWatch
from kvorum.gateways.etcd.calls import CallFailed, StatusCode
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import (
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from kvorum.gateways.etcd.services import callers
from kvorum.gateways.etcd.services.watch import ALL_WATCHES
from tests.gateways.etcd.in_process import Gateway, run

PROGRESS = WatchRequest(progress_request=WatchProgressRequest())


def create(key: bytes = b"\0", range_end: bytes = b"\0", **options: Any) -> WatchRequest:  # noqa: ANN401
    return WatchRequest(create_request=WatchCreateRequest(key=key, range_end=range_end, **options))


async def exchange(gateway: Gateway, *requests: WatchRequest) -> list[Any]:
    """Send requests on a new stream, and return all responses before the next progress report."""
    received = []
    async with gateway.stream(WatchRequest) as (send, responses):
        for request in (*requests, PROGRESS):
            send(request)
        async for response in responses:
            if response.watch_id == ALL_WATCHES and not response.created:
                break
            received.append(response)
    return received


def test_progress_follows_all_earlier_events():
    async def scenario(gateway: Gateway) -> None:
        async with gateway.stream(WatchRequest) as (send, responses):
            send(create())
            created = await anext(responses)
            await gateway.clerk.batch([op.put("a", "1"), op.put("b", "2")])
            send(PROGRESS)
            revisions = []
            while (response := await anext(responses)).watch_id != ALL_WATCHES:
                revisions += [event.kv.mod_revision for event in response.events]

        assert (created.created, created.header.revision) == (True, 1)
        assert (revisions, response.header.revision) == ([2, 3], 3)

    run(scenario)


def test_compacted_watch_is_cancelled_before_progress_is_reported():
    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.batch([op.put(key, "") for key in "abc"])
        await gateway.clerk.admin.compact(4)

        created, cancelled = await exchange(gateway, create(start_revision=3))
        _, resumed = await exchange(gateway, create(start_revision=cancelled.compact_revision))

        assert (created.created, cancelled.canceled, cancelled.compact_revision) == (True, True, 4)
        assert [event.kv.key for event in resumed.events] == [b"c"]

    run(scenario)


def test_backlog_comes_in_one_response_or_in_fragments():
    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.batch([op.put(key, "x" * 900_000) for key in "abc"])

        _, whole = await exchange(gateway, create(start_revision=1))
        _, *parts = await exchange(gateway, create(start_revision=1, fragment=True))

        assert (len(whole.events), whole.fragment) == (3, False)
        assert [len(part.events) for part in parts] == [1, 1, 1]
        assert [part.fragment for part in parts] == [True, True, False]

    run(scenario)


def test_id_can_be_reused_only_after_a_cancel():
    async def scenario(gateway: Gateway) -> None:
        cancel = WatchRequest(cancel_request=WatchCancelRequest(watch_id=7))
        idle, active = create(b"x", b"", watch_id=7), create(watch_id=7, start_revision=1)
        await gateway.clerk.put("a", "1")

        _, duplicate, cancelled, created, events = await exchange(
            gateway, idle, idle, cancel, active
        )

        assert (duplicate.watch_id, duplicate.canceled) == (ALL_WATCHES, True)
        assert (cancelled.watch_id, cancelled.canceled) == (7, True)
        assert (created.watch_id, created.created, len(events.events)) == (7, True, 1)

    run(scenario)


def test_idle_watch_is_notified_of_progress_unless_it_starts_in_the_future():
    async def scenario(gateway: Gateway) -> None:
        async with gateway.stream(WatchRequest) as (send, responses):
            send(create(watch_id=1, progress_notify=True, start_revision=100))
            send(create(watch_id=2, progress_notify=True))
            received = [await anext(responses) for _ in range(6)]

        notifications = [(each.watch_id, each.header.revision) for each in received[2:]]
        assert notifications == [(2, 1)] * 4

    run(scenario, progress_s=0.02)


def test_watches_beyond_one_connections_limit_use_another_clerk(monkeypatch):
    monkeypatch.setattr(callers, "WATCHES_PER_CLERK_MAX", 2)

    async def scenario(gateway: Gateway) -> None:
        keys = [b"%d" % number for number in range(5)]
        await gateway.clerk.batch([op.put(key, "") for key in keys])
        for _ in range(2):
            responses = await exchange(
                gateway, *(create(key, b"", start_revision=1) for key in keys)
            )

            assert sorted(event.kv.key for each in responses for event in each.events) == keys

    run(scenario)


def test_unavailable_cluster_fails_the_stream_instead_of_cancelling_watches(monkeypatch):
    """Clients resume the watches of a failed stream, but never a cancelled watch."""

    async def unavailable(_):
        raise Unavailable("no leader")

    monkeypatch.setattr(AsyncWatch, "poll_batch", unavailable)

    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.put("a", "1")
        with pytest.raises(CallFailed) as failure:
            await exchange(gateway, create(start_revision=1))
        assert failure.value.code == StatusCode.UNAVAILABLE

    run(scenario)
