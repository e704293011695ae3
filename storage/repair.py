"""Replaces a node's damaged state with a peer's snapshot, while keeping its log, term and vote.

    state.new/       the replacement, while it is being built
    state.damaged/   the damaged state, once it has been replaced

The damaged state stays in place until its replacement is complete and verified. After a crash at
any point, state/ is damaged or missing, so the repair starts again, or it is the replacement.
"""

import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager

from ..messages.hello import node_of
from ..messages.peer import NOBODY, SYSTEM_REGION, Snapshot, StateChunk, StateRequest
from ..platforms.files import exists, sync_directory
from .errors import STATE, OutOfSpace
from .identity import MemberFile
from .lmdb_env import open_environment
from .snapshot import SnapshotCorrupt
from .state import StateStore
from .state_writer import READER_IDLE_S_MAX, Stager

NEW_STATE, DAMAGED_STATE = f"{STATE}.new", f"{STATE}.damaged"

RETRY_S = 0.3
"""The shortest wait for a snapshot chunk before asking again, or asking the next peer."""

RETRY_S_MAX = 8.0
"""The longest such wait. It is below `READER_IDLE_S_MAX`, so the source keeps its snapshot open."""


@contextmanager
def replacement_state(member: MemberFile, reserve_bytes: int) -> Iterator[StateStore]:
    """Yield an empty state store that will replace the damaged one.

    The caller installs a snapshot in it, and then calls `switch_state`.
    """
    path = member.directory
    shutil.rmtree(path / NEW_STATE, ignore_errors=True)
    if exists(path / STATE):  # otherwise an interrupted switch has just moved it there
        shutil.rmtree(path / DAMAGED_STATE, ignore_errors=True)
    with (
        closing(open_environment(path / NEW_STATE, member.identity)) as environment,
        closing(StateStore(environment, reserve_bytes)) as state,
    ):
        yield state


def switch_state(member: MemberFile) -> None:
    """Rename the state machine's damaged directory, and put the rebuilt one in its place."""
    path = member.directory
    sync_directory(path / NEW_STATE)
    if exists(path / STATE):
        (path / STATE).rename(path / DAMAGED_STATE)
    (path / NEW_STATE).rename(path / STATE)
    sync_directory(path)


class StateDownload:
    """Downloads a snapshot from another replica, and installs it to repair the local state.

    The replicas are tried in turn until one has a recent enough snapshot. The sender verifies its
    data as it sends it, so corrupt data is never installed.

    Each repeated request is answered with another copy of the chunk, which could clog a slow link.
    The download therefore waits twice as long as the last chunk took, and doubles that wait with
    each repeat.

    Args:
        server: This node's server ID.
        peers: The server IDs of the other replicas.
        index_min: The lowest log index that the snapshot must cover, because the local log has been
            compacted up to there.
        open_stager: Returns the object that receives the chunks of a given snapshot.
        clock: Returns monotonic time in seconds.
        log_event: Records an event, given its name, level and fields.

    Attributes:
        peers: The replicas to try. More may be added during the download.
        source: The server whose snapshot is being received, or `NOBODY`.
        is_disk_full: Whether the last chunk did not fit on the disk.
        is_done: Whether the snapshot is installed.
    """

    def __init__(
        self,
        server: int,
        peers: Iterable[int],
        index_min: int,
        open_stager: Callable[[Snapshot], Stager],
        clock: Callable[[], float],
        log_event: Callable[..., None],
    ) -> None:
        self.peers = set(peers)
        self.source = NOBODY
        self.is_disk_full = self.is_done = False
        self._index_min = index_min
        self._open_stager = open_stager
        self._clock = clock
        self._log_event = log_event
        self._stager: Stager | None = None
        self._request = StateRequest(SYSTEM_REGION, server, NOBODY, index_min, 0)  # the latest one
        self._wait_s = 0.0  # for the answer to the latest request
        self._retry_at = 0.0
        self._progress_at = clock()  # when the last new chunk arrived
        self._give_up_at = 0.0

    def tick(self, send: Callable[[StateRequest], object]) -> None:
        """Resend an unanswered snapshot request. If the peer is unresponsive, try another."""
        now = self._clock()
        if self.is_done:
            return
        if self.source and now >= self._give_up_at:
            self._abandon("the other node stopped responding")
        elif now < self._retry_at:
            return
        if not self.source:
            peers, last = sorted(self.peers), self._request.target
            target = next((peer for peer in peers if peer > last), peers[0])
            self._request = self._request._replace(
                target=target, log_index=self._index_min, offset=0
            )
        self._retry_after(2 * self._wait_s)
        send(self._request)

    def on_chunk(self, chunk: StateChunk, send: Callable[[StateRequest], object]) -> None:
        """Store a snapshot chunk if it is the expected one, and request the next."""
        _, source, _, index, term, membership, offset, data, done = chunk
        snapshot = Snapshot(index, term, membership)
        if not (self.source or offset or self.is_done) and index >= self._index_min:
            self.source, self._stager = source, self._open_stager(snapshot)
            self._request = self._request._replace(target=source, log_index=index, offset=0)
            self._log_event("repair_started", peer=node_of(source), index=index)
        stager, request = self._stager, self._request
        expected = stager and (self.source, stager.snapshot, request.offset)
        if stager is None or (source, snapshot, offset) != expected:
            if source == self.source:  # a duplicate; the expected chunk may be queued behind it
                self._on_source_alive()
            return
        now = self._clock()
        took_s = now - self._progress_at
        self._progress_at = now
        self._request = request._replace(offset=offset + len(data))
        if not done:
            send(self._request)  # the peer reads the next chunk while this one is written
        try:
            stager.stage(offset, data, done)
            if done:
                stager.install()
        except (SnapshotCorrupt, OutOfSpace) as error:
            self.is_disk_full = isinstance(error, OutOfSpace)
            self._abandon(error)
            self._retry_at = self._clock() + (READER_IDLE_S_MAX if self.is_disk_full else RETRY_S)
            return
        self.is_disk_full, self.is_done = False, done
        self._retry_after(2 * took_s)
        self._on_source_alive()

    def _retry_after(self, wait_s: float) -> None:
        self._wait_s = min(max(wait_s, RETRY_S), RETRY_S_MAX)
        self._retry_at = self._clock() + self._wait_s

    def _on_source_alive(self) -> None:
        self._give_up_at = self._clock() + READER_IDLE_S_MAX + self._wait_s

    def _abandon(self, reason: object) -> None:
        self._log_event("snapshot_refused", "warning", peer=node_of(self.source), reason=reason)
        self.source, self._stager = NOBODY, None
