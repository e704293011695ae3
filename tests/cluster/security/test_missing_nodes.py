"""Enabling authentication and logging in, while some of a cluster's nodes are down."""

import pytest

from kvorum import AsyncClerk, Clerk, Cluster, OutcomeUnknown, PermissionDenied, Unavailable
from kvorum.config import local_nodes
from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.services.table import ServedCluster, serving
from kvorum.net.keys import follow_key
from tests.etcd.gateway.in_process import Gateway
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

ROOT = "root", "sesame"


@pytest.fixture
def cluster():
    with Cluster(nodes=3, timeout=DEADLINE_S) as cluster, cluster.clerk(DEADLINE_S) as clerk:
        clerk.admin.grant_permission("root", "admin")
        clerk.admin.add_user(*ROOT, roles=["root"])
        yield cluster


def followers(cluster: Cluster) -> list[str]:
    leader = cluster.leader(timeout=DEADLINE_S)
    return [name for name in cluster.names if name != leader]


def endpoint_of(cluster: Cluster, name: str) -> str:
    return cluster.endpoints[cluster.names.index(name)]


def test_enabling_authentication_names_a_missing_node_and_takes_effect(cluster, monkeypatch):
    monkeypatch.setattr("kvorum.client.admin.auth.CONFIRM_TIMEOUT_S", 0.5)
    missing, follower = followers(cluster)
    cluster.stop_node(missing)

    with (
        cluster.clerk(DEADLINE_S) as clerk,
        pytest.raises(OutcomeUnknown, match=f"at {endpoint_of(cluster, missing)}"),
    ):
        clerk.admin.enable_auth()

    with (
        Clerk(endpoint_of(cluster, follower), login=("root", "wrong"), timeout=DEADLINE_S) as clerk,
        pytest.raises(PermissionDenied, match="invalid user name or password"),
    ):
        clerk.get("key")


async def test_without_a_quorum_only_a_valid_login_gets_stale_reads_and_the_status(cluster):
    first, second = followers(cluster)
    survivor = endpoint_of(cluster, cluster.leader(timeout=DEADLINE_S))
    nodes = local_nodes(int(cluster.endpoints[0].rpartition(":")[2]) - 1, 3)
    operator = follow_key(cluster.directory).operator()
    cluster.stop_node(first)
    async with (
        AsyncClerk(cluster.endpoints, login=operator, timeout=DEADLINE_S) as clerk,
        serving(clerk, ServedCluster(nodes, lambda _: "", None)) as api,
    ):
        gateway = Gateway(api, clerk, cluster.directory)
        await gateway.call(pb.AuthEnableRequest())  # as in etcd, a quorum is enough
        token = (await gateway.call(pb.AuthenticateRequest(name="root", password="sesame"))).token
        assert await gateway.error(pb.MemberListRequest(), "forged") == "invalid auth token"

        cluster.stop_node(second)
        with Clerk(survivor, login=ROOT, timeout=DEADLINE_S) as root:
            until(lambda: not root.admin.status(survivor).leader)
            assert not root.exists("key", consistency="stale")
        with Clerk(survivor, login=("root", "wrong")) as guest, pytest.raises(Unavailable):
            guest.get("key", consistency="stale", timeout=1)

        assert (await gateway.call(pb.MemberListRequest(), token)).members
        assert await gateway.error(pb.MemberListRequest(), "forged") == "request timed out"
        assert await gateway.error(pb.MemberListRequest()) == "user name is empty"
