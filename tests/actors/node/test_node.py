"""Node startup: its exit codes, and the memory that it retains."""

import gc
import sys
import tracemalloc
from contextlib import closing
from threading import Event

import pytest
import zmq

from kvorum.actors.connections.member_key import create_member_key
from kvorum.actors.node import wiring
from kvorum.actors.node.process import CLEAN, FAILED, REFUSED, NodeProcess
from kvorum.actors.node.wiring import run
from kvorum.config import load
from kvorum.host.logging import EventLog
from kvorum.messages.hello import MemberStage
from kvorum.messages.peer import SYSTEM_REGION, HardState
from kvorum.net.keys import make_key, read_key
from kvorum.net.sockets import IO_THREADS
from kvorum.platforms.systemd import Notifier
from kvorum.storage.directory import open_node
from kvorum.storage.errors import OutOfSpace, StorageUnusable
from kvorum.storage.identity import Identity
from kvorum.storage.log import LogStore
from tests.storage.fakes import commands


@pytest.fixture(autouse=True)
def switch_interval():
    """Restore the GIL switch interval, which a node changes."""
    before = sys.getswitchinterval()
    yield
    sys.setswitchinterval(before)


@pytest.mark.parametrize(
    ("error", "code", "logged"),
    [
        (OutOfSpace("no space to replay the log"), FAILED, "disk full reason=no space"),
        (StorageUnusable("wrong owner"), REFUSED, "refused reason=wrong owner"),
    ],
)
def test_a_full_disk_exits_as_failed_and_unusable_storage_as_refused(
    error, code, logged, monkeypatch, tmp_path, capsys
):
    """The supervisor restarts a node that failed, but not one that refused to start."""

    def fail(*_: object):
        raise error

    monkeypatch.setattr(wiring, "lock_node", fail)
    make_key(tmp_path)

    assert run(load(None), "node1", tmp_path) == code
    assert logged in capsys.readouterr().err


def test_only_raft_retains_the_log_entries_loaded_at_startup(monkeypatch, tmp_path):
    """Any other reference would keep them in memory after the log is compacted."""
    log_bytes, retained = 4_000_000, []
    make_key(tmp_path)
    identity = Identity(read_key(tmp_path).cluster, 1)
    with closing(open_node(tmp_path / "node1", identity, create_member_key)) as directory:
        directory.member.advance(directory.member.state._replace(stage=MemberStage.NEW))
        entries = commands(1, bytes(log_bytes))
        LogStore(directory.log).write(SYSTEM_REGION, HardState(1, 0, 0), None, 1, entries)

    def start_and_discard_raft(process, plans):
        process.context = None
        next(create for name, create in plans if name == "raft")()
        gc.collect()
        retained.append(tracemalloc.get_traced_memory()[0])
        return CLEAN

    monkeypatch.setattr(NodeProcess, "run_actors", start_and_discard_raft)
    for name in ("open_peer_port", "MemberSearch", "RaftActor"):
        monkeypatch.setattr(f"kvorum.actors.node.wiring.{name}", lambda *_: None)
    tracemalloc.start()
    try:
        assert run(load(None), "node1", tmp_path) == CLEAN
    finally:
        tracemalloc.stop()

    assert retained[0] < log_bytes / 2


def test_a_node_can_open_enough_sockets_for_the_largest_cluster(monkeypatch, tmp_path):
    """During a key rotation, a new node has 24 sockets for each of up to 63 peers."""
    limits = []

    def record_limit(context, _log):
        limits.append((context.get(zmq.MAX_SOCKETS), context.get(zmq.IO_THREADS)))
        raise StorageUnusable("the test has seen enough")

    monkeypatch.setattr("kvorum.actors.node.process.ZapActor", record_limit)
    monkeypatch.setattr("kvorum.actors.node.process.stop_signals", list)
    make_key(tmp_path)
    log = EventLog("node1", "error", "human")
    process = NodeProcess(load(None), "node1", tmp_path, log, Event(), Notifier(), None)

    with pytest.raises(StorageUnusable):
        process.run_actors([])

    ((sockets_max, io_threads),) = limits
    assert sockets_max > 24 * 63 and io_threads == IO_THREADS
