"""One small cluster for all tests that leave it intact."""

import os
import signal
import traceback
from collections.abc import Callable

import pytest

from kvorum import AsyncClerk, Clerk, Cluster, op
from kvorum.actors.clerk.aio import AsyncRunner
from kvorum.actors.clerk.threaded import Runner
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
    session = router.session().id
    with RawClerk(router.endpoints[0]) as raw:
        answer = raw.ask(
            WriteRequest(session, first_sequence=1, acknowledged_below=1, operations=())
        )
    assert isinstance(answer, WriteResponse) and answer.through > 0
    return answer.batches


def runner_of(clerk: Clerk) -> Runner:
    """Return a clerk's runner, creating it if the clerk has not connected yet."""
    return clerk._transport._current_runner(op.get("key"))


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
