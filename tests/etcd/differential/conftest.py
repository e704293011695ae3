"""Starts a real etcd to compare the gateway with."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

import pytest

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from tests.cluster.harness.cluster import until
from tests.etcd.differential.client import EtcdConnection
from tests.ports import reserve_base_port

ETCD = os.environ.get("ETCD", "etcd")


@pytest.fixture(scope="module")
def etcd(tmp_path_factory) -> Iterator[str]:
    """Return the endpoint of a new etcd server."""
    if shutil.which(ETCD) is None:
        pytest.skip("etcd is not installed")
    directory, port = tmp_path_factory.mktemp("etcd"), reserve_base_port(2)
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    options = {
        "--data-dir": str(directory / "data"),
        "--listen-client-urls": client,
        "--advertise-client-urls": client,
        "--listen-peer-urls": peer,
        "--initial-advertise-peer-urls": peer,
        "--initial-cluster": f"default={peer}",
        "--bcrypt-cost": "4",
        "--log-level": "error",
    }
    command = [ETCD, *(part for option in options.items() for part in option)]
    log = directory / "log"
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            endpoint = client.removeprefix("http://")
            until(lambda: _is_up(endpoint), what="etcd starts")
            yield endpoint
        finally:
            process.terminate()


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


def _is_up(endpoint: str) -> bool:
    try:
        with closing(EtcdConnection(endpoint)) as connection:
            response = connection.unary("KV/Range", pb.RangeRequest(key=b"ready?"))
    except (OSError, AssertionError):  # the connection was refused or closed
        return False
    return isinstance(response, pb.RangeResponse)
