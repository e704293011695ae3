"""Fixtures for running the `clerk` command against a one-node cluster."""

import io

import pytest

from kvorum.cli.clerk.main import main
from tests.client.conftest import clerk, cluster

__all__ = ["clerk", "cluster"]


@pytest.fixture
def run(cluster, capfdbinary):
    """Runs a command line; returns exit code, output and error."""

    def run(*words: str):
        code = main(["--endpoints", ",".join(cluster.endpoints), "--timeout", "30", *words])
        return (code, *capfdbinary.readouterr())

    return run


@pytest.fixture
def stdin(monkeypatch):
    """Sets the standard input."""

    def stdin(content: bytes) -> None:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))

    return stdin
