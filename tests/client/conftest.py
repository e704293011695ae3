"""One small cluster for all tests that leave it intact."""

import pytest

from kvorum import Clerk, Cluster
from kvorum.kv.client.router import Router
from kvorum.messages.client import BatchResult, WriteRequest, WriteResponse
from tests.cluster.harness.raw_clerk import RawClerk


@pytest.fixture(scope="package")
def cluster():
    """A cluster of one node, which starts quickly."""
    with Cluster(nodes=1) as made:
        yield made


@pytest.fixture
def clerk(cluster: Cluster):
    """A clerk of that cluster; its timeout is long, since the machine may be busy."""
    with Clerk(cluster.endpoints, timeout=30) as made:
        yield made


def results_kept(router: Router) -> tuple[BatchResult, ...]:
    """The results that the node keeps in the session of this clerk."""
    session = router._queue.session
    with RawClerk(router.endpoints[0]) as raw:
        answer = raw.ask(
            WriteRequest(session, first_sequence=1, acknowledged_below=1, operations=())
        )
    assert isinstance(answer, WriteResponse) and answer.through > 0
    return answer.batches
