"""Snapshots between simulated servers: chunks that a leader reads, and chunks that arrive."""

from typing import NamedTuple

from ...messages.peer import InstallSnapshot
from .machine import SimulatedState, as_bytes, from_bytes

PINNED_MAX = 4
"""At this bound the oldest snapshot is dropped; a follower that still needs it gets a newer one."""


class SentSnapshots:
    """The snapshots that a server sends, by their last included index."""

    def __init__(self) -> None:
        self._pinned: dict[int, bytes] = {}

    def pin(self, state: SimulatedState, padding: int) -> None:
        """Keep this state for sending, whatever is applied from now on."""
        self._pinned[state.last_applied] = as_bytes(state, padding)
        if len(self._pinned) > PINNED_MAX:
            del self._pinned[next(iter(self._pinned))]

    def filled(self, wanted: InstallSnapshot, chunk_bytes: int) -> InstallSnapshot | None:
        """The chunk with its bytes; None if the snapshot was dropped or is shorter."""
        data = self._pinned.get(wanted.last_included_index)
        if data is None or 0 < len(data) <= wanted.offset:
            return None
        end = min(wanted.offset + chunk_bytes, len(data))
        return wanted._replace(data=data[wanted.offset : end], done=end == len(data))

    def clear(self) -> None:
        """Drop all snapshots."""
        self._pinned.clear()


class Arrived(NamedTuple):
    """A staged chunk; with the last one comes the state, if the snapshot is valid."""

    chunk: InstallSnapshot
    next_offset: int
    state: SimulatedState | None


class ReceivedSnapshot:
    """The bytes of the snapshot that arrives; a chunk at offset 0 starts a new one."""

    def __init__(self) -> None:
        self._staged = bytearray()

    def stage(self, chunk: InstallSnapshot) -> Arrived:
        """Store the next chunk."""
        if chunk.offset == 0:
            self._staged.clear()
        assert len(self._staged) == chunk.offset, "chunks out of order"
        self._staged += chunk.data
        state = from_bytes(bytes(self._staged)) if chunk.done else None
        assert state is None or state.last_applied == chunk.last_included_index
        return Arrived(chunk, len(self._staged), state)
