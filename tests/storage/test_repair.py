"""A damaged node downloads a complete, recent snapshot from whichever peer can provide one."""

from functools import partial
from itertools import pairwise
from random import Random
from unittest.mock import Mock

import pytest

from kvorum.messages.history import CorruptRecord
from kvorum.messages.peer import Membership, StateChunk, StateRequest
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


class Timeline:
    """A download for which the test sends the chunks, each of one byte, and sets the time."""

    def __init__(self) -> None:
        self.now = 0.0
        self.requests: list[tuple[float, StateRequest]] = []
        self.download = StateDownload(
            1, (2, 3), 9, lambda snapshot: Mock(snapshot=snapshot), lambda: self.now, Mock()
        )
        self.download.tick(self._send)

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds * 100)):
            self.now += 0.01
            self.download.tick(self._send)

    def receive(self, offset: int, source: int = 2) -> None:
        chunk = StateChunk(0, source, 1, 9, 1, Membership((1, 2, 3)), offset, b"x", done=False)
        self.download.on_chunk(chunk, self._send)

    def waits(self, offset: int) -> list[float]:
        """Return the intervals between the requests for a chunk."""
        times = [at for at, request in self.requests if request.offset == offset]
        return [round(later - earlier, 1) for earlier, later in pairwise(times)]

    def _send(self, request: StateRequest) -> None:
        self.requests.append((self.now, request))


def test_the_wait_doubles_while_the_peers_are_tried_in_turn():
    timeline = Timeline()

    timeline.wait(26)

    assert timeline.waits(offset=0) == [0.3, 0.6, 1.2, 2.4, 4.8, 8, 8]
    assert [request.target for _, request in timeline.requests] == 4 * [2, 3]


@pytest.mark.parametrize(("took_s", "waits"), [(0.01, [0.3, 0.6]), (1, [2, 4]), (7, [8, 8])])
def test_the_first_wait_is_twice_as_long_as_the_last_chunk_took(took_s, waits):
    timeline = Timeline()
    timeline.wait(5)
    timeline.receive(offset=0)
    timeline.wait(took_s)

    timeline.receive(offset=1)
    timeline.wait(17)

    assert timeline.waits(offset=2)[:2] == waits


def test_a_source_is_kept_for_as_long_as_it_sends_duplicates():
    timeline = Timeline()
    timeline.wait(7)
    for _ in range(10):
        timeline.receive(offset=0)
        timeline.wait(17)
        assert timeline.download.source == 2

    timeline.receive(offset=0, source=3)
    timeline.wait(1.1)  # 10 s and the wait of 8 s have now passed

    assert not timeline.download.source
    assert timeline.requests[-1][1].target == 3
