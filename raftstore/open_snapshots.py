"""Tells the StateWriter when a leader has stopped sending a snapshot, and why.

Once the state has been flushed again, a closed snapshot cannot be reopened. The StateWriter cannot
tell a slow follower from a failed one, so it keeps each snapshot open until it is told.
"""

from collections.abc import Container
from dataclasses import dataclass

from ..messages.local import SnapshotEnded
from ..raft.state.progress import OutgoingSnapshot
from ..raft.state.record import LEADER, Raft


@dataclass(slots=True)
class _Transfer:
    install: OutgoingSnapshot
    stored_bytes: int = 0  # according to the follower, at the last update


class OpenSnapshots:
    """The snapshots that one replica is sending.

    Attributes:
        transfers: Their transfers, by follower.
    """

    def __init__(self, raft: Raft) -> None:
        self.transfers: dict[int, _Transfer] = {}
        self._raft = raft

    def on_chunk_requested(self, follower: int) -> None:
        """Record that the StateWriter is about to read a snapshot. Call `update` first."""
        install = self._raft.progress[follower].install
        assert install is not None
        self.transfers.setdefault(follower, _Transfer(install))

    def update(self, silent: Container[int]) -> list[SnapshotEnded]:
        """Return a message for each transfer that has ended or started over since the last call."""
        region = self._raft.group
        messages = []
        for follower, transfer in list(self.transfers.items()):
            install = transfer.install
            progress = self._raft.progress.get(follower)
            if progress is None or progress.install is not install:
                del self.transfers[follower]
                messages.append(
                    SnapshotEnded(region, follower, self._failure(follower, install, silent))
                )
            elif _has_started_over(transfer):
                failure = "the replica has restarted, or has refused a chunk"
                messages.append(SnapshotEnded(region, follower, failure, is_repeated=True))
            transfer.stored_bytes = install.next_offset
        return messages

    def _failure(self, follower: int, install: OutgoingSnapshot, silent: Container[int]) -> str:
        raft = self._raft
        if raft.role is not LEADER:
            return "this node is no longer the leader"
        if follower not in raft.progress:
            return "the replica has been removed"
        if raft.progress[follower].match_index >= raft.log.truncated_index:
            return ""
        if follower in silent:
            return "the replica has stopped responding"
        if install.snapshot.last_included_index < raft.log.truncated_index:
            return "more was written during the transfer than the log can keep"
        return "the snapshot can no longer be read"


def _has_started_over(transfer: _Transfer) -> bool:
    install = transfer.install
    # Raft also returns to offset 0 if the report of a finished installation was lost.
    was_partial = transfer.stored_bytes not in (0, install.total_bytes)
    return was_partial and install.next_offset == 0
