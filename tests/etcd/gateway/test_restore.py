"""Patroni rejects a member whose term is lower than one that it has seen with that cluster ID."""

import asyncio

import pytest

from kvorum import Cluster
from kvorum.cli.kvorum import main as launcher
from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.kv.clerk.op.admin import begin_restore
from tests.etcd.gateway.in_process import Gateway, run

pytestmark = pytest.mark.exhaustive

ELECTIONS = 1_000
"""How many terms the cluster that a restore replaces may have gone through."""


def test_each_restore_of_a_backup_reports_a_higher_term(tmp_path):
    backup = str(tmp_path / "backup")
    with Cluster(1) as original:
        assert launcher.main(["backup", "create", backup, "--endpoints", *original.endpoints]) == 0
    terms = [1]

    async def restore(gateway: Gateway) -> None:
        (member,) = await gateway.clerk.admin.members()
        assert launcher.main(["backup", "restore", backup, "--endpoints", member.client]) == 0
        async with asyncio.timeout(15):
            while True:
                status = await gateway.call(pb.StatusRequest())
                if status.header.raft_term > terms[-1] + ELECTIONS:
                    break
                await asyncio.sleep(0.05)
        assert status.raftTerm == status.header.raft_term
        terms.append(status.raftTerm)

    run(restore)
    run(restore)


@pytest.mark.parametrize("is_auth_enabled", [False, True])
def test_a_login_is_unavailable_during_a_restore(is_auth_enabled):
    async def log_in(gateway: Gateway) -> None:
        await gateway.clerk.call(begin_restore(1, 1))
        if is_auth_enabled:
            await gateway.clerk.admin.enable_auth()
        with pytest.raises(CallFailed, match="has not finished"):
            await gateway.call(pb.AuthenticateRequest(name="ann", password="secret"))

    run(log_in)
