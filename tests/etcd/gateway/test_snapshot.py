"""The snapshot file format."""

import os
import shutil
import subprocess
from hashlib import sha256
from io import BytesIO

import pytest

from kvorum.backup.file import BackupError, BackupReader
from kvorum.client import Item
from kvorum.gateways.etcd import bbolt
from kvorum.gateways.etcd.protobuf.mvccpb_pb2 import KeyValue
from kvorum.gateways.etcd.snapshot import write_snapshot
from tests.etcd.gateway.bbolt_reader import read_buckets

REVISION = 4_000
LARGE_VALUE = b"v" * 3 * bbolt.PAGE_BYTES


def items() -> list[Item]:
    """Return enough keys to need branch pages, two per revision, with one overflowing value."""
    return [
        Item(b"%d" % number, LARGE_VALUE if number == 7 else b"v", 1, 2, 2 + number // 2)
        for number in range(3_000)
    ]


def test_buckets_are_sorted_by_revision_and_lease_id():
    file = BytesIO()
    write_snapshot(file, REVISION, items(), {300: 5, 7: 60})

    buckets = read_buckets(file.read())
    keys = buckets[b"key"]
    assert [KeyValue.FromString(value) for _, value in keys] == [
        KeyValue(key=key, value=value, version=1, create_revision=2, mod_revision=revision)
        for key, value, _, _, revision, *_ in items()
    ]
    assert [key for key, _ in keys] == sorted({key for key, _ in keys})
    assert keys[3][0] == (3).to_bytes(8, "big") + b"_" + (1).to_bytes(8, "big")
    assert buckets[b"lease"] == [
        ((7).to_bytes(8, "big"), b"\x08\x07\x10\x3c"),
        ((300).to_bytes(8, "big"), b"\x08\xac\x02\x10\x05"),
    ]
    assert buckets[b"authUsers"] == []


def test_backup_reader_says_how_to_restore_an_etcd_snapshot():
    file = BytesIO()
    write_snapshot(file, REVISION, [], {})
    with pytest.raises(BackupError, match=r"`kvorum etcd import"):
        BackupReader(file)


@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")
def test_etcdctl_accepts_the_file(tmp_path):
    file = tmp_path / "snapshot.db"
    with file.open("w+b") as opened:
        write_snapshot(opened, REVISION, items(), {})
        opened.write(sha256(opened.read()).digest())
    command = ["etcdctl", "snapshot", "status", str(file)]
    status = subprocess.run(
        command, env={**os.environ, "ETCDCTL_API": "3"}, capture_output=True, text=True, check=True
    )
    assert status.stdout.split(", ")[1:3] == ["1501", "3002"]
