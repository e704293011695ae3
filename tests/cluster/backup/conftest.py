"""Fixtures for backups in a bucket."""

import os
import shutil
from collections.abc import Iterator

import pytest

from tests.cluster.harness.s3 import BUCKET, S3Server


@pytest.fixture(scope="session")
def s3_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    pytest.importorskip("obstore")
    if not (shutil.which("weed") and shutil.which("curl")):
        pytest.skip("needs curl, and weed from SeaweedFS")
    server = S3Server(tmp_path_factory.mktemp("s3"))
    yield server
    server.kill()


@pytest.fixture
def bucket(s3_server, tmp_path, monkeypatch) -> str:
    """The URL of an empty location, for which this process and its children have credentials."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    for name, value in s3_server.variables.items():
        monkeypatch.setenv(name, value)
    s3_server.start()
    s3_server.wait_until_writable()
    return f"s3://{BUCKET}/{tmp_path.name}"
