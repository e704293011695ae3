"""A shared cluster, and background processes."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from kvorum import Clerk, Cluster


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with Cluster(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def db(node, request) -> Iterator[Clerk]:
    """Return a clerk for an empty space."""
    node.resume("node1")
    with node.clerk(timeout=30) as clerk:
        space = f"space{id(request.node)}"
        clerk.create_space(space)
        yield clerk.space(space)


@pytest.fixture
def spawn():
    """Return a function that starts a process, which is killed after the test."""
    with ExitStack() as stack:

        def start(*command: str):
            process = stack.enter_context(subprocess.Popen(command))
            stack.callback(process.kill)
            return process

        yield start
