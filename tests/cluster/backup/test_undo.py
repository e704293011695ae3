"""Deleted and overwritten keys come back while the cluster keeps serving."""

import json
import os
import re
import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

import pytest

from kvorum import Clerk
from tests import ROOT
from tests.cluster.backup.command import run
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

GUIDE = ROOT / "docs/guides/operations/undo.md"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster(1)


@pytest.fixture
def clerk(cluster):
    with Clerk(cluster.endpoints(), timeout=DEADLINE_S) as clerk:
        yield clerk


def follow_guide(cluster, directory):
    find_revision, *repairs = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "KVORUM_ENDPOINTS": ",".join(cluster.endpoints()),
    }
    command = shlex.split(find_revision)
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as watch:
        assert watch.stdout
        revision, *_ = watch.stdout.readline().split()
        watch.terminate()
    environment["REV"] = str(int(revision) - 1)
    command = ["bash", "-eo", "pipefail", "-c", "".join(repairs)]
    subprocess.run(command, env=environment, cwd=directory, check=True)


@contextmanager
def counting(clerk):
    """Keep incrementing a key, and fail if anything else changes it."""
    is_done = threading.Event()

    def count():
        expected = clerk.increment("visits")
        while not is_done.wait(0.01):
            expected += 1
            assert clerk.increment("visits") == expected

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(count)
        try:
            yield
        finally:
            is_done.set()
        writer.result()


def test_the_guide_undoes_three_mistakes_and_changes_nothing_else(cluster, clerk, tmp_path):
    clerk.create_space("orders", sharded=True, shard_separator="/", value_bytes_max=99)
    clerk.admin.split_region("orders", "m/")
    clerk.space("orders").put_many({"a/1": "1", "z/1": "2"})
    clerk.put_many({"config/a": "good", "config/b": "good", "other": "old", "visits": "0"})
    with clerk.lock("config/lock"):
        assert run("create", cluster, tmp_path) == 0
    (tmp_path / "backup").rename(tmp_path / "monday.kvorum")
    clerk.put_many({"users/ann": "1", "users/bob": "2", "other": "new", "config/c": "new"})
    (orders,) = clerk.spaces()
    lock = clerk.lock("config/lock", ttl=DEADLINE_S)

    with lock, counting(clerk):
        clerk.delete_prefix("users/")
        clerk.drop_space("orders")
        with clerk.watch("", after=clerk.put("config/a", "bad")) as watch:
            follow_guide(cluster, tmp_path)

            clerk.put("end", "")
            changes = []
            while (event := watch.poll(DEADLINE_S)).key != b"end":
                if event.key != b"visits":
                    changes.append((event.key, event.value))
        assert clerk.txn(when=[lock.fence]).succeeded

    assert changes == [(b"users/ann", b"1"), (b"users/bob", b"2"), (b"config/a", b"good")]
    assert [item.value for item in clerk.space("orders").scan()] == [b"1", b"2"]
    assert [space[2:] for space in clerk.spaces()] == [orders[2:]]
    assert len(clerk.admin.regions("orders")) == 2


def test_a_selection_is_counted_and_written_only_as_asked(cluster, clerk, tmp_path, capsys):
    def restore(*options: str):
        capsys.readouterr()
        assert run("restore", cluster, tmp_path, "--json", *options) == 0
        result = json.loads(capsys.readouterr().out)
        return [result[name] for name in ("missing", "different", "equal", "leased", "keys")]

    for prefix in "abc":  # the blocks end in the middle of the prefixes
        clerk.put_many({f"{prefix}{number}": "old" for number in range(700)})
    clerk.create_space("small", history=5_000, value_bytes_max=9)
    assert run("create", cluster, tmp_path) == 0
    clerk.drop_space("small")
    clerk.delete_prefix("")
    clerk.put_many({"b1": "new", "b2": "old"})
    revision = clerk.put("b3", "held", lease=clerk.grant(600))

    for options in ("--prefix=x", "--space=x", "--space=small --prefix=b", "--space=kvorum.users"):
        assert run("restore", cluster, tmp_path, *options.split()) == 1
    assert run("restore", cluster, tmp_path, "--dry-run", "--force") == 2
    assert restore("--prefix=", "--dry-run", "--force") == [2_097, 1, 1, 1, 0]
    assert restore("--space=small", "--dry-run") == [0] * 5
    assert clerk.put("unchanged", "") == revision + 1

    assert restore("--prefix=b") == [697, 1, 1, 1, 697]
    assert restore("--prefix=b", "--force") == [0, 1, 698, 1, 1]
    assert clerk.get_many(["b1", "b3"]) == [b"old", b"held"]
    restore("--space=small")
    assert [(space.history, space.value_bytes_max) for space in clerk.spaces()] == [(5_000, 9)]


def test_restored_keys_keep_their_end_and_a_whole_space_needs_a_yes(cluster, clerk, tmp_path):
    clerk.put("plain", "old")
    clerk.put("long", "", ttl=600)
    clerk.put("short", "", ttl=5)
    deadline_ms = clerk.lookup("long").deadline_ms
    assert run("create", cluster, tmp_path) == 0
    clerk.put("plain", "new")
    clerk.delete("long")
    until(lambda: not clerk.exists("short"))

    for selection in "--prefix=", "--space=":
        assert run("restore", cluster, tmp_path, selection, "--force") == 2
    assert clerk.get("plain") == b"new"
    with clerk.watch("", deletes=False) as watch:
        assert run("restore", cluster, tmp_path, "--prefix=", "--force", "--yes") == 0
        clerk.put("end", "")
        assert [event.key for event in islice(watch, 3)] == [b"long", b"plain", b"end"]
    assert abs(clerk.lookup("long").deadline_ms - deadline_ms) < 3_000
