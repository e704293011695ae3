"""Starts a real etcd to compare the gateway with."""

import shutil
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.etcd.differential.client import EtcdConnection
from tests.etcd.servers import HAS_REFERENCE, REFERENCE, running_etcd

ETCD = str(REFERENCE / "etcd") if HAS_REFERENCE else "etcd"
"""Without etcd 3.7, the installed etcd serves for the calls that have not changed since 3.4."""


@pytest.fixture(scope="module")
def etcd(tmp_path_factory) -> Iterator[str]:
    """Return the endpoint of a new etcd server."""
    if shutil.which(ETCD) is None:
        pytest.skip("etcd is not installed")
    with running_etcd(ETCD, tmp_path_factory.mktemp("etcd")) as endpoint:
        yield endpoint


class Pair(NamedTuple):
    """A connection to etcd and one to Kvorum."""

    etcd: EtcdConnection
    kvorum: EtcdConnection


@pytest.fixture(scope="module")
def pair(etcd: str, gateway: str) -> Iterator[Pair]:
    connections = Pair(EtcdConnection(etcd), EtcdConnection(gateway))
    yield connections
    for connection in connections:
        connection.close()
