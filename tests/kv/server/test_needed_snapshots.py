"""Which snapshots without room keep a node from doing its part in a quorum."""

import pytest

from kvorum.messages.peer import SYSTEM_REGION, Membership, Snapshot
from tests.kv.conftest import LIMITS, NODE_INFO
from tests.kv.server.sharded import CATALOG, PEER, REGION, start_leader


@pytest.mark.parametrize(
    ("region", "entries_ahead", "membership", "is_needed"),
    [
        (REGION, 1, Membership(voters=(PEER,)), True),
        (REGION, 1, Membership(outgoing=(PEER,)), True),
        (SYSTEM_REGION, 1, Membership(learners=(NODE_INFO.server_id,)), True),
        (REGION, 0, Membership(voters=(PEER,)), False),
        (REGION, 1, Membership(learners=(PEER,)), False),
    ],
    ids=["voter", "outgoing voter", "joining node", "caught up from the log", "target of a move"],
)
def test_a_snapshot_is_needed_while_a_replica_that_counts_is_behind_it(
    region, entries_ahead, membership, is_needed
):
    server = start_leader(CATALOG, NODE_INFO, LIMITS)
    index = server.regions[region].machine.applied_index + entries_ahead

    assert server.needs_snapshot(region, Snapshot(index, 1, membership)) is is_needed
