"""Membership tests ported from etcd. Other suites cover growing, shrinking and restarts."""

import re

import pytest

from tests.cluster.harness.clients import ACKNOWLEDGED, assert_agreed, put
from tests.cluster.harness.generic import MemberChanges
from tests.support.waiting import until

pytestmark = pytest.mark.exhaustive


def test_restart_removed(make_cluster):
    """A node removed while offline still thinks it is a member, but cannot disrupt the cluster."""
    cluster = make_cluster(3)
    removed, *_ = cluster.followers()
    cluster.kill(removed)
    MemberChanges(cluster).remove(removed)
    term = cluster.term()

    cluster.start(removed)

    until(
        lambda: cluster.status(removed).role == "pre-candidate", what="the removed node campaigns"
    )
    assert put(cluster, b"k", b"v") == ACKNOWLEDGED
    assert cluster.status(removed).term <= term
    assert removed not in MemberChanges(cluster).voters()


def test_concurrent_remove_member(make_cluster):
    """Two concurrent removals both take effect."""
    cluster = make_cluster(5)
    changes = MemberChanges(cluster)
    changes.remove(2, 4)
    until(lambda: changes.voters() == {1, 3, 5}, what="only the other nodes are voters")
    assert put(cluster, b"k", b"v") == ACKNOWLEDGED


def test_add_member_after_cluster_full_rotation(make_cluster):
    """A node can join after all initial members have been replaced."""
    cluster = make_cluster(4)
    changes = MemberChanges(cluster)
    changes.remove(4)
    assert put(cluster, b"k", b"v") == ACKNOWLEDGED
    for node_id in (1, 2, 3):
        changes.remove(node_id)
        changes.add(node_id)
    changes.add(4)
    assert_agreed(cluster, b"k", b"v")
    peers = re.findall(r"peer=(\d+)$", cluster.log_file(1).read_text(), re.MULTILINE)
    assert set(peers) <= {"2", "3", "4"}, "logs must use node IDs, not Raft server IDs"
