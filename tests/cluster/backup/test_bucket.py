"""Backups in a bucket of a real S3 server."""

import os
import signal
from datetime import timedelta
from io import BytesIO
from threading import Timer
from typing import Any

import pytest

from kvorum import Clerk
from kvorum.backup.catalog import NewBackup
from kvorum.backup.file import BackupBlock, BackupError, BackupWriter, Entry
from kvorum.backup.location import open_location
from kvorum.cli.kvorum.main import main
from tests.backup.files import Cluster, names_in
from tests.cluster.harness.s3 import ADMIN, READER, SECRET
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow


def test_the_commands_take_a_file_or_a_location(make_cluster, bucket, monkeypatch):
    monkeypatch.delattr("kvorum.backup.bucket.Bucket.delete")  # only the --keep options need it
    cluster = make_cluster(1)
    selected = ["--endpoints", *cluster.endpoints()]
    file = f"{bucket}/monday.kvorum"
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        for url in file, bucket:
            clerk.put("saved in", url)
            assert main(["backup", "create", url, *selected]) == 0
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", READER)

        for url in file, bucket:
            clerk.delete("saved in")
            assert main(["backup", "inspect", url]) == 0
            assert main(["backup", "restore", url, *selected]) == 0
            assert clerk.get("saved in") == url.encode()
        assert main(["backup", "run", bucket, *selected]) == 1


def test_hosts_that_start_at_once_neither_overwrite_nor_delete_each_others_backups(bucket):
    cluster = Cluster()
    simultaneous = cluster.copy()
    first, header = NewBackup(open_location(bucket)), cluster.cut()
    with first.add(header) as output:
        BackupWriter(output, header).finish()
        second = simultaneous.add(bucket)

    first.prune(1)
    second.prune(1)

    assert len(names_in(bucket)) == 2


def test_a_backup_that_fails_verification_is_not_uploaded(bucket):
    new = NewBackup(open_location(bucket))
    with pytest.raises(BackupError, match="not a backup"), new.add(Cluster().cut()) as output:
        output.write(b"garbage")

    assert names_in(bucket) == set()


@pytest.mark.parametrize("size", [1, 6_000_000], ids=["whole", "in parts"])
def test_an_upload_can_have_checksums(bucket, monkeypatch, size):
    monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "sha256")
    new, header = NewBackup(open_location(bucket)), Cluster().cut()

    with new.add(header) as output:
        writer = BackupWriter(output, header)
        writer.add(BackupBlock(b"", None, (Entry(b"key", os.urandom(size), 0),)))
        writer.finish()

    assert names_in(bucket) == {new.name}


def test_an_upload_may_take_longer_than_other_requests(s3_server, bucket, monkeypatch):
    monkeypatch.setenv("AWS_TIMEOUT", "100ms")  # instead of 30 s
    monkeypatch.setattr("kvorum.backup.bucket.RETRY_TIME", timedelta(0))
    location: Any = open_location(bucket)
    s3_server.send_signal(signal.SIGSTOP)
    Timer(1, s3_server.send_signal, [signal.SIGCONT]).start()

    location._upload(BytesIO(b"data"), "file")

    monkeypatch.delenv("AWS_TIMEOUT")
    assert names_in(bucket) == {"file"}


def test_an_upload_is_read_back(bucket, monkeypatch):
    def upload_garbage(self, _file, name):
        self._store.put(name, b"garbage")

    monkeypatch.setattr("kvorum.backup.bucket.Bucket._upload", upload_garbage)

    with pytest.raises(BackupError, match="differs from what was uploaded"):
        Cluster().add(bucket)


@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("AWS_SECRET_ACCESS_KEY", f"{SECRET}2", "access denied"),
        ("AWS_ACCESS_KEY_ID", f"{ADMIN}\n", "line break"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:1", "must start with"),
        ("AWS_ALLOW_HTTP", "false", "does not use HTTPS"),
    ],
)
def test_an_error_is_one_line_without_credentials(
    bucket, monkeypatch, capfd, variable, value, message
):
    monkeypatch.setenv(variable, value)

    assert main(["backup", "verify", bucket]) != 0

    (line,) = capfd.readouterr().err.splitlines()
    assert message in line
    assert ADMIN not in line and SECRET not in line
