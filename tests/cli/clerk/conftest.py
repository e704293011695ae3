"""Fixtures for running the `clerk` command against a one-node cluster."""

import io
from functools import partial

import pytest

from kvorum.cli.clerk.main import main
from tests.client.conftest import clerk, cluster, private_cluster

__all__ = ["clerk", "cluster", "private_cluster"]


@pytest.fixture
def run(cluster, capfdbinary):
    """Run a command line, and return its exit code, standard output and standard error."""
    return partial(_run, cluster, capfdbinary)


@pytest.fixture
def private_run(private_cluster, capfdbinary):
    """Like `run`, but against the `private_cluster`."""
    return partial(_run, private_cluster, capfdbinary)


def _run(cluster, capfdbinary, *words: str):
    code = main(["--endpoints", ",".join(cluster.endpoints), "--timeout", "30", *words])
    return (code, *capfdbinary.readouterr())


@pytest.fixture
def stdin(monkeypatch):
    """Replace standard input with the given bytes."""

    def stdin(content: bytes) -> None:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))

    return stdin
