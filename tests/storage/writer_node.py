"""A StateWriter that a test drives turn by turn."""

from kvorum.messages.local import ReadChunk
from kvorum.messages.peer import InstallSnapshot
from kvorum.storage.lmdb_env import open_environment
from kvorum.storage.peers import PeerDirectory
from kvorum.storage.snapshot import SnapshotReader, SnapshotWriter
from kvorum.storage.state import StateStore
from kvorum.storage.state_writer import StateWriter
from tests.storage.fakes import IDENTITY, position

REGIONS = (0, 7)
VERIFY_INTERVAL_S = 100.0


class Node:
    """A StateWriter over two real state stores, with a manual clock."""

    def __init__(self, directory) -> None:
        directory.mkdir()
        self.now = 0.0
        self.events: list[tuple[str, object]] = []
        self.states = {
            region: StateStore(open_environment(directory / str(region), IDENTITY))
            for region in REGIONS
        }
        self.writer = StateWriter(
            self.states,
            SnapshotReader,
            SnapshotWriter,
            lambda: self.now,
            lambda name, *_, reason=None, **__: self.events.append((name, reason)),
            VERIFY_INTERVAL_S,
            PeerDirectory(directory, IDENTITY, 0),
        )

    def read(self, region, offset=0):
        """Request a chunk of the snapshot at index 9 for follower 2."""
        chunk = InstallSnapshot(region, 1, 2, 1, *position(9), offset, b"", done=False)
        (response,) = self.writer.handle(ReadChunk(region, chunk))
        return response

    def close(self):
        """Close the snapshots and environments."""
        self.writer.close_readers()
        for state in self.states.values():
            state.disk.environment.close()
