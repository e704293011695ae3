"""`clerk.admin`, and the status poller that shares its transport."""

import pytest

from kvorum import AsyncClerk, Clerk, Cluster, Compacted, QuotaExceeded, Unavailable
from kvorum.client import Alarm, Permission, StatusPoller
from kvorum.client import link as async_link
from kvorum.client._sync.link import perform
from kvorum.client.admin.nodes import read_clients, read_raft_view, read_samples, read_workloads
from kvorum.messages.access import READ
from kvorum.messages.meta import NOSPACE
from tests.client.conftest import operator_clerk
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TIMEOUT_S = 30


def test_a_node_is_identified_by_address_name_or_id(cluster, clerk):
    admin, endpoint = clerk.admin, cluster.endpoints[0]
    for node in (endpoint, "node1", 1):
        assert admin.status(node, timeout=TIMEOUT_S).name == "node1"
    with pytest.raises(LookupError, match="node 'node9' is unknown or unreachable"):
        admin.status("node9")
    assert admin.leader(timeout=TIMEOUT_S) == "node1"
    assert [(member.name, member.client) for member in admin.members()] == [("node1", endpoint)]


async def test_monitoring_calls_work_with_the_async_clerk(cluster):
    async with AsyncClerk(cluster.endpoints, timeout=TIMEOUT_S) as clerk:
        admin, (node,) = clerk.admin, cluster.endpoints
        revision = await clerk.put("monitored", "1")
        assert (await admin.counters(node, timeout=TIMEOUT_S))["revision"] == revision
        assert (await async_link.perform(admin, read_raft_view(node, timeout=TIMEOUT_S))).state
        workloads = await async_link.perform(admin, read_workloads([node], timeout=TIMEOUT_S))
        assert workloads[node].samples
        assert isinstance(
            await async_link.perform(admin, read_samples(node, timeout=TIMEOUT_S)), tuple
        )
        statuses = await admin.statuses([node, "127.0.0.1:1"], timeout=2)
        assert [status is not None for status in statuses.values()] == [True, False]


def test_a_node_that_does_not_respond_is_named():
    with Clerk("127.0.0.1:1") as clerk, pytest.raises(Unavailable, match=r"tried 127\.0\.0\.1:2"):
        clerk.admin.counters("127.0.0.1:2", timeout=0.2)


def test_compaction_and_alarms(clerk):
    old, new = clerk.put("compacted", "1"), clerk.put("compacted", "2")
    clerk.admin.compact(new)
    with pytest.raises(Compacted, match=f"first available revision is {new}"):
        clerk.get("compacted", revision=old)

    alarm = Alarm(NOSPACE, 7)
    assert clerk.admin.set_alarm(*alarm, active=True) and clerk.admin.alarms() == [alarm]
    with pytest.raises(QuotaExceeded):
        clerk.put("compacted", "3")
    assert clerk.admin.set_alarm(*alarm, active=False)


def test_users_and_roles_are_managed_regardless_of_the_clerks_space_and_codec():
    with Cluster(nodes=1) as cluster, operator_clerk(cluster) as operator:
        admin, (node,) = operator.space("other").with_codec("json").admin, cluster.endpoints
        with pytest.raises(LookupError, match="user ann does not exist"):
            admin.delete_user("ann")
        with pytest.raises(LookupError, match="unknown role reader"):
            admin.add_user("ann", "sesame", roles=["reader"])
        admin.grant_permission("reader", "read", "a/")
        admin.add_user("ann", "sesame", roles=["reader"])
        admin.enable_auth()
        assert admin.roles() == {"reader": (Permission(READ, None, b"a/", b"a0"),)}
        assert perform(admin, read_clients(node, timeout=TIMEOUT_S)).watches == ()

        with operator.as_user(("ann", "sesame")) as ann:
            assert ann.get("a/1") == b""
            hashed = ann._credentials
        assert hashed and hashed.secret and not hashed.password
        with operator.as_user(hashed) as ann:
            assert ann.get("a/1") == b""
            admin.delete_role("reader")
            with pytest.raises(PermissionError):
                ann.get("a/1")
        assert [(user.name, user.roles) for user in admin.users()] == [("ann", [])]


def test_status_requests_follow_a_node_through_a_pause_and_a_restart():
    with Cluster(nodes=1) as cluster, cluster.clerk() as clerk:
        poller = StatusPoller({"node1": cluster.endpoints[0]}, 0.05, with_counters=True)

        def is_up() -> tuple[bool, bool]:
            poller.turn(wait_s=0.05)
            return bool(poller.reports()), all(clerk.admin.statuses(timeout=0.2).values())

        for stop, start in ((cluster.pause, cluster.resume), (cluster.kill, cluster.start)):
            stop("node1")
            until(lambda: is_up() == (False, False))
            start("node1")
            until(lambda: is_up() == (True, True))
        until(lambda: all(is_up()) and poller.has_majority("node1"))
        until(lambda: all(is_up()) and poller.reports()["node1"].counters)
        poller.close()
