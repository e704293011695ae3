"""The KV, Lease, Maintenance and Health services."""

import asyncio
import tracemalloc
from io import BytesIO
from itertools import count
from typing import Any

import pytest

from kvorum import AsyncClerk, op
from kvorum.client import Credentials, ErrorCode
from kvorum.client.errors import make_error
from kvorum.gateways.etcd import spool
from kvorum.gateways.etcd.calls import CallFailed, Context, StatusCode, UnaryMethod
from kvorum.gateways.etcd.composite import parsed
from kvorum.gateways.etcd.kv import ranges, service
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.healthpb_pb2 import HealthCheckRequest, HealthCheckResponse
from kvorum.gateways.etcd.protobuf.mvccpb_pb2 import KeyValue
from kvorum.gateways.etcd.services.callers import Callers
from kvorum.gateways.etcd.services.errors import to_etcd_error
from kvorum.gateways.etcd.services.lease import Renewal, RenewalBatcher
from kvorum.gateways.etcd.transport.json_api import JsonApi
from kvorum.gateways.etcd.wakeup import Wakeup
from kvorum.gateways.http import HttpRequest
from kvorum.kv.clerk.op.requests import renew_leases
from kvorum.kv.clerk.outcomes import Failed, Unknown, rejected
from kvorum.kv.commands.validate import SizeLimits
from kvorum.messages.client import STALE
from tests.etcd import transactions
from tests.etcd.gateway.bbolt_reader import read_buckets
from tests.etcd.gateway.in_process import Gateway, fetch, run, with_gateway


def test_only_a_write_that_was_certainly_refused_gets_the_error_of_its_token():
    code = ErrorCode.INVALID_CREDENTIALS
    refused = to_etcd_error(make_error(Failed(code), None, SizeLimits()))
    unknown = to_etcd_error(make_error(Unknown(code), None, SizeLimits()))

    assert refused.message == "etcdserver: invalid auth token"
    assert (unknown.code, unknown.message) == (
        StatusCode.UNAVAILABLE,
        "etcdserver: request timed out",
    )


def test_a_member_change_while_voters_are_down_fails_with_etcds_error():
    error = to_etcd_error(make_error(rejected(ErrorCode.QUORUM_AT_RISK, 1), None, SizeLimits()))
    assert (error.code, error.message) == (StatusCode.UNAVAILABLE, "etcdserver: unhealthy cluster")


@pytest.mark.slow
@with_gateway
async def test_serializable_read_succeeds_on_a_lagging_node_without_a_quorum(
    gateway: Gateway, monkeypatch
):
    call = AsyncClerk.call

    async def only_stale_reads(clerk, request):
        return await (call(clerk, request) if request.consistency == STALE else asyncio.Future())

    await gateway.clerk.put("a", "1")
    monkeypatch.setattr(service, "CATCH_UP_S", 0)
    monkeypatch.setattr(Callers, "revision", 100)
    monkeypatch.setattr(AsyncClerk, "call", only_stale_reads)

    assert (await gateway.call(pb.RangeRequest(key=b"a", serializable=True))).count == 1


@pytest.mark.slow
@with_gateway
async def test_paginated_list_is_counted_only_once(gateway: Gateway, monkeypatch):
    """Counting it for every page would take quadratic time."""

    async def count_from(key: bytes) -> int:
        response = await gateway.call(pb.RangeRequest(key=key, range_end=b"z", limit=2))
        return int(response.count)

    await gateway.clerk.put_many(dict.fromkeys("abcdefghi", "1"))
    assert await count_from(b"a") == 9
    monkeypatch.delattr(op, "count")

    assert [await count_from(b"b\0"), await count_from(b"d\0")] == [7, 5]


@pytest.mark.slow
def test_large_ranges_are_spooled_and_served_in_parallel(monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES_MAX", 0)
    monkeypatch.setattr(spool, "WRITERS_MAX", 2)
    keys = [b"%05d" % number for number in range(2_500)]
    everything: dict[str, Any] = {"key": b"0", "range_end": b"9"}

    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.batch([op.put(key, key) for key in keys])
        for response in await asyncio.gather(
            *(gateway.call(pb.RangeRequest(**everything)) for _ in range(4))
        ):
            assert ([kv.value for kv in response.kvs], response.count) == (keys, len(keys))
        deleted = await gateway.call(pb.DeleteRangeRequest(**everything, prev_kv=True))
        assert ([kv.value for kv in deleted.prev_kvs], deleted.deleted) == (keys, len(keys))

    run(scenario)


@with_gateway
@pytest.mark.slow
async def test_waiting_range_reads_drop_their_first_page_and_read_it_again(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr(ranges, "FIRST_PAGES_MAX", 0)

    await gateway.clerk.batch([op.put(key, "x" * 300_000) for key in "abcde"])
    for options, keys in (
        ({}, b"abcde"),
        ({"limit": 1}, b"a"),
        ({"limit": 3, "sort_order": "DESCEND"}, b"edc"),
    ):
        response = await gateway.call(pb.RangeRequest(key=b"a", range_end=b"z", **options))
        assert (b"".join(kv.key for kv in response.kvs), response.count) == (keys, 5)


@with_gateway
@pytest.mark.slow
async def test_transaction_that_repeats_large_reads_does_not_hold_them_in_memory(gateway: Gateway):
    old, new = b"o" * 300_000, b"n" * 300_000
    reads = [{"request_range": {"key": b"a", "range_end": end}} for end in (b"", b"b")] * 15
    put = {"request_put": {"key": b"a", "value": new, "prev_kv": True}}
    request = pb.TxnRequest(success=[{"request_txn": {"success": reads}}, put, *reads])

    await gateway.clerk.put("a", old)
    (txn,) = (each for each in gateway.api.methods if each.request is pb.TxnRequest)
    assert isinstance(txn, UnaryMethod)
    tracemalloc.start()
    try:
        response: Any = await txn.handler(request, Context({}, ""))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < len(response) / 3
    before, replaced, *after = parsed(response).responses
    assert {each.response_range.kvs[0].value for each in before.response_txn.responses} == {old}
    assert replaced.response_put.prev_kv.value == old
    assert {each.response_range.kvs[0].value for each in after} == {new}


@with_gateway
@pytest.mark.slow
async def test_transaction_stops_reading_once_its_response_cannot_be_sent(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr("kvorum.gateways.etcd.kv.responses.RESPONSE_BYTES_MAX", 1_000_000)

    await gateway.clerk.put("a", bytes(300_000))
    request = pb.TxnRequest(success=[{"request_range": {"key": b"a"}}] * 4)
    assert "response is larger" in await gateway.error(request)
    request.success.add(request_put={"key": b"b"})
    assert await gateway.error(request) == "request timed out"


@with_gateway
@pytest.mark.slow
async def test_range_of_the_current_state_survives_a_compaction_between_its_pages(
    gateway: Gateway, monkeypatch
):
    finish, values = ranges.RangeReader.finish, list[str]()

    async def compact_first(*args: Any):  # noqa: ANN401
        if values:
            await gateway.clerk.admin.compact(await gateway.clerk.put("b", values.pop()))
        return await finish(*args)

    monkeypatch.setattr(ranges.RangeReader, "finish", compact_first)
    await gateway.clerk.batch([op.put("a", "x" * 600_000), op.put("b", "1")])
    request = pb.RangeRequest(key=b"a", range_end=b"z")
    values.append("2")
    response = await gateway.call(request)
    assert response.kvs[1].value == b"2"
    values.append("3")
    request.revision = response.header.revision
    assert "compacted" in await gateway.error(request)


@pytest.mark.slow
@with_gateway
async def test_merged_range_stream_equals_the_range(gateway: Gateway):
    async def streamed(gateway: Gateway, request: pb.RangeRequest) -> list[pb.RangeResponse]:
        async with gateway.stream(pb.RangeRequest) as (send, responses):
            send(request)
            return [response.range_response async for response in responses]

    await gateway.clerk.batch([op.put(key, "x" * 600_000) for key in "abc"])
    for options, messages in (
        ({}, 3),
        ({"limit": 2}, 2),
        ({"limit": 1}, 1),
        ({"count_only": True}, 1),
        ({"keys_only": True}, 1),
    ):
        request, merged = pb.RangeRequest(key=b"a", range_end=b"z"), pb.RangeResponse()
        request.MergeFrom(pb.RangeRequest(**options))
        parts = await streamed(gateway, request)
        for part in parts:
            merged.MergeFrom(part)
        assert merged == await gateway.call(request)
        assert [part.HasField("header") for part in parts] == [False] * (messages - 1) + [True]
        assert parts[-1].kvs[-1:] == merged.kvs[-1:]
    with pytest.raises(CallFailed) as failure:
        await streamed(gateway, pb.RangeRequest(key=b"a", min_mod_revision=1))
    assert failure.value.code == StatusCode.UNIMPLEMENTED


@pytest.mark.slow
def test_request_size_limit_follows_the_clusters_setting(tmp_path):
    value, config = bytes(5 * 2**20), tmp_path / "config.yaml"
    config.write_text(f"limits: {{value_bytes_max: {len(value) + 100}}}")

    async def scenario(gateway: Gateway) -> None:
        assert gateway.api.request_bytes_max() == len(value) + 100
        await gateway.call(pb.PutRequest(key=b"a", value=value))
        assert (await gateway.call(pb.RangeRequest(key=b"a"))).kvs[0].value == value
        too_large = pb.PutRequest(key=b"a" * 100, value=value)
        assert await gateway.error(too_large) == "request is too large"

    run(scenario, config=config)


@pytest.mark.slow
@with_gateway
async def test_renewals_share_a_request_and_are_answered_in_order(gateway: Gateway, monkeypatch):
    requests = []

    def record(*leases: int):
        requests.append(leases)
        return renew_leases(*leases)

    await gateway.clerk.batch([op.grant(100, lease=1), op.grant(300, lease=3)])
    monkeypatch.setattr("kvorum.gateways.etcd.services.lease.renew_leases", record)
    async with gateway.stream(pb.LeaseKeepAliveRequest) as (send, responses):
        for lease in (3, 2, 1):
            send(pb.LeaseKeepAliveRequest(ID=lease))
        received = [await anext(responses) for _ in range(3)]
    assert requests == [(3, 2, 1)]
    assert [(each.ID, each.TTL) for each in received] == [(3, 300), (2, 0), (1, 100)]


@pytest.mark.slow
@with_gateway
async def test_keep_alive_stream_stops_reading_while_its_client_lags_and_fails_in_order(
    gateway: Gateway, monkeypatch
):
    monkeypatch.setattr("kvorum.gateways.etcd.services.lease.RENEWALS_IN_FLIGHT_MAX", 2)

    unread = [5, 4, 3, 2, 1]

    async def requests():
        while unread:
            yield pb.LeaseKeepAliveRequest(ID=unread.pop())
        raise CallFailed(StatusCode.INTERNAL, "malformed")

    method: Any = next(each for each in gateway.api.methods if each.path.endswith("KeepAlive"))
    responses = method.handler(requests(), Context({}, ""))
    for lease in range(1, 6):
        response = parsed(await anext(responses))
        await gateway.clerk.get("a")  # gives the stream time to read on
        assert (response.ID, len(unread)) == (lease, max(0, 3 - lease))
    with pytest.raises(CallFailed, match="malformed"):
        await anext(responses)


@pytest.mark.slow
@with_gateway
async def test_a_denied_renewal_does_not_fail_the_others_in_its_request(gateway: Gateway):
    await gateway.clerk.admin.grant_permission("admins", "admin")
    await gateway.clerk.admin.add_user("root", roles=["admins"])
    login = Credentials("ann", secret=await gateway.clerk.admin.add_user("ann"))
    await gateway.clerk.admin.enable_auth()
    async with gateway.clerk.as_user(login) as ann:
        foreign, own = await gateway.clerk.call(op.grant(100)), await ann.call(op.grant(200))
        batcher, done = RenewalBatcher(), Wakeup()
        denied, allowed = Renewal(foreign, done.notify), Renewal(own, done.notify)
        batcher.renew(ann, denied)
        batcher.renew(ann, allowed)
        while not (denied.outcome and allowed.outcome):
            await done.wait()

        assert "permission denied" in str(denied.outcome)
        assert allowed.outcome == (ann.revision, 200)


@pytest.mark.slow
@with_gateway
async def test_health_service_knows_only_the_empty_service_name(gateway: Gateway):
    assert (await gateway.call(HealthCheckRequest())).status == HealthCheckResponse.SERVING
    assert await gateway.error(HealthCheckRequest(service="other")) == "unknown service"
    for name, status in (("", "SERVING"), ("other", "SERVICE_UNKNOWN")):
        async with gateway.stream(HealthCheckRequest) as (send, responses):
            send(HealthCheckRequest(service=name))
            assert await anext(responses) == HealthCheckResponse(status=status)


@pytest.mark.slow
@with_gateway
async def test_alarm_takes_effect_at_once_for_all_clients_and_does_not_use_spaces(gateway: Gateway):
    member = 2**64 - 2
    put = pb.PutRequest(key=b"k", value=b"v")

    def alarm(action: pb.AlarmRequest.AlarmAction) -> pb.AlarmRequest:
        return pb.AlarmRequest(action=action, memberID=member, alarm=pb.NOSPACE)

    await gateway.clerk.create_space("etcd-alarm-history")
    await gateway.clerk.put("old", "a longer value")
    lease = await gateway.clerk.grant(600)
    await gateway.call(alarm(pb.AlarmRequest.ACTIVATE))

    active = (await gateway.call(pb.AlarmRequest())).alarms
    assert list(active) == [pb.AlarmMember(memberID=member, alarm=pb.NOSPACE)]
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"old"))
    for request in (
        put,
        pb.PutRequest(key=b"k", lease=lease),
        pb.TxnRequest(success=[delete, pb.RequestOp(request_put=put)]),
        pb.LeaseGrantRequest(TTL=10),
    ):
        assert await gateway.error(request) == "mvcc: database space exceeded"
    assert len(await gateway.clerk.admin.alarms()) == 1
    assert [space.name for space in await gateway.clerk.spaces()] == ["etcd-alarm-history"]

    await gateway.call(alarm(pb.AlarmRequest.DEACTIVATE))
    assert not (await gateway.call(pb.AlarmRequest())).alarms
    await gateway.call(put)


@pytest.mark.slow
def test_etcds_procedure_recovers_from_an_exceeded_quota(tmp_path):
    config = tmp_path / "config.yaml"
    config.write_text(f"storage: {{quota_bytes: {4 * 2**20}}}")

    async def fill(gateway: Gateway) -> None:
        for number in count():
            await gateway.call(pb.PutRequest(key=b"k%d" % number, value=bytes(100_000)))

    async def scenario(gateway: Gateway) -> None:
        with pytest.raises(CallFailed, match="database space exceeded"):
            await fill(gateway)

        deleted = await gateway.call(pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        await gateway.call(pb.CompactionRequest(revision=deleted.header.revision))
        await gateway.call(pb.DefragmentRequest())
        (alarm,) = (await gateway.call(pb.AlarmRequest())).alarms
        disarm = pb.AlarmRequest.DEACTIVATE
        await gateway.call(
            pb.AlarmRequest(action=disarm, memberID=alarm.memberID, alarm=alarm.alarm)
        )

        await gateway.call(pb.PutRequest(key=b"k", value=bytes(200_000)))
        assert not (await gateway.call(pb.AlarmRequest())).alarms

    run(scenario, config=config)


@pytest.mark.slow
@with_gateway
async def test_defragment_returns_the_space_that_a_compaction_has_just_freed(gateway: Gateway):
    (file,) = gateway.directory.glob("*/state/data.mdb")
    for number in range(30):
        await gateway.call(pb.PutRequest(key=b"k%d" % number, value=bytes(1_000_000)))
    await gateway.call(pb.DefragmentRequest())
    full_bytes = file.stat().st_size

    deleted = await gateway.call(pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    await gateway.call(pb.CompactionRequest(revision=deleted.header.revision))
    await gateway.call(pb.DefragmentRequest())

    assert file.stat().st_size < full_bytes - 29_000_000


@pytest.mark.slow
@with_gateway
async def test_status_and_health_report_active_alarms(gateway: Gateway):
    async def health(**query: str) -> tuple[int, str]:
        request = HttpRequest("GET", "/health", query, {}, b"")
        return await fetch(request, JsonApi(gateway.api.methods))

    assert await health() == (200, '{"health":"true","reason":""}\n')
    await gateway.clerk.admin.set_alarm(pb.NOSPACE, 7, active=True)

    assert (await gateway.call(pb.StatusRequest())).errors == ["memberID:7 alarm:NOSPACE"]
    assert await health() == (503, '{"health":"false","reason":"ALARM NOSPACE"}\n')
    assert (await health(exclude="CORRUPT"))[0] == 503
    assert (await health(exclude="CORRUPT,NOSPACE"))[0] == 200


@pytest.mark.slow
@with_gateway
async def test_checksum_covers_the_keys_at_a_revision(gateway: Gateway):
    first = await gateway.clerk.put("a", "1")
    before = (await gateway.call(pb.HashRequest())).hash
    await gateway.clerk.put("a", "2")

    assert (await gateway.call(pb.HashKVRequest(revision=first))).hash == before
    assert (await gateway.call(pb.HashKVRequest())).hash != before


@pytest.mark.slow
@with_gateway
async def test_snapshot_turns_ttls_into_leases(gateway: Gateway):
    await gateway.clerk.grant(500, lease=1)
    writes = [op.put("leased", "", lease=1), op.put("plain", ""), op.put("ttl", "", ttl=100)]
    await gateway.clerk.batch(writes)
    file = BytesIO()
    async with gateway.stream(pb.SnapshotRequest) as (send, responses):
        send(pb.SnapshotRequest())
        async for response in responses:
            file.write(response.blob)
            if not response.remaining_bytes:
                break

    buckets = read_buckets(file.getvalue())
    keys = [KeyValue.FromString(row) for _, row in buckets[b"key"]]
    assert {kv.key: kv.lease for kv in keys} == {b"leased": 1, b"plain": 0, b"ttl": 2}
    assert 40 < dict(buckets[b"lease"])[(2).to_bytes(8)][-1] <= 100


@pytest.mark.slow
@with_gateway
async def test_transactions_without_writes_bypass_the_log(gateway):
    async def raft_index():
        (status,) = (await gateway.clerk.admin.statuses()).values()
        return status.commit_index

    value = bytes(400_000)  # too large for a transaction's own result
    await gateway.clerk.put("k", value)
    nested = transactions.txn(transactions.get(b"a", b"z"), when=[(b"k", transactions.EXISTS)])
    before = await raft_index()

    (inner,) = (await gateway.call(transactions.request(nested))).responses
    native = await gateway.clerk.txn([op.exists("k")], [op.get("k")])

    assert await raft_index() == before
    assert inner.response_txn.responses[0].response_range.kvs[0].value == value
    assert native.results == [value]


@pytest.mark.slow
@with_gateway
async def test_compacting_at_revision_zero_fails_only_after_a_compaction(gateway: Gateway):
    revision = (await gateway.call(pb.PutRequest(key=b"k"))).header.revision
    assert "compacted" in await gateway.error(pb.CompactionRequest(revision=-1))
    assert (await gateway.call(pb.CompactionRequest())).header.revision == revision
    await gateway.call(pb.CompactionRequest(revision=revision))
    assert "compacted" in await gateway.error(pb.CompactionRequest())


@pytest.mark.slow
@with_gateway
async def test_status_reflects_what_happened_before_the_call(gateway: Gateway):
    indexes = set()
    for _ in range(20):  # several times between two polls of the node
        await gateway.call(pb.PutRequest(key=b"key"))
        indexes.add((await gateway.call(pb.StatusRequest())).raftAppliedIndex)
    assert len(indexes) == 20
