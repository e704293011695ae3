"""Reads outgoing snapshot chunks and stages incoming ones for simulated servers."""

from typing import NamedTuple

from ...messages.peer import InstallSnapshot
from .machine import SimulatedState, as_bytes, from_bytes

PINNED_MAX = 4
"""The maximum number of snapshots kept for sending to followers. The oldest is evicted first."""


class StagedChunk(NamedTuple):
    """The result of storing a received snapshot chunk.

    `state` is the decoded snapshot if this chunk completed a valid one, and None otherwise.
    """

    chunk: InstallSnapshot
    next_offset: int
    state: SimulatedState | None


class SnapshotTransfers:
    """The snapshots that a server is sending, and the one that it is receiving."""

    def __init__(self) -> None:
        self._pinned: dict[int, bytes] = {}  # last included index -> snapshot data
        self._staged = bytearray()

    def pin(self, state: SimulatedState, padding: int) -> None:
        """Serialize the state as a snapshot, and keep that copy for sending to followers."""
        self._pinned[state.last_applied] = as_bytes(state, padding)
        if len(self._pinned) > PINNED_MAX:
            del self._pinned[next(iter(self._pinned))]

    def read_chunk(self, request: InstallSnapshot, chunk_bytes: int) -> InstallSnapshot | None:
        """Return a copy of `request` that carries the snapshot chunk at `request.offset`.

        Returns None if the snapshot is no longer kept, or if the offset is past its end.
        """
        data = self._pinned.get(request.last_included_index)
        if data is None or 0 < len(data) <= request.offset:
            return None
        end = min(request.offset + chunk_bytes, len(data))
        return request._replace(data=data[request.offset : end], done=end == len(data))

    def unpin_all(self) -> None:
        """Drop all snapshots that are being sent."""
        self._pinned.clear()

    def stage(self, chunk: InstallSnapshot) -> StagedChunk:
        """Store the next incoming chunk. Offset 0 starts a new snapshot."""
        if chunk.offset == 0:
            self._staged.clear()
        assert len(self._staged) == chunk.offset, "chunks out of order"
        self._staged += chunk.data
        state = from_bytes(bytes(self._staged)) if chunk.done else None
        assert state is None or state.last_applied == chunk.last_included_index
        return StagedChunk(chunk, len(self._staged), state)
