"""Fixtures for running the `clerk` command against a one-node cluster."""

import io

import pytest

from kvorum.cli.clerk.main import main
from tests.client.conftest import clerk, cluster

__all__ = ["clerk", "cluster"]


@pytest.fixture
def run(cluster, capfdbinary):
    """Run a command line, and return its exit code, standard output and standard error."""

    def run(*words: str):
        code = main(["--endpoints", ",".join(cluster.endpoints), "--timeout", "30", *words])
        return (code, *capfdbinary.readouterr())

    return run


@pytest.fixture
def stdin(monkeypatch):
    """Replace standard input with the given bytes."""

    def stdin(content: bytes) -> None:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))

    return stdin
