"""etcd's locks and elections, where they differ from what the differential tests can compare."""

import asyncio

import pytest

from kvorum import op
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.protobuf.v3electionpb_pb2 import CampaignRequest, ProclaimRequest
from kvorum.gateways.etcd.protobuf.v3lockpb_pb2 import LockRequest
from kvorum.kv.commands.backups import ReissueLeases
from tests.etcd.gateway.in_process import Gateway, with_gateway


@pytest.mark.slow
@with_gateway
async def test_neither_a_holder_nor_a_waiter_has_a_lock_after_a_recovery(gateway: Gateway):
    await gateway.clerk.batch([op.grant(600, lease=7), op.grant(600, lease=8)])
    held = await gateway.call(LockRequest(name=b"door", lease=7))
    async with gateway.clerk.watch("door/") as watch:
        waiter = asyncio.create_task(gateway.error(LockRequest(name=b"door", lease=8)))
        await watch.poll()
    await gateway.call(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE))

    await gateway.clerk.call(op.Request(ReissueLeases()))

    assert await waiter == "requested lease not found"
    await gateway.call(pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE))
    assert await gateway.error(LockRequest(name=b"door", lease=7)) == await waiter
    fence = op.create_revision(held.key) == held.header.revision
    assert not (await gateway.clerk.txn(when=[fence])).succeeded
    assert await gateway.clerk.count("door/") == 2


@pytest.mark.slow
@with_gateway
async def test_proclaiming_without_a_lease_leaves_the_leaders_key_on_its_lease(gateway: Gateway):
    await gateway.clerk.call(op.grant(600, lease=7))
    leader = (await gateway.call(CampaignRequest(name=b"boss", lease=7))).leader
    leader.lease = 0

    await gateway.call(ProclaimRequest(leader=leader, value=b"news"))

    (kv,) = (await gateway.call(pb.RangeRequest(key=leader.key))).kvs
    assert (kv.value, kv.lease) == (b"news", 7)
