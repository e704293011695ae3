"""The Watch service."""

import asyncio
import random
from typing import Any

import pytest

from kvorum import AsyncClerk, Unavailable, op
from kvorum.client.raw_watch import RawWatch
from kvorum.gateways.etcd.calls import CallFailed, StatusCode
from kvorum.gateways.etcd.composite import encode_events
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import (
    AuthUserAddRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)
from kvorum.gateways.etcd.services import callers, watcher
from kvorum.gateways.etcd.services import watch as watch_service
from kvorum.gateways.etcd.services.watch import ALL_WATCHES
from kvorum.gateways.etcd.spool import Spool
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.messages.client import LINEARIZABLE
from tests.etcd.gateway.in_process import Gateway, run, with_gateway

pytestmark = pytest.mark.slow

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


@with_gateway
async def test_progress_follows_all_earlier_events(gateway: Gateway):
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


@with_gateway
async def test_compacted_watch_is_cancelled_before_progress_is_reported(gateway: Gateway):
    await gateway.clerk.batch([op.put(key, "") for key in "abc"])
    await gateway.clerk.admin.compact(4)

    created, cancelled = await exchange(gateway, create(start_revision=3))
    _, resumed = await exchange(gateway, create(start_revision=cancelled.compact_revision))

    assert (created.created, cancelled.canceled, cancelled.compact_revision) == (True, True, 4)
    assert [event.kv.key for event in resumed.events] == [b"c"]


@with_gateway
async def test_only_events_of_the_compaction_revision_lack_their_previous_value(gateway: Gateway):
    async def previous_values(start: int) -> list[bytes]:
        _, response = await exchange(gateway, create(start_revision=start, prev_kv=True))
        return [event.prev_kv.value for event in response.events]

    await gateway.clerk.batch([op.put("a", value) for value in "234"])
    assert await previous_values(3) == [b"2", b"3"]
    await gateway.clerk.admin.compact(3)
    assert await previous_values(3) == [b"", b"3"]
    assert await previous_values(4) == [b"3"]


@with_gateway
async def test_backlog_comes_in_one_response_or_in_fragments(gateway: Gateway):
    await gateway.clerk.batch([op.put(key, "x" * 900_000) for key in "abc"])

    _, whole = await exchange(gateway, create(start_revision=1))
    _, *parts = await exchange(gateway, create(start_revision=1, fragment=True))

    assert (len(whole.events), whole.fragment) == (3, False)
    assert [len(part.events) for part in parts] == [1, 1, 1]
    assert [part.fragment for part in parts] == [True, True, False]


@with_gateway
async def test_large_revision_is_delivered_whole_but_converted_page_by_page(
    gateway: Gateway, monkeypatch
):
    converted: list[int] = []

    def record(events):
        converted.append(len(events))
        return encode_events(events)

    monkeypatch.setattr(watcher, "encode_events", record)
    monkeypatch.setattr(watcher, "FRAGMENT_BYTES_MAX", 20_000)
    keys = [b"%05d" % number for number in range(2_500)]

    last = (await gateway.clerk.batch([op.put(key, key) for key in keys]))[-1]
    await gateway.clerk.delete_prefix("0")
    _, whole = await exchange(gateway, create(start_revision=last + 1, prev_kv=True))
    _, *parts = await exchange(gateway, create(start_revision=last + 1, fragment=True))
    assert [event.prev_kv.value for event in whole.events] == keys
    assert [event.kv.key for part in parts for event in part.events] == keys
    assert [part.fragment for part in parts] == [True] * (len(parts) - 1) + [False]
    assert len(parts) > 1
    assert max(converted) < len(keys)

    async with gateway.stream(WatchRequest) as (send, responses):
        send(create(start_revision=last - 1))  # reaches the large revision in its backlog
        await gateway.clerk.put("later", "")
        received: list[bytes] = []
        while b"later" not in received[-1:]:
            received += [event.kv.key for event in (await anext(responses)).events]
    assert received == [*keys[-2:], *keys, b"later"]


@with_gateway
async def test_idle_stream_releases_its_last_response(gateway: Gateway, monkeypatch):
    spools, store = set(), Spool.store

    def record(spool, data):
        spools.add(spool)
        return store(spool, data)

    monkeypatch.setattr(Spool, "store", record)

    await gateway.clerk.put("a", "x" * watcher.SPOOLED_BYTES_MIN)
    async with gateway.stream(WatchRequest) as (send, responses):
        send(create(start_revision=1))
        while not (await anext(responses)).events:
            pass
        idle = asyncio.ensure_future(anext(responses))
        await gateway.clerk.get("a")
        held = [spool.memory_bytes for spool in spools]
        send(PROGRESS)
        await idle
    assert held == [0]


@with_gateway
async def test_new_watch_starts_at_the_present_right_after_another_users(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr(watch_service, "REVISION_CACHE_S", 60)

    for user in ("ann", "bob"):
        await gateway.clerk.admin.add_user(user, "secret")
    revision = await gateway.clerk.put("a", "")
    for user in ("ann", "bob"):
        async with gateway.stream(WatchRequest, user) as (send, responses):
            send(create())
            assert (await anext(responses)).header.revision == revision


@with_gateway
async def test_progress_is_never_older_than_a_delivered_event(gateway: Gateway, monkeypatch):
    """Otherwise a client that resumes from the progress revision would see events twice."""
    monkeypatch.setattr(watch_service, "REVISION_CACHE_S", -1)  # or a watch may start in the past
    call = AsyncClerk.call

    async def check(gateway: Gateway, keys: list[bytes]) -> None:
        has_event = asyncio.Event()

        async def overtaken(clerk, request):
            if request != read_changes():  # one of the gateway's background requests
                return await call(clerk, request)
            monkeypatch.setattr(AsyncClerk, "call", call)
            result = await call(clerk, request)
            await gateway.clerk.put("a", "")
            await has_event.wait()
            return result

        async with gateway.stream(WatchRequest) as (send, responses):
            for key in keys:
                send(create(key, b""))
                await anext(responses)
            monkeypatch.setattr(AsyncClerk, "call", overtaken)
            send(PROGRESS)
            (event,) = (await anext(responses)).events
            has_event.set()
            progress = await anext(responses)
        assert progress.watch_id in (0, ALL_WATCHES)
        assert (progress.header.revision, len(progress.events)) == (event.kv.mod_revision, 0)

    await check(gateway, [b"a"])
    await check(gateway, [b"a", b"idle"])


@with_gateway
async def test_watchers_of_one_range_share_one_encoding_once_they_have_caught_up(
    gateway: Gateway, monkeypatch
):
    encoded: list[bytes] = []

    def record(events):
        encoded.extend(event.key for event in events)
        return encode_events(events)

    monkeypatch.setattr(watcher, "encode_events", record)

    await gateway.clerk.batch([op.put(key, "") for key in "abc"])
    async with gateway.stream(WatchRequest) as (send, responses):
        for start_revision in (0, 2, 3, 4, 0):
            send(create(start_revision=start_revision))
        for key in (b"d", b"e"):
            send(PROGRESS)
            while (await anext(responses)).watch_id != ALL_WATCHES:
                pass
            await gateway.clerk.put(key, "")
            assert len({(await anext(responses)).watch_id for _ in range(5)}) == 5
    assert encoded.count(b"e") == 1


@with_gateway
async def test_stalled_stream_delays_no_other_and_misses_nothing(gateway: Gateway, monkeypatch):
    monkeypatch.setattr(watch_service, "UNSENT_BYTES_MAX", 0)

    async with (
        gateway.stream(WatchRequest) as (send_slow, slow),
        gateway.stream(WatchRequest) as (send_fast, fast),
    ):
        for send, responses in ((send_slow, slow), (send_fast, fast)):
            send(create())
            await anext(responses)
        for revision in range(2, 12):
            await gateway.clerk.put("a", "")
            assert (await anext(fast)).events[0].kv.mod_revision == revision
        batches = [(await anext(slow)).events for _ in range(2)]
    revisions = [[event.kv.mod_revision for event in events] for events in batches]
    assert revisions == [[2], list(range(3, 12))]


@with_gateway
async def test_every_watcher_gets_each_event_once_wherever_it_starts(gateway: Gateway, monkeypatch):
    """Watchers join at random revisions, including future ones, while keys are being written."""
    monkeypatch.setattr(watch_service, "UNSENT_BYTES_MAX", 5_000)
    last, choice = 300, random.Random(1)

    async def watch(gateway: Gateway, joins_at: int, start: int) -> None:
        async with gateway.clerk.watch(after=joins_at - 1) as events:
            await anext(events)
        received: list[int] = []
        async with gateway.stream(WatchRequest) as (send, responses):
            send(create(start_revision=start))
            while last not in received:
                received += [event.kv.mod_revision for event in (await anext(responses)).events]
                if choice.random() < 0.1:
                    await gateway.clerk.get("a")  # falls behind
                    send(PROGRESS)
        assert received == list(range(start, last + 1))

    async def write(gateway: Gateway) -> None:
        revision = 1
        while revision < last:
            count = min(choice.randint(1, 9), last - revision)
            revision = (await gateway.clerk.batch([op.put("a", "")] * count))[-1]

    starts = [(choice.randint(2, last), choice.randint(2, last)) for _ in range(60)]
    await asyncio.gather(write(gateway), *(watch(gateway, *each) for each in starts))


@with_gateway
async def test_large_revision_fails_the_stream_while_the_spool_is_full(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr(Spool, "is_full", True)

    last = (await gateway.clerk.batch([op.put(f"k{n}", "") for n in range(2_500)]))[-1]
    await gateway.clerk.delete_prefix("k")
    with pytest.raises(CallFailed) as failure:
        await exchange(gateway, create(start_revision=last + 1))
    assert failure.value.code == StatusCode.UNAVAILABLE


def test_equal_events_are_spooled_once():
    shared = Spool()
    chunks = [shared.store_once(data) for data in (b"one", b"two", b"one")]
    assert ([chunk[:] for chunk in chunks], shared.memory_bytes) == ([b"one", b"two", b"one"], 6)


@with_gateway
async def test_id_can_be_reused_only_after_a_cancel(gateway: Gateway):
    cancel = WatchRequest(cancel_request=WatchCancelRequest(watch_id=7))
    idle, active = create(b"x", b"", watch_id=7), create(watch_id=7, start_revision=1)
    await gateway.clerk.put("a", "1")

    _, duplicate, cancelled, created, events = await exchange(gateway, idle, idle, cancel, active)

    assert (duplicate.watch_id, duplicate.canceled) == (ALL_WATCHES, True)
    assert (cancelled.watch_id, cancelled.canceled) == (7, True)
    assert (created.watch_id, created.created, len(events.events)) == (7, True, 1)


def test_idle_watch_is_notified_of_progress_unless_it_starts_in_the_future():
    async def scenario(gateway: Gateway) -> None:
        async with gateway.stream(WatchRequest) as (send, responses):
            send(create(watch_id=1, progress_notify=True, start_revision=100))
            send(create(watch_id=2, progress_notify=True))
            received = [await anext(responses) for _ in range(6)]

        notifications = [(each.watch_id, each.header.revision) for each in received[2:]]
        assert notifications == [(2, 1)] * 4

    run(scenario, progress_s=0.02)


@pytest.mark.exhaustive
@with_gateway
async def test_watches_beyond_one_connections_limit_use_another_clerk(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr(callers, "WATCHES_PER_CLERK_MAX", 2)

    keys = [b"%d" % number for number in range(5)]
    await gateway.clerk.batch([op.put(key, "") for key in keys])
    for _ in range(2):
        responses = await exchange(gateway, *(create(key, b"", start_revision=1) for key in keys))

        assert sorted(event.kv.key for each in responses for event in each.events) == keys


@with_gateway
async def test_unavailable_cluster_fails_the_stream_instead_of_cancelling_watches(
    gateway: Gateway, monkeypatch
):
    """Clients resume the watches of a failed stream, but never a cancelled watch."""

    def unavailable(watch, _):
        watch._ended.set_exception(Unavailable("no leader"))

    monkeypatch.setattr(RawWatch, "request_progress", unavailable)

    await gateway.clerk.put("a", "1")
    with pytest.raises(CallFailed) as failure:
        await exchange(gateway, create(start_revision=1))
    assert failure.value.code == StatusCode.UNAVAILABLE


def test_watch_over_the_nodes_quota_is_cancelled_without_failing_its_stream(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text("quotas: {watches_per_user: 1}")

    async def scenario(gateway: Gateway) -> None:
        async with gateway.stream(WatchRequest) as (send, responses):
            send(create(b"a", b""))
            send(create(b"b", b""))
            while not (cancelled := await anext(responses)).canceled:
                pass
            assert "quotas.watches_per_user" in cancelled.cancel_reason
            await gateway.clerk.put_many({"a": "1", "b": "1"})
            assert (await anext(responses)).watch_id == 1 - cancelled.watch_id

    run(scenario, config=config)


def test_a_callers_watches_are_charged_by_size_until_they_end(monkeypatch):
    key = b"a" * 10_000
    monkeypatch.setattr("kvorum.gateways.etcd.services.watch.WATCHES_BYTES_MAX", 100_000)

    async def scenario(gateway: Gateway) -> None:
        async with gateway.stream(WatchRequest) as (send, responses):
            for each in (key, key, b"short"):
                send(create(each, b""))
            first, refused, short = [await anext(responses) for _ in range(3)]
            assert not (first.canceled or short.canceled)
            assert "full share of the watches" in refused.cancel_reason
            send(WatchRequest(cancel_request={"watch_id": first.watch_id}))
            send(create(key, b""))
            assert [(await anext(responses)).canceled for _ in range(2)] == [True, False]

    run(scenario)


@pytest.mark.parametrize("user", ["", "ann"])
@with_gateway
async def test_watch_with_a_start_revision_does_not_wait_for_linearizable_reads(
    gateway: Gateway, monkeypatch, user: str
):
    call = AsyncClerk.call

    async def block_linearizable_reads(clerk, request):
        is_blocked = request.consistency == LINEARIZABLE
        return await (asyncio.Future() if is_blocked else call(clerk, request))

    await gateway.call(AuthUserAddRequest(name="ann", password="a"))
    revision = await gateway.clerk.put("a", "1")
    monkeypatch.setattr(AsyncClerk, "call", block_linearizable_reads)
    async with gateway.stream(WatchRequest, user) as (send, responses):
        send(create(start_revision=revision))
        assert (await anext(responses)).header.revision == revision
        assert (await anext(responses)).events[0].kv.key == b"a"
