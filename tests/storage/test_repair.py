"""A damaged node downloads a complete, recent snapshot from whichever peer can provide one."""

from functools import partial
from random import Random

import pytest

from kvorum.messages.history import CorruptRecord
from kvorum.messages.peer import StateChunk, StateRequest
from kvorum.storage.repair import RETRY_S, StateDownload
from kvorum.storage.snapshot import SnapshotReader, SnapshotWriter
from kvorum.storage.state_writer import READER_IDLE_S_MAX
from tests.storage.damage import alter
from tests.storage.fakes import disk_full, fill, pairs
from tests.storage.writer_node import Node

VALUES = {b"%03d" % number: b"value" for number in range(30)}


class Network:
    """Server 1, which needs a snapshot at index 9 or later, and its peers 2 and 3."""

    def __init__(self, directory, state) -> None:
        self.now = 0.0
        self.peers = {server: Node(directory / str(server)) for server in (2, 3)}
        for node in self.peers.values():
            node.writer._open_reader = partial(SnapshotReader, block_bytes=500)
        self.down: set[int] = set()
        self.requests: list[StateRequest] = []
        self.download = StateDownload(
            1,
            self.peers,
            9,
            partial(SnapshotWriter, state),
            lambda: self.now,
            lambda *_, **__: None,
        )

    def fill(self, server, index):
        fill(self.peers[server].states[0], index, VALUES)

    def step(self, copies=1):
        """Advance the clock, and deliver each pending request `copies` times."""
        self.now += RETRY_S / 2
        self.download.tick(self.requests.append)
        requests, self.requests = self.requests, []
        for request in requests * copies:
            peer = self.peers[request.target]
            try:
                chunks = [] if request.target in self.down else peer.writer.handle(request)
            except CorruptRecord:
                self.down.add(request.target)
                continue
            for chunk in chunks:
                assert isinstance(chunk, StateChunk)
                self.download.on_chunk(chunk, self.requests.append)

    def run(self, seconds=3 * READER_IDLE_S_MAX, copies=lambda: 1):
        """Run the network, and return whether the snapshot download finishes within `seconds`."""
        deadline = self.now + seconds
        while not self.download.is_done and self.now < deadline:
            self.step(copies())
        return self.download.is_done


@pytest.fixture
def network(directory, state):
    network = Network(directory, state)
    yield network
    for node in network.peers.values():
        node.close()


def assert_installed(state, index):
    state.adopt()
    assert (state.applied_index, dict(pairs(state))) == (index, VALUES)


def test_a_snapshot_that_is_older_than_the_log_is_not_accepted(network, state):
    network.fill(2, 8)
    assert not network.run(3.0)

    network.fill(3, 12)

    assert network.run()
    assert_installed(state, 12)


@pytest.mark.parametrize("seed", range(3))
def test_a_download_survives_lost_and_duplicated_messages(network, state, seed):
    network.fill(2, 9)
    network.fill(3, 9)

    assert network.run(copies=partial(Random(seed).choice, (0, 1, 1, 2)))
    assert_installed(state, 9)


def test_a_download_turns_away_from_a_damaged_peer(network, state):
    network.fill(2, 10)
    network.fill(3, 11)
    alter(network.peers[2].states[0], b"v", lambda _: None)
    network.peers[2].writer._open_reader = partial(SnapshotReader, block_bytes=100)

    assert network.run()
    assert network.down == {2}
    assert_installed(state, 11)


def test_a_download_starts_again_once_the_disk_has_space(network, state, monkeypatch):
    network.fill(2, 9)
    monkeypatch.setattr(state.disk, "check_space", disk_full)
    assert not network.run(1.0)
    assert network.download.is_disk_full

    monkeypatch.undo()

    assert network.run()
    assert_installed(state, 9)
