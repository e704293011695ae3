"""Makes the sample of one node's storage.

The node is killed at the end, so the directory has both a flushed state and log entries after it.
"""

import json
import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from kvorum import Clerk, op
from kvorum.kv.clerk.op.admin import record_backup
from kvorum.messages.meta import CORRUPT
from kvorum.net.keys import read_key
from kvorum.storage.directory import open_node
from kvorum.storage.identity import Identity
from kvorum.storage.lmdb_env import RESERVE
from kvorum.storage.snapshot import SnapshotReader
from kvorum.storage.state import StateStore
from tests.cluster.harness.cluster import Cluster
from tests.formats.contents import contents_of, opened_node
from tests.formats.records import describe
from tests.storage.chunks import read
from tests.storage.fakes import pairs

NEVER_MS = 3_600_000


def make(archive: Path) -> None:
    """Archive a one-node cluster's directory together with its expected contents."""
    with TemporaryDirectory() as name:
        cluster = Cluster(
            Path(name), 1, disk_reserve_bytes=1 << 20, history_ms=NEVER_MS, flush_ms=NEVER_MS
        )
        with Clerk(cluster.endpoints(), timeout=30) as clerk:
            cluster.start()
            write_flushed_data(clerk)
            cluster.stop()
            cluster.start()
            write_unflushed_data(clerk)
            cluster.kill()
        cluster.close()
        data = cluster.data(1)
        (data / "log" / RESERVE).unlink(missing_ok=True)
        key = read_key(data.parent).cluster
        with opened_node(data, key) as machine:
            expected = {"cluster": key, "contents": contents_of(machine)}
        (data / "expected.json").write_text(
            json.dumps(expected | {"snapshot": snapshot(data, key)})
        )
        with tarfile.open(archive, "w:xz") as tar:
            for file in ("member", "log/data.mdb", "state/data.mdb", "expected.json"):
                tar.add(data / file, file)


def snapshot(data: Path, cluster: str) -> dict[str, Any]:
    """Return the chunks that the node would send to a follower, and the keys in them."""
    opened = open_node(data, Identity(cluster, 1))
    state = StateStore(opened.state)
    reader = SnapshotReader(state)
    reader.close()
    chunks, keys = [chunk.hex() for _, chunk, _ in read(state)], describe(pairs(state))
    state.close()
    opened.close()
    return {"position": reader.snapshot, "chunks": chunks, "keys": keys}


def write_flushed_data(clerk: Clerk) -> None:
    """Write one of everything. The node flushes it when it stops."""
    clerk.put("colour", "red")
    clerk.put("colour", "green")
    clerk.append("colour", "ish")
    clerk.put("bytes", bytes(range(256)))
    clerk.put("long", b"long" * 5_000)
    clerk.put("long key " * 200, "split into parts")
    for number in range(40):  # enough for a checkpoint
        clerk.put("hot", str(number))
    clerk.put("gone", "soon")
    clerk.delete("gone")
    clerk.increment("number", -7)
    clerk.create_space("logs", history=2, value_bytes_max=1_000)
    with clerk.space("logs") as logs:
        for number in range(5):
            logs.put("line", str(number))
    clerk.create_space("dropped")
    clerk.drop_space("dropped")
    clerk.put("held", "for an hour", lease=clerk.call(op.grant(3_600)))
    clerk.put("expiring", "in an hour", ttl=3_600)
    clerk.admin.set_alarm(CORRUPT, 7, active=True)
    clerk.admin.set_member(9, "node9", "host9:1", "host9:2")
    clerk.admin.remove_member(8)


def write_unflushed_data(clerk: Clerk) -> None:
    """Write commands that whoever opens the fixture must apply from the log."""
    clerk.put("colour", "blue")
    clerk.txn([op.version("new") == 0], [op.put("new", "1"), op.delete("bytes")])
    clerk.put("large", b"large" * 20_000)
    clerk.expire("colour", 3_600)
    clerk.create_space("late")
    clerk.space("late").put("key", "value")
    clerk.delete_range("l", "long")
    clerk.admin.set_member(7, "node7", "host7:1", "host7:2")
    clerk.admin.remove_member(9)
    clerk.call(record_backup(1_000))
