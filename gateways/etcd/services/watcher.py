"""One etcd watch: turns the updates of one Kvorum watch into etcd's responses."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Protocol

from ....client.raw_watch import RawWatch
from ....kv.clerk.op.requests import read_changes
from ....kv.clerk.op.results import make_events
from ....kv.clerk.stream import Batch
from ....kv.shares import watch_bytes
from ..calls import CallFailed
from ..composite import Composite, encode_events
from ..kv import ranges
from ..protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchResponse
from ..spool import Chunk, Spool
from .callers import Callers
from .errors import TOO_MANY_REQUESTS, failed
from .view import ClusterView

BACKLOG_EVENTS_MAX, BACKLOG_BYTES_MAX = 1_000, 16_777_216
"""As in etcd, the events from before a watch's creation come in one response, up to these sizes."""

FRAGMENT_BYTES_MAX = 1_572_864 - 128
"""The most bytes of events in one fragment of a watch response: 1.5 MiB, less room for a header."""

SPOOLED_BYTES_MIN = 65_536
"""Encoded events of at least this size go into the `Spool`, which may move them to disk."""

_FRAGMENT = WatchResponse(fragment=True).SerializeToString()


class Owner(Protocol):
    """What a watcher needs from its gRPC stream."""

    callers: Callers
    view: ClusterView
    spool: Spool

    def send_events(self, watcher: Watcher, response: Composite[Any]) -> None:
        """Queue a response. This may pause the watcher."""

    def on_caught_up(self, watcher: Watcher) -> None:
        """Record that a watcher has reached the revision that was passed to `catch_up`."""

    def on_watch_error(self, watcher: Watcher, error: BaseException) -> None:
        """Handle the failure of a watcher."""


class Watcher:
    """One etcd watch of the calling user, created when the store was at `revision`.

    With `lacks_previous`, the events of its start revision have no `prev_kv`.

    Attributes:
        id: The watch ID, which is unique within the stream.
        size: The memory that its caller is charged.
        wants_progress: Whether the client asked for periodic progress notifications.
        started_after: The revision that the watch started after. It may be in the future.
        after: The revision up to which all events have been queued on the stream.
        sent_revision: The revision of the last response with events, or 0.
    """

    def __init__(
        self,
        owner: Owner,
        watch_id: int,
        request: WatchCreateRequest,
        revision: int,
        *,
        lacks_previous: bool,
    ) -> None:
        self.id = watch_id
        self.size = watch_bytes(*watched_range(request))
        self.wants_progress = request.progress_notify
        start = request.start_revision
        self.started_after = self.after = start - 1 if start else revision
        self.sent_revision = 0
        self._owner = owner
        self._changes_after = partial(
            read_changes,
            *watched_range(request),
            previous=request.prev_kv,
            puts=WatchCreateRequest.NOPUT not in request.filters,
            deletes=WatchCreateRequest.NODELETE not in request.filters,
        )
        self._compacted = start if lacks_previous else 0
        self._allows_fragments = request.fragment
        self._id_field = WatchResponse(watch_id=watch_id).SerializeToString()
        self._created_at = revision
        self._wanted_revision = 0
        self._parts: list[bytes | Chunk] = []  # the events of the next response
        self._event_count = 0
        self._resources = ExitStack()
        self._clerk = self._resources.enter_context(owner.callers.watch_clerk())
        self.resume()

    def resume(self) -> None:
        """Open a Kvorum watch for the events that have not been queued yet."""
        on_error = partial(self._owner.on_watch_error, self)
        request = self._changes_after(self.after)
        self._watch = RawWatch(self._clerk, request, self._on_update, on_error)
        self._watch.request_progress(self._wanted_revision or self._created_at)

    def pause(self) -> None:
        """Close the Kvorum watch until `resume` is called."""
        self._watch.close()
        self._parts, self._event_count = [], 0

    def close(self) -> None:
        """Stop the watch for good."""
        self.pause()
        asyncio.get_running_loop().call_soon(self._resources.close)  # the clerk may be the caller

    def catch_up(self, revision: int) -> None:
        """Call the owner's `on_caught_up` once `after` has reached a later revision."""
        self._wanted_revision = max(revision, self._created_at)
        self._watch.request_progress(self._wanted_revision)

    def _on_update(self, batch: Batch | None, revision: int, offset: int) -> None:
        if batch is not None and batch.changes:
            if self.after < self._compacted:
                batch = _without_previous(batch, self._compacted)
            try:
                batch.encoded = batch.encoded or self._encode(batch, is_partial=offset > 0)
            except CallFailed as failure:
                self._owner.on_watch_error(self, failure)
                return
            self._parts += batch.encoded
            self._event_count += len(batch.changes)
        if offset or (revision < self._created_at and self._has_room()):
            return
        self.after = revision
        if self._parts:
            self._send_events()
        if 0 < self._wanted_revision <= revision:
            self._wanted_revision = 0
            self._owner.on_caught_up(self)

    def _encode(self, batch: Batch, *, is_partial: bool) -> list[bytes | Chunk]:
        spool = self._owner.spool
        if is_partial and spool.is_full:  # waiting could deadlock with other partial revisions
            raise failed(TOO_MANY_REQUESTS)
        entries = encode_events(make_events(batch.changes))
        return [
            spool.store_once(data) if is_partial or len(data) >= SPOOLED_BYTES_MIN else data
            for data in map(b"".join, _fragments(entries))
        ]

    def _has_room(self) -> bool:
        size = sum(map(len, self._parts))
        return self._event_count < BACKLOG_EVENTS_MAX and size < BACKLOG_BYTES_MAX

    def _send_events(self) -> None:
        owner = self._owner
        parts: Sequence[bytes | Chunk] = self._parts
        self._parts, self._event_count, self.sent_revision = [], 0, self.after
        head = owner.view.encoded_header(self.after) + self._id_field
        if self._allows_fragments:
            *others, parts = _fragments(parts)
            for other in others:
                owner.send_events(self, Composite(WatchResponse, head + _FRAGMENT, "events", other))
        owner.send_events(self, Composite(WatchResponse, head, "events", parts))


def watched_range(request: WatchCreateRequest) -> tuple[bytes, bytes]:
    """Return the start and end of the keys that a request watches."""
    return ranges.bounds(request.key or ranges.NO_END, request.range_end)


def _without_previous(batch: Batch, revision: int) -> Batch:
    """Copy a batch, which other watches may share, without the rows that `revision` replaced."""
    events = make_events(batch.changes)
    changes = [
        (row, None if event.revision == revision else previous)
        for (row, previous), event in zip(batch.changes, events, strict=True)
    ]
    return Batch(changes, batch.size)


def _fragments[Data: (bytes, bytes | Chunk)](parts: Sequence[Data]) -> Iterator[Sequence[Data]]:
    """Split events into groups of at most FRAGMENT_BYTES_MAX bytes, or of one larger part."""
    start = size = 0
    for index, length in enumerate(map(len, parts)):
        if index > start and size + length > FRAGMENT_BYTES_MAX:
            yield parts[start:index]
            start, size = index, 0
        size += length
    yield parts[start:]
