"""A node's own directory opens quickly. Any other is refused with a clear message."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from shutil import rmtree
from time import perf_counter

import lmdb
import pytest

from kvorum.messages.hello import MemberStage
from kvorum.messages.history import Record
from kvorum.storage import lmdb_env
from kvorum.storage.address_space import map_sizes
from kvorum.storage.directory import open_node
from kvorum.storage.errors import DiskFailed, OutOfSpace, StorageUnusable
from kvorum.storage.identity import FORMAT, Identity
from kvorum.storage.lmdb_env import Disk, open_environment, open_log
from kvorum.storage.log import LogStore
from kvorum.storage.state import StateStore
from tests.storage.fakes import HARD_STATE, IDENTITY, commands, fill


def test_a_directory_is_created_and_reopened(directory):
    for _ in range(3):
        opened = open_node(directory / "data" / "n1", IDENTITY)
        assert opened.log.info()["map_size"] == map_sizes().map_bytes
        opened.close()

    names = sorted(path.name for path in (directory / "data" / "n1").iterdir())
    assert names == ["log", "member", "state"]


def test_the_files_are_sparse(directory):
    opened = open_node(directory / "n1", IDENTITY)
    opened.close()

    assert (directory / "n1" / "log" / "data.mdb").stat().st_size < 1 << 20


OTHERS = {
    "another cluster": (IDENTITY._replace(cluster="other"), "to cluster test, not to other"),
    "another node": (IDENTITY._replace(node=2), "belongs to node 1, not to node 2"),
    "another format": (IDENTITY._replace(format=FORMAT + 1), f"uses storage format {FORMAT};"),
}


@pytest.mark.parametrize(("identity", "message"), OTHERS.values(), ids=OTHERS.keys())
def test_a_directory_with_another_owner_or_format_is_refused(identity, message, directory):
    """Both the member file and each environment record the owner."""
    open_node(directory / "n1", IDENTITY).close()

    with pytest.raises(StorageUnusable, match=message):
        open_node(directory / "n1", identity)
    for name in ("log", "state"):
        with pytest.raises(StorageUnusable, match=message):
            open_environment(directory / "n1" / name, identity)


def test_a_state_copied_from_another_node_is_refused(directory):
    open_node(directory / "n1", IDENTITY).close()
    open_node(directory / "n2", IDENTITY._replace(node=2)).close()
    rmtree(directory / "n1" / "state")
    (directory / "n2" / "state").rename(directory / "n1" / "state")

    with pytest.raises(StorageUnusable, match="belongs to node 2"):
        open_node(directory / "n1", IDENTITY)


DATA_LOSSES: dict[str, Callable[[Path], object]] = {
    "log/": lambda node: rmtree(node / "log"),
    "state/": lambda node: rmtree(node / "state"),
    "the log's file": lambda node: (node / "log" / "data.mdb").rename(node / "saved.log"),
    "the state's contents": lambda node: os.truncate(node / "state" / "data.mdb", 0),
    "all but the member file": lambda node: list(map(rmtree, (node / "log", node / "state"))),
}


@pytest.mark.parametrize("lose", DATA_LOSSES.values(), ids=DATA_LOSSES.keys())
def test_a_member_with_missing_data_never_starts_empty(lose, directory):
    open_node(directory / "n1", IDENTITY).close()
    lose(directory / "n1")

    with pytest.raises(StorageUnusable, match=r"(log|state)/data.mdb is missing or empty"):
        open_node(directory / "n1", IDENTITY)


@pytest.mark.parametrize("contents", [None, b"", b'{"cluster": "te'], ids=["gone", "empty", "torn"])
def test_data_without_a_member_file_is_refused(contents, directory):
    opened = open_node(directory / "n1", IDENTITY)
    LogStore(opened.log).write(0, HARD_STATE, None, 1, commands(1, b"a"))
    opened.close()
    (directory / "n1" / "member").unlink()
    if contents is not None:
        (directory / "n1" / "member").write_bytes(contents)

    with pytest.raises(StorageUnusable, match="contains data, but"):
        open_node(directory / "n1", IDENTITY)


def test_a_damaged_member_file_is_refused(directory):
    open_node(directory / "n1", IDENTITY).close()

    for damaged in (b"[]\n", b"\xff\n", b"nonsense\n", json.dumps({"node": 1}).encode() + b"\n"):
        (directory / "n1" / "member").write_bytes(damaged)
        with pytest.raises(StorageUnusable, match="identity record"):
            open_node(directory / "n1", IDENTITY)


def test_a_bit_flip_in_the_member_file_is_detected(directory):
    """A different incarnation would turn the node into a different member."""
    opened = open_node(directory / "n1", IDENTITY)
    waiting = opened.member.state
    initial = waiting._replace(
        stage=MemberStage.INITIAL, initial_members=((1, waiting.incarnation), (2, 7))
    )
    opened.member.advance(initial)
    opened.close()
    member = directory / "n1" / "member"
    intact, refused = member.read_bytes(), 0

    for offset in range(intact.index(b"\n") + 1, len(intact)):
        damaged = bytearray(intact)
        damaged[offset] ^= 1 << offset % 8
        member.write_bytes(damaged)
        try:
            opened = open_node(directory / "n1", IDENTITY)
        except StorageUnusable:
            refused += 1
        else:
            assert opened.member.state == initial
            opened.close()
    assert refused


def test_the_bootstrap_stage_is_updated_atomically(directory):
    opened = open_node(directory / "n1", IDENTITY)
    waiting = opened.member.state
    assert (waiting.stage, waiting.initial_members) == (MemberStage.WAITING, ())
    initial = waiting._replace(
        stage=MemberStage.INITIAL, initial_members=((1, waiting.incarnation), (2, 7))
    )
    opened.member.advance(initial)
    with pytest.raises(AssertionError, match="outcome is final"):
        opened.member.advance(waiting)
    opened.close()

    member = directory / "n1" / "member"
    intact = member.read_bytes()
    first = intact.index(b"\n") + 1
    for length, expected in (
        (len(intact), initial),
        (len(intact) - 1, waiting),
        (first + 1, waiting),
    ):
        member.write_bytes(intact[:length])
        opened = open_node(directory / "n1", IDENTITY)
        assert opened.member.state == expected
        if expected == waiting:
            opened.member.advance(initial)
        opened.close()
        assert member.read_bytes() == intact


def test_each_new_directory_gets_a_new_incarnation(directory):
    """Otherwise a wiped directory could pass for the one that was lost."""
    incarnations = set()
    for name in ("n1", "n2", "n3"):
        opened = open_node(directory / name, IDENTITY)
        incarnations.add(opened.member.state.incarnation)
        opened.close()
    assert len(incarnations) == 3


def test_a_directory_with_foreign_files_is_left_alone(directory):
    (directory / "letter.txt").write_text("dear reader")

    with pytest.raises(StorageUnusable, match=r"letter\.txt"):
        open_node(directory, IDENTITY)
    with pytest.raises(StorageUnusable, match="not empty"):
        open_environment(directory, IDENTITY)
    assert (directory / "letter.txt").read_text() == "dear reader"


def test_supervisor_log_and_pid_files_are_allowed(directory):
    (directory / "n1.log").write_text("starting")
    (directory / "n1.pid").write_text("1")

    open_node(directory, IDENTITY).close()


def test_a_foreign_lmdb_environment_is_refused(directory):
    (directory / "log").mkdir()
    with lmdb.open(str(directory / "log")) as foreign, foreign.begin(write=True) as txn:
        txn.put(b"key", b"value")

    with pytest.raises(StorageUnusable, match="has no identity record"):
        open_environment(directory / "log", IDENTITY)


def test_a_file_without_lmdb_meta_pages_is_refused(directory):
    open_node(directory / "n1", IDENTITY).close()
    file = directory / "n1" / "state" / "data.mdb"
    file.write_bytes(b"\xff" * file.stat().st_size)

    with pytest.raises(StorageUnusable, match="the state is damaged"):
        open_node(directory / "n1", IDENTITY)


def test_a_truncated_file_is_refused(directory):
    """LMDB would crash on it, or create a new environment if almost nothing is left."""
    opened = open_node(directory / "n1", IDENTITY)
    LogStore(opened.log).write(0, HARD_STATE, None, 1, commands(1, *[bytes(900)] * 2000))
    opened.close()
    file = directory / "n1" / "log" / "data.mdb"
    intact = file.read_bytes()

    for length in (0, 1, 4096, 8191, 8192, 10_000, len(intact) // 2, len(intact) - 1):
        file.write_bytes(intact[:length])
        with pytest.raises(StorageUnusable):
            open_node(directory / "n1", IDENTITY)


def test_a_path_that_is_not_a_directory_is_refused(directory):
    (directory / "file").write_text("")

    with pytest.raises(StorageUnusable, match="cannot use"):
        open_node(directory / "file", IDENTITY)


def test_a_refused_directory_is_unlocked(directory):
    open_node(directory / "n1", IDENTITY).close()
    with pytest.raises(StorageUnusable):
        open_node(directory / "n1", IDENTITY._replace(node=2))

    open_node(directory / "n1", IDENTITY).close()


def test_two_processes_never_share_a_directory(directory):
    """Like etcd's TestLaunchDuplicateMemberShouldFail: a shared vote could elect two leaders."""
    opened = open_node(directory / "n1", IDENTITY)

    refused = run_in_another_process(f"open_node({str(directory / 'n1')!r})")
    opened.close()
    allowed = run_in_another_process(f"open_node({str(directory / 'n1')!r})")

    assert "is in use by another process" in refused
    assert allowed == ""


@pytest.mark.skipif(sys.platform != "linux", reason="macOS refuses such a low RLIMIT_AS")
def test_limited_address_space_gets_a_smaller_map(directory):
    limit = 1 << 36

    output = run_in_another_process(
        "import resource",
        f"resource.setrlimit(resource.RLIMIT_AS, ({limit}, {limit}))",
        f"opened = open_node({str(directory / 'n1')!r})",
        "print(opened.log.info()['map_size'])",
    )

    assert 1 << 33 <= int(output) < limit


def test_a_map_that_the_system_does_not_grant_is_refused(directory, monkeypatch):
    monkeypatch.setattr(lmdb_env, "REGION_MAP_BYTES_MIN", 1 << 59)

    with pytest.raises(StorageUnusable, match="not enough address space"):
        open_environment(directory / "log", IDENTITY, map_bytes=1 << 60)


def test_a_full_map_is_treated_as_a_full_disk(directory):
    environment = open_environment(directory / "log", IDENTITY, map_bytes=1 << 19)
    log = LogStore(environment)
    log.write(0, HARD_STATE, None, 1, commands(1, b"a"))

    with pytest.raises(OutOfSpace):
        log.write(0, HARD_STATE, None, 2, commands(1, *[bytes(1000)] * 1000))

    assert log.load(0).entries == tuple(commands(1, b"a"))
    log.write(0, HARD_STATE, None, 2, commands(1, b"b"))
    assert log.load(0).entries == tuple(commands(1, b"a", b"b"))
    environment.close()


def test_no_write_follows_a_failed_write(directory):
    """What a failed sync left on disk is unknown, so a retry could report false success."""
    environment = open_environment(directory / "log", IDENTITY)
    disk = Disk(environment)
    with pytest.raises(DiskFailed), disk.transaction() as txn:
        txn.put(b"", b"an error that is not a full disk")

    with pytest.raises(DiskFailed, match="an earlier write to it failed"), disk.transaction():
        pass
    environment.close()


@pytest.mark.exhaustive
def test_opening_a_million_keys_is_fast(tmp_path):
    opened = open_node(tmp_path / "n1", IDENTITY)
    state = StateStore(opened.state)
    record = Record(1, 1, 1, bytes(256))
    fill(state, 1, {b"000999999": record.value})
    state.close()
    with opened.state.begin(write=True) as txn:  # raw rows, because a real flush takes seconds
        keys = opened.state.open_db(b"keys0.0", txn)
        rows = ((b"x%09d" % number, record.value) for number in range(1_000_000))
        assert txn.cursor(keys).putmulti(rows, append=True) == (1_000_000, 1_000_000)
    opened.close()

    started = perf_counter()
    opened = open_node(tmp_path / "n1", IDENTITY)
    state = StateStore(opened.state)
    LogStore(opened.log).load(0)
    stored = state.keyspaces[0].record(b"000999999")
    elapsed = perf_counter() - started

    assert stored == record
    assert elapsed < 0.3
    state.close()
    opened.close()


def run_in_another_process(*lines: str) -> str:
    """Run these lines and return their output, including any `StorageUnusable` message."""
    program = "\n".join(
        [
            "from pathlib import Path",
            "from kvorum.storage.errors import StorageUnusable",
            "from kvorum.storage.identity import Identity",
            "from kvorum.storage import directory",
            "def open_node(path):",
            f"    return directory.open_node(Path(path), {IDENTITY!r})",
            "try:",
            *(f"    {line}" for line in lines),
            "except StorageUnusable as refused:",
            "    print(refused)",
        ]
    )
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    return result.stdout


def test_an_identity_defaults_to_the_current_format():
    assert Identity("test", 1) == Identity("test", 1, FORMAT)


@pytest.mark.parametrize(
    ("open_file", "name", "metasync"), [(open_log, "other", False), (open_environment, "log", True)]
)
def test_metasync_ignores_the_directory_name_and_survives_reopening(
    directory, open_file, name, metasync
):
    disk = Disk(open_file(directory / name, IDENTITY))
    disk.reopen()
    with disk.environment as environment:
        assert environment.flags()["metasync"] == metasync
