"""When a node announces a restore, which raises the term that etcd gateways report."""

import pytest

from kvorum.kv.clerk.op.admin import begin_restore, record_restore
from kvorum.raftstore.trace import RaftCounters
from tests.kv.conftest import FOLLOWER, Node, apply, status_and_counters


@pytest.mark.parametrize(
    ("write", "announced"),
    [
        pytest.param(record_restore(7, 500, is_finished=True), 500, id="finished"),
        pytest.param(record_restore(7, 500, is_finished=False), 500, id="forced"),
        pytest.param(begin_restore(7, 500), None, id="in progress"),
    ],
)
def test_a_restore_is_announced(write, announced):
    node = Node(FOLLOWER)
    apply(node, write)

    _, counters = status_and_counters(node, RaftCounters())

    assert counters.get("restore_revision") == announced
