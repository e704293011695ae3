"""Runs a real etcd."""

import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from kvorum.gateways.etcd.protobuf import etcdserverpb_pb2 as pb
from kvorum.gateways.etcd.services.errors import USER_EMPTY
from tests import ROOT
from tests.etcd.differential.client import EtcdConnection
from tests.support.ports import reserve_base_port
from tests.support.waiting import until

REFERENCE = ROOT / "build" / "reference"
"""Where `make etcd-reference` puts etcd 3.7, etcdctl and etcdutl."""

HAS_REFERENCE = (REFERENCE / "etcd").exists()

needs_reference = pytest.mark.skipif(not HAS_REFERENCE, reason="run `make etcd-reference` first")


@contextmanager
def running_etcd(program: str, directory: Path, *flags: str, other_url: str = "") -> Iterator[str]:
    """Run one member on `directory / "data"`, and yield its endpoint."""
    port = reserve_base_port(2)
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    options = {
        "--data-dir": str(directory / "data"),
        "--listen-client-urls": f"{client},{other_url}" if other_url else client,
        "--advertise-client-urls": client,
        "--listen-peer-urls": peer,
        "--initial-advertise-peer-urls": peer,
        "--initial-cluster": f"default={peer}",
        "--bcrypt-cost": "4",
        "--log-level": "error",
    }
    command = [program, *(part for option in options.items() for part in option), *flags]
    log = directory / "log"
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            endpoint = client.removeprefix("http://")
            until(lambda: is_up(endpoint), what="etcd starts")
            yield endpoint
        finally:
            process.terminate()


def is_up(endpoint: str) -> bool:
    try:
        with closing(EtcdConnection(endpoint)) as connection:
            response = connection.unary("KV/Range", pb.RangeRequest(key=b"ready?"))
    except OSError, AssertionError:  # the connection was refused or closed
        return False
    return isinstance(response, pb.RangeResponse) or response == USER_EMPTY
