"""The KV and Maintenance services."""

import asyncio
from io import BytesIO

from kvorum import AsyncClerk, op
from kvorum.gateways.etcd.kv import service
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.mvccpb_pb2 import KeyValue
from kvorum.gateways.etcd.services.callers import Callers
from kvorum.messages.client import STALE
from tests.gateways.etcd.in_process import Gateway, run
from tests.gateways.etcd.test_snapshot import read_buckets


def test_serializable_read_succeeds_on_a_lagging_node_without_a_quorum(monkeypatch):
    call = AsyncClerk.call

    async def only_stale_reads(clerk, request):
        return await (call(clerk, request) if request.consistency == STALE else asyncio.Future())

    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.put("a", "1")
        monkeypatch.setattr(service, "CATCH_UP_S", 0)
        monkeypatch.setattr(Callers, "revision", 100)
        monkeypatch.setattr(AsyncClerk, "call", only_stale_reads)

        assert (await gateway.call(pb.RangeRequest(key=b"a", serializable=True))).count == 1

    run(scenario)


def test_paginated_list_is_counted_only_once(monkeypatch):
    """Counting it for every page would take quadratic time."""

    async def scenario(gateway: Gateway) -> None:
        async def count_from(key: bytes) -> int:
            response = await gateway.call(pb.RangeRequest(key=key, range_end=b"z", limit=2))
            return int(response.count)

        await gateway.clerk.put_many(dict.fromkeys("abcdefghi", "1"))
        assert await count_from(b"a") == 9
        monkeypatch.delattr(AsyncClerk, "count")

        assert [await count_from(b"b\0"), await count_from(b"d\0")] == [7, 5]

    run(scenario)


def test_alarm_takes_effect_at_once_for_all_clients_and_does_not_use_spaces():
    member = 2**64 - 2
    put = pb.PutRequest(key=b"k", value=b"v")

    def alarm(action: pb.AlarmRequest.AlarmAction) -> pb.AlarmRequest:
        return pb.AlarmRequest(action=action, memberID=member, alarm=pb.NOSPACE)

    async def scenario(gateway: Gateway) -> None:
        await gateway.clerk.create_space("etcd-alarm-history")
        await gateway.call(alarm(pb.AlarmRequest.ACTIVATE))

        active = (await gateway.call(pb.AlarmRequest())).alarms
        assert list(active) == [pb.AlarmMember(memberID=member, alarm=pb.NOSPACE)]
        assert await gateway.error(put) == "mvcc: database space exceeded"
        assert len(await gateway.clerk.admin.alarms()) == 1
        assert [space.name for space in await gateway.clerk.spaces()] == ["etcd-alarm-history"]

        await gateway.call(alarm(pb.AlarmRequest.DEACTIVATE))
        assert not (await gateway.call(pb.AlarmRequest())).alarms
        await gateway.call(put)

    run(scenario)


def test_checksum_covers_the_keys_at_a_revision():
    async def scenario(gateway: Gateway) -> None:
        first = await gateway.clerk.put("a", "1")
        before = (await gateway.call(pb.HashRequest())).hash
        await gateway.clerk.put("a", "2")

        assert (await gateway.call(pb.HashKVRequest(revision=first))).hash == before
        assert (await gateway.call(pb.HashKVRequest())).hash != before

    run(scenario)


def test_snapshot_turns_ttls_into_leases():
    async def scenario(gateway: Gateway) -> None:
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

    run(scenario)
