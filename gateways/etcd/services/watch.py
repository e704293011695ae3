"""The Watch service, which multiplexes many watches over one stream."""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import ExitStack

from ....client import (
    PAGE_BYTES,
    AsyncWatch,
    Compacted,
    Event,
    KvorumError,
    PermissionDenied,
    TooLarge,
    op,
)
from ..calls import CallFailed, Context
from ..kv import ranges
from ..protobuf import mvccpb_pb2 as mvcc
from ..protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from .callers import Callers
from .errors import PERMISSION_DENIED, TIMED_OUT, failed, to_etcd_error
from .view import ClusterView

PROGRESS_S = 60.0
"""The interval between progress notifications for idle watches.

etcd uses ten minutes, but by then Kvorum may have compacted the revision at which a client would
resume.
"""

WATCHES_MAX = 50_000
"""The most watches per gateway. It is lower than a node's own limit on watches."""

QUEUED_RESPONSES_MAX = 16
"""The watches of a stream pause while this many responses are waiting for the client."""

REVISION_CACHE_S = 0.02
"""How long the store's current revision is cached as the starting point for new watches."""

BACKLOG_BYTES_MAX = 16_777_216
"""As in etcd, a watch that has fallen behind gets its backlog in one response, up to this size."""

FRAGMENT_BYTES_MAX = 1_572_864
"""The size limit for each fragment of a response, if the client allows fragmentation."""

FRAGMENT_OVERHEAD_BYTES, EVENT_OVERHEAD_BYTES = 128, 8

ALL_WATCHES = -1
"""The watch ID of a response that concerns the whole stream."""

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
TOO_MANY_WATCHES = f"this gateway has reached its limit of {WATCHES_MAX} watches"


class WatchService:
    """Implements etcd's Watch call.

    Attributes:
        callers: Provides a Kvorum client for the calling user.
        view: Provides the response headers.
    """

    def __init__(self, callers: Callers, view: ClusterView, progress_s: float = PROGRESS_S) -> None:
        self.callers = callers
        self.view = view
        self._progress_s = progress_s
        self._watch_count = 0
        self._revision_read_at = -math.inf

    @property
    def is_full(self) -> bool:
        """Whether the gateway has reached WATCHES_MAX."""
        return self._watch_count >= WATCHES_MAX

    async def watch(
        self, requests: AsyncIterator[WatchRequest], context: Context
    ) -> AsyncGenerator[WatchResponse, None]:
        """Create and cancel watches as the client requests, and stream their events."""
        stream = WatchStream(self)
        receiver = asyncio.create_task(stream.receive(self.view.while_leader(requests, context)))
        try:
            while True:
                response = await stream.responses.get()
                if isinstance(response, CallFailed):
                    raise response
                yield response
        finally:
            receiver.cancel()
            stream.close()

    def open(self, request: WatchCreateRequest, after: int, stack: ExitStack) -> AsyncWatch:
        """Start watching for events after revision `after`, as the current user.

        The watch ends when `stack` is closed.
        """
        start, end = _watched_range(request)
        watch = stack.enter_context(self.callers.watch_clerk()).watch(
            start=start,
            end=end,
            after=after,
            previous=request.prev_kv,
            puts=WatchCreateRequest.NOPUT not in request.filters,
            deletes=WatchCreateRequest.NODELETE not in request.filters,
            progress=self._progress_s if request.progress_notify else None,
        )
        self._watch_count += 1
        stack.callback(self._close, watch)
        return watch

    async def recent_revision(self) -> int:
        """Return a recent store revision at which to start a new watch.

        The revision is cached briefly, so that a client can create thousands of watches quickly. It
        may therefore trail the leader slightly, as an etcd follower's revision can. It is never
        older than a revision that this gateway has already returned to the caller.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s - self._revision_read_at > REVISION_CACHE_S:
            await self.callers.clerk.call(op.changes())
            self._revision_read_at = now_s
        return self.callers.revision

    def _close(self, watch: AsyncWatch) -> None:
        watch.close()
        self._watch_count -= 1


class WatchStream:
    """The watches that a client has created on one gRPC Watch stream.

    Attributes:
        service: The service that owns the stream.
        responses: The responses to send. An error ends the stream.
    """

    def __init__(self, service: WatchService) -> None:
        self.service = service
        self.responses = asyncio.Queue[WatchResponse | CallFailed](QUEUED_RESPONSES_MAX)
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0

    async def receive(self, requests: AsyncIterator[WatchRequest]) -> None:
        """Handle the client's requests in order."""
        try:
            async for request in requests:
                match request.WhichOneof("request_union"):
                    case "create_request":
                        await self._create(request.create_request)
                    case "cancel_request":
                        await self._cancel(request.cancel_request.watch_id)
                    case "progress_request":
                        await self._report_progress()
        except CallFailed as failure:
            self._fail(failure)
        except KvorumError as error:
            self._fail(to_etcd_error(error))

    async def on_watch_error(self, watch_id: int, error: KvorumError) -> None:
        """Handle an error from one watch.

        A permanent error cancels only that watch. A temporary error fails the whole gRPC stream.
        """
        if not isinstance(error, Compacted | PermissionDenied | TooLarge):
            # Clients resume the watches of a failed stream, but never a cancelled watch.
            self._fail(failed(TIMED_OUT))
            return
        response = self._cancel_response(watch_id)
        if isinstance(error, Compacted):
            response.compact_revision = error.limit
        else:
            response.cancel_reason = str(error)
        await self.responses.put(response)
        self._watchers.pop(watch_id).close()

    def close(self) -> None:
        """Stop all watches."""
        while self._watchers:
            self._watchers.popitem()[1].close()

    async def _create(self, request: WatchCreateRequest) -> None:
        revision = await self.service.recent_revision()
        response = WatchResponse(header=self.service.view.header(revision), created=True)
        if reason := await self._reason_to_reject(request, revision):
            response.watch_id, response.canceled = ALL_WATCHES, True
            response.cancel_reason = reason
            await self.responses.put(response)
            return
        watch_id = response.watch_id = request.watch_id or self._allocate_id()
        await self.responses.put(response)
        after = max(0, request.start_revision - 1) if request.start_revision else revision
        self._watchers[watch_id] = Watcher(self, watch_id, request, after)

    async def _reason_to_reject(self, request: WatchCreateRequest, revision: int) -> str:
        end, callers = request.range_end, self.service.callers
        if end not in (b"", ranges.NO_END) and end <= (request.key or ranges.NO_END):
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watchers:
            return DUPLICATE_ID
        if self.service.is_full:
            return TOO_MANY_WATCHES
        if not callers.is_anonymous:
            try:
                await callers.clerk.call(op.changes(*_watched_range(request), revision))
            except PermissionDenied:
                return PERMISSION_DENIED.message
        return ""

    def _allocate_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _cancel(self, watch_id: int) -> None:
        if watcher := self._watchers.pop(watch_id, None):
            watcher.close()
            await self.responses.put(self._cancel_response(watch_id))

    def _cancel_response(self, watch_id: int) -> WatchResponse:
        header = self.service.view.header(self.service.callers.revision)
        return WatchResponse(header=header, watch_id=watch_id, canceled=True)

    async def _report_progress(self) -> None:
        """Answer a progress request by sending the store's current revision to the client.

        The response is held back until every watch on the stream has sent its events up to that
        revision.
        """
        revision, _ = await self.service.callers.clerk.call(op.changes())
        await asyncio.gather(*[watcher.catch_up(revision) for watcher in self._watchers.values()])
        header = self.service.view.header(revision)
        await self.responses.put(WatchResponse(header=header, watch_id=ALL_WATCHES))

    def _fail(self, failure: CallFailed) -> None:
        self.close()
        while not self.responses.empty():
            self.responses.get_nowait()
        self.responses.put_nowait(failure)


class Watcher:
    """Forwards the events of one watch to its stream, at the pace of the client."""

    def __init__(
        self, stream: WatchStream, watch_id: int, request: WatchCreateRequest, after: int
    ) -> None:
        self._stream = stream
        self._watch_id = watch_id
        self._request = request
        self._resources = ExitStack()
        self._watch = stream.service.open(request, after, self._resources)
        self._sent_revision = after  # all events up to this revision have been queued
        self._catch_up: tuple[int, asyncio.Future[None]] | None = None
        self._task = asyncio.create_task(self._run())

    def catch_up(self, revision: int) -> asyncio.Future[None]:
        """Return a future that completes once this watch has sent all events up to `revision`.

        The future also completes if the watch is closed.
        """
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._catch_up = revision, future
        if not self._finish_catch_up(self._sent_revision):
            self._watch.request_progress(revision)
        return future

    def close(self) -> None:
        """Stop the watch."""
        self._task.cancel()
        self._resources.close()
        self._finish_catch_up(math.inf)

    async def _run(self) -> None:
        try:
            while batch := await self._watch.poll_batch():
                events = await self._with_backlog(batch)
                revision = self._watch.revision
                if events:
                    await self._send(events, revision)
                self._sent_revision = revision
                was_requested = self._finish_catch_up(revision)
                if self._request.progress_notify and not (events or was_requested):
                    await self._notify_progress(revision)
        except KvorumError as error:
            await self._stream.on_watch_error(self._watch_id, error)

    async def _with_backlog(self, batch: list[Event]) -> list[mvcc.Event]:
        """Convert a batch of events to etcd's protobuf messages.

        A large batch suggests that the watch is behind. In that case more events are fetched and
        appended, up to about `BACKLOG_BYTES_MAX`.
        """
        events = _convert(batch)
        size = sum(event.ByteSize() for event in events)
        if size >= PAGE_BYTES:
            self._watch.request_progress()
            while size < BACKLOG_BYTES_MAX and batch and not batch[-1].is_progress:
                batch = await self._watch.poll_batch()
                more = _convert(batch)
                size += sum(event.ByteSize() for event in more)
                events += more
        return events

    async def _send(self, events: list[mvcc.Event], revision: int) -> None:
        parts = list(_fragments(events)) if self._request.fragment else [events]
        header = self._stream.service.view.header(revision)
        for part in parts:
            response = WatchResponse(
                header=header, watch_id=self._watch_id, events=part, fragment=part is not parts[-1]
            )
            await self._stream.responses.put(response)

    async def _notify_progress(self, revision: int) -> None:
        if self._request.start_revision > revision:  # the watch may start in the future
            current, _ = await self._stream.service.callers.clerk.call(op.changes())
            if current < revision:
                return
        header = self._stream.service.view.header(revision)
        await self._stream.responses.put(WatchResponse(header=header, watch_id=self._watch_id))

    def _finish_catch_up(self, revision: float) -> bool:
        if self._catch_up is None or self._catch_up[0] > revision:
            return False
        (_, future), self._catch_up = self._catch_up, None
        if not future.cancelled():
            future.set_result(None)
        return True


def _watched_range(request: WatchCreateRequest) -> tuple[bytes, bytes]:
    return ranges.bounds(request.key or ranges.NO_END, request.range_end)


def _convert(events: list[Event]) -> list[mvcc.Event]:
    """Convert events to etcd's messages, dropping progress notifications."""
    messages = []
    for event in events:
        previous = event.previous and ranges.key_value(event.previous)
        if item := event.item:
            messages.append(mvcc.Event(kv=ranges.key_value(item), prev_kv=previous))
        elif event.is_delete:
            deleted = mvcc.KeyValue(key=event.key, mod_revision=event.revision)
            messages.append(mvcc.Event(type=mvcc.Event.DELETE, kv=deleted, prev_kv=previous))
    return messages


def _fragments(events: list[mvcc.Event]) -> Iterator[list[mvcc.Event]]:
    """Split events into groups that each fit into FRAGMENT_BYTES_MAX."""
    part: list[mvcc.Event] = []
    size = 0
    for event in events:
        length = event.ByteSize()
        if part and size + length > FRAGMENT_BYTES_MAX - FRAGMENT_OVERHEAD_BYTES:
            yield part
            part, size = [], 0
        part.append(event)
        size += length + EVENT_OVERHEAD_BYTES
    yield part
