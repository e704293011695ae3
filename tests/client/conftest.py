"""A one-node cluster, shared by all tests that leave it intact."""

import os
import signal
import traceback
from collections.abc import Callable

import pytest

from kvorum import AsyncClerk, Clerk, Cluster, Credentials
from kvorum.actors.clerk.aio import AsyncRunner
from kvorum.actors.clerk.threaded import ClerkActor
from kvorum.kv.clerk.core import ClerkCore
from kvorum.messages.access import operator_secret
from kvorum.messages.client import BatchResult, WriteRequest, WriteResponse
from kvorum.net.keys import read_key
from tests.cluster.harness.raw_clerk import RawClerk


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=1) as instance:
        yield instance


@pytest.fixture
def clerk(cluster: Cluster):
    """A clerk with a long timeout, because the machine may be busy."""
    with Clerk(cluster.endpoints, timeout=30) as instance:
        yield instance


@pytest.fixture
def private_cluster():
    """A cluster for one test that expects exact revisions.

    On the shared cluster, a key of an earlier test may expire at any time, which takes a revision.
    """
    with Cluster(nodes=1) as instance:
        yield instance


@pytest.fixture
def private_clerk(private_cluster: Cluster):
    with Clerk(private_cluster.endpoints, timeout=30) as instance:
        yield instance


def results_kept(core: ClerkCore) -> tuple[BatchResult, ...]:
    """Return the unacknowledged results that the node keeps for this client."""
    session = core.session().id
    with RawClerk(core.endpoints[0]) as raw:
        response = raw.call(
            WriteRequest(session, first_sequence=1, acknowledged_below=1, operations=())
        )
    assert isinstance(response, WriteResponse) and response.through > 0
    return response.batches


def actor_of(clerk: Clerk) -> ClerkActor:
    """Return the actor of a clerk that has sent a request."""
    assert clerk._transport._latest is not None
    return clerk._transport._latest


def async_runner_of(clerk: AsyncClerk) -> AsyncRunner:
    """Return the runner of a clerk that has sent a request."""
    assert clerk._transport._latest is not None
    return clerk._transport._latest


def run_in_fork(function: Callable[[], object]) -> int:
    """Run a function in a forked child, and return the child's exit code."""
    child = os.fork()
    if child == 0:
        try:
            signal.alarm(30)
            function()
            os._exit(0)
        except BaseException:  # noqa: BLE001 - pytest must not continue in the child
            traceback.print_exc()
            os._exit(1)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def operator_clerk(cluster: Cluster) -> Clerk:
    """Return a clerk that logs in with the cluster's key."""
    secret = operator_secret(read_key(cluster.directory).secret)
    return Clerk(cluster.endpoints, timeout=30, login=Credentials(secret=secret))
