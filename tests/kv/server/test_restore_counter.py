"""When a node announces a restore, which raises the term that etcd gateways report."""

import pytest

from kvorum.kv.clerk.op.admin import begin_restore, record_restore
from kvorum.raftstore.trace import RaftCounters
from tests.kv.conftest import FOLLOWER, Node, apply, status_and_counters


@pytest.mark.parametrize(
    ("level", "write", "announced"),
    [
        pytest.param(3, record_restore(7, 500, is_finished=True), 500, id="finished"),
        pytest.param(3, record_restore(7, 500, is_finished=False), 500, id="forced"),
        pytest.param(5, begin_restore(7, 500), None, id="in progress"),
        pytest.param(2, record_restore(7, 500, is_finished=True), None, id="during an upgrade"),
    ],
)
def test_a_restore_is_announced(level, write, announced):
    node = Node(FOLLOWER)
    apply(node, write, level=level)

    _, counters = status_and_counters(node, RaftCounters())

    assert counters.get("restore_revision") == announced
