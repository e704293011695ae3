"""Reads and stages the chunks of a snapshot."""

from kvorum.storage import snapshot as snapshot_module
from kvorum.storage.snapshot import SnapshotReader, SnapshotWriter
from kvorum.storage.state import StateStore

Chunks = list[tuple[int, bytes, bool]]


def read(state: StateStore, block_bytes: int = snapshot_module.BLOCK_BYTES) -> Chunks:
    """Read all chunks of a state."""
    reader = SnapshotReader(state, block_bytes)
    chunks: Chunks = []
    offset, done = 0, False
    while not done:
        data, done = reader.chunk(offset)
        chunks.append((offset, data, done))
        offset += len(data)
    reader.close()
    return chunks


def stage(writer: SnapshotWriter, chunks: Chunks) -> None:
    for offset, data, done in chunks:
        writer.stage(offset, data, done)
