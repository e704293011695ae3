"""actors/state_writer.py: how long a snapshot is kept open."""

import pytest
import zmq

from kvorum.actors.host.logging import EventLog
from kvorum.actors.net.sockets import INPROC_STATEWRITER, local_dealer
from kvorum.actors.state_writer import SNAPSHOT_IDLE_S_MAX, StateWriterActor
from kvorum.messages.local import ChunkRead, ReadChunk, SnapshotUnavailable
from kvorum.messages.local_codec import decode, encode
from kvorum.messages.peer import SYSTEM_REGION, InstallSnapshot
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.state import StateStore
from tests.storage.fakes import IDENTITY, MEMBERS, position

CHUNK = InstallSnapshot(0, 1, 2, 1, 9, 1, MEMBERS, 0, b"", done=False)


class Writer:
    """A StateWriter whose clock the test moves, and the KVServer's socket."""

    def __init__(self, context, state) -> None:
        self.now = 0.0
        self.actor = StateWriterActor(
            context, state, lambda: self.now, EventLog("node1", "error", "human")
        )
        self._server = local_dealer(context, INPROC_STATEWRITER, b"kvserver")

    def read_chunk(self):
        """Ask for the snapshot of index 9; returns the type of the answer."""
        (requests, handle), *_ = self.actor.sockets().items()
        self._server.send(encode([ReadChunk(SYSTEM_REGION, CHUNK)]))
        handle(requests.recv_multipart())
        return type(decode(self._server.recv())[0])

    def close(self):
        """Close both sockets."""
        self.actor.close()
        self._server.close()


@pytest.fixture
def state(tmp_path):
    """A state with the applied index 9."""
    environment = open_environment(tmp_path / "state", IDENTITY)
    state = StateStore(environment)
    flush(state, 9)
    yield state
    environment.close()


def flush(state, index):
    """Flush the state with this applied index."""
    state.freeze(b"", position(index), index, {0: 0})
    state.flush()
    state.release()


def test_a_snapshot_that_nobody_reads_is_closed(state):
    """O2: otherwise a follower that has it all would keep the pages of old states."""
    with zmq.Context() as context:
        writer = Writer(context, state)
        assert writer.read_chunk() is ChunkRead
        flush(state, 10)
        writer.now = SNAPSHOT_IDLE_S_MAX
        writer.actor.tick()
        assert writer.read_chunk() is ChunkRead

        writer.now *= 2
        writer.actor.tick()
        assert writer.read_chunk() is ChunkRead, "it was read a moment ago"

        writer.now = 3 * SNAPSHOT_IDLE_S_MAX + 1
        writer.actor.tick()

        assert writer.read_chunk() is SnapshotUnavailable
        writer.close()
