"""When the LogWriter gives the reserve's file to the states."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import pytest
import zmq

from kvorum.actors.log_writer import LogWriterActor
from kvorum.actors.raft import KVSERVER, RaftActor
from kvorum.messages import local_codec
from kvorum.messages.local import Applied, StateFull
from kvorum.storage import defragmentation, reserve
from kvorum.storage.defragmentation import LogDefragmenter, Setup
from kvorum.storage.disk_watchdog import DiskWatchdog
from kvorum.storage.lmdb_env import Usage
from kvorum.storage.log_writer import LogWriter

MIB = 2**20
RESERVE_BYTES = MIB
LOG_BYTES = 100 * MIB
DELAY_S = 60


class Node:
    """The Raft and LogWriter actors of a node, on a disk whose free space the test sets."""

    def __init__(self, stack, directory: Path, monkeypatch) -> None:
        self.free_bytes = 0
        self.awaited_bytes = RESERVE_BYTES // 2
        self._file = directory / "reserve"
        held_back = reserve.Reserve(self._file, RESERVE_BYTES)
        held_back.refill()
        for module in reserve, defragmentation:
            monkeypatch.setattr(module, "free_bytes", lambda _: self.free_bytes)
        self._log = Mock()
        self._clock = Mock(return_value=0)
        writer = LogWriter(self._log, held_back, self._clock, Mock())
        setup = Setup(DELAY_S, RESERVE_BYTES, self._clock, Mock())
        defragmenter = LogDefragmenter(self._log, setup)
        context = stack.enter_context(zmq.Context())
        self._writer = LogWriterActor(
            context, writer, defragmenter, DiskWatchdog(DELAY_S), lambda: self.awaited_bytes
        )
        stack.enter_context(closing(self._writer))
        self._raft = RaftActor(context, Mock(), Mock(), Mock(), 10, Mock(), Mock())
        stack.enter_context(closing(self._raft))

    @property
    def has_file(self) -> bool:
        return self._file.stat().st_size > 0

    def run(self, seconds, message, log_used_bytes=MIB) -> None:
        """Tick once per second, each time followed by `message` from the KVServer."""
        self._log.disk.usage.return_value = Usage(log_used_bytes, LOG_BYTES)
        self._log.unused_bytes.return_value = LOG_BYTES - log_used_bytes
        *_, on_kvserver = self._raft.sockets().values()
        ((socket, on_raft),) = self._writer.sockets().items()
        for _ in range(seconds):
            self._clock.return_value += 1
            self._writer.tick()
            on_kvserver([KVSERVER, local_codec.encode([message])])
            while socket.poll(0):
                on_raft(socket.recv_multipart())


@pytest.fixture
def node(tmp_path, monkeypatch) -> Iterator[Node]:
    with ExitStack() as stack:
        yield Node(stack, tmp_path, monkeypatch)


def test_the_file_is_released_once_the_log_has_stayed_mostly_free(node):
    node.run(DELAY_S, StateFull())
    node.run(1, StateFull(), log_used_bytes=LOG_BYTES // 2)
    node.run(DELAY_S - 1, StateFull())
    assert node.has_file

    node.run(1, StateFull())
    assert not node.has_file


@pytest.mark.parametrize("awaited_bytes", [0, RESERVE_BYTES // 2 + 1], ids=["none", "too large"])
def test_the_file_is_kept_until_it_makes_room_for_a_waiting_copy(node, awaited_bytes):
    node.awaited_bytes = awaited_bytes
    node.run(2 * DELAY_S, StateFull())
    assert node.has_file

    node.awaited_bytes = RESERVE_BYTES // 2
    node.run(1, StateFull())
    assert not node.has_file


def test_a_node_that_accepts_writes_again_keeps_the_file(node):
    node.run(DELAY_S, StateFull())
    node.run(2 * DELAY_S, Applied(0, 1))
    assert node.has_file

    node.run(1, StateFull())
    assert not node.has_file


def test_the_file_comes_back_only_with_plenty_of_room(node):
    node.run(DELAY_S + 1, StateFull())
    node.free_bytes = 2 * RESERVE_BYTES - 1
    node.run(2, Applied(0, 1))
    assert not node.has_file

    node.free_bytes += 1
    node.run(1, Applied(0, 1))
    assert node.has_file
