"""The revision at which a new sharded space starts."""

from typing import Any

import pytest

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import list_regions, raise_revision, record_restore
from kvorum.kv.state.sharded.region_catalog import SPACE_REVISIONS
from tests.kv.direct import DirectCluster

REVISION = 1_000


@pytest.fixture
def cluster():
    cluster = DirectCluster()
    cluster.call(raise_revision(REVISION))
    return cluster


def create(cluster: DirectCluster, name: str, revision: int = 0) -> int:
    """Create a sharded space, and return its first revision."""
    request = op.create_space(name, sharded=True)
    command: Any = request.command
    cluster.call(request._replace(command=command._replace(revision=revision)))
    (region,) = cluster.call(list_regions(name)).regions
    return region.revision_offset


@pytest.mark.parametrize("recovered_at", [0, REVISION // 2])
def test_it_is_above_the_clusters_and_far_above_the_previous_spaces(cluster, recovered_at):
    cluster.call(record_restore(0, recovered_at, is_finished=True))

    assert create(cluster, "first") == REVISION + 1
    assert create(cluster, "second") == REVISION + 1 + SPACE_REVISIONS


def test_a_restore_gets_exactly_the_one_that_it_asks_for(cluster):
    assert create(cluster, "restored", revision=7) == 7


def test_after_a_restore_it_is_the_revision_that_the_restore_has_recorded(cluster):
    cluster.call(record_restore(5, 2 * REVISION, is_finished=True))

    assert [create(cluster, name) for name in ("first", "second")] == [2 * REVISION] * 2
