"""When a node announces a restore, which raises the term that etcd gateways report."""

import pytest

from kvorum.kv.clerk.op.admin import record_restore
from kvorum.raftstore.trace import RaftCounters
from tests.kv.conftest import FOLLOWER, Node, apply, status_and_counters


@pytest.mark.parametrize(
    ("level", "fingerprint", "is_finished", "announced"),
    [
        pytest.param(3, 7, True, 500, id="finished"),
        pytest.param(3, 0, False, 500, id="forced"),
        pytest.param(3, 7, False, None, id="in progress"),
        pytest.param(2, 7, True, None, id="during an upgrade"),
    ],
)
def test_a_restore_is_announced(level, fingerprint, is_finished, announced):
    node = Node(FOLLOWER)
    apply(node, record_restore(fingerprint, 500, is_finished=is_finished), level=level)

    _, counters = status_and_counters(node, RaftCounters())

    assert counters.get("restore_revision") == announced
