"""The Watch service, which multiplexes many watches over one stream."""

import asyncio
import math
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress

from ....client import (
    INTEGER_MAX,
    Compacted,
    ErrorCode,
    KvorumError,
    PermissionDenied,
    QuotaExceeded,
    op,
)
from ..calls import CallFailed, Context
from ..composite import Composite, Response
from ..kv import ranges
from ..protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from ..spool import Spool
from ..wakeup import Wakeup
from .callers import Callers
from .covering import Subscription
from .errors import PERMISSION_DENIED, TIMED_OUT, TOO_MANY_REQUESTS, failed, to_etcd_error
from .feeds import Batch, Feed, Feeds, fragments
from .view import ClusterView

PROGRESS_S = 60.0
"""The interval between progress notifications for idle watches.

etcd uses ten minutes, but by then Kvorum may have compacted the revision at which a client would
resume.
"""

WATCHES_MAX = 50_000
"""The most watches per gateway. It is lower than a node's own limit on watches."""

UNSENT_BATCHES_MAX = 2
"""A watch is paused once this many of its batches are waiting for the client."""

UNSENT_REPLIES_MAX = 16
"""How many unsent responses a stream may queue before it stops handling the client's requests.

Each watch on the stream raises this limit by `UNSENT_BATCHES_MAX`.
"""

REVISION_CACHE_S = 0.02
"""How long the store's current revision is cached as the starting point for new watches."""

ALL_WATCHES = -1
"""The watch ID of a response that concerns the whole stream."""

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
TOO_MANY_WATCHES = f"this gateway has reached its limit of {WATCHES_MAX} watches"
OVER_QUOTA = ErrorCode.WATCH_QUOTA_EXCEEDED.message

_FRAGMENT = WatchResponse(fragment=True).SerializeToString()


class WatchService:
    """Implements etcd's Watch call.

    Attributes:
        callers: Provides a Kvorum client for the calling user.
        view: Provides the response headers.
        feeds: Reads the events, with one Kvorum watch for all etcd watches of the same range.
        progress_s: The interval between progress notifications for idle watches.
        watches_per_user: The maximum number of watches per user, or 0 for no limit. The gateway
            must enforce this, because the nodes see only the shared Kvorum watches.
        watch_count: The number of open watches.
        user_watch_counts: The number of open watches of each user.
    """

    def __init__(
        self,
        callers: Callers,
        view: ClusterView,
        spool: Spool,
        progress_s: float = PROGRESS_S,
        watches_per_user: int = 0,
    ) -> None:
        self.callers = callers
        self.view = view
        self.feeds = Feeds(callers, view, spool)
        self.progress_s = progress_s
        self.watches_per_user = watches_per_user
        self.watch_count = 0
        self.user_watch_counts = Counter[str]()
        self._revision = 0
        self._read_at = {False: -math.inf, True: -math.inf}  # by `allow_stale`

    async def watch(
        self, requests: AsyncIterator[WatchRequest], context: Context
    ) -> AsyncGenerator[Response, None]:
        """Create and cancel watches as the client requests, and stream their events."""
        stream = WatchStream(self)
        with self.view.while_leader(context, stream.fail):
            receiver = asyncio.create_task(stream.receive(requests))
            try:
                while True:
                    while stream.has_response():
                        yield stream.pop_response()
                    await stream.has_news.wait()
            finally:
                receiver.cancel()
                stream.close()

    async def next_change(self, key: bytes, range_end: bytes, after: int) -> int:
        """Wait for a key range to change after revision `after`, and return the new revision.

        Raises:
            Compacted: The changes that follow `after` have been compacted.
        """
        if self.watch_count >= WATCHES_MAX:
            raise failed(TOO_MANY_REQUESTS)
        start, end = ranges.bounds(key, range_end)
        self.watch_count += 1
        try:
            with self.callers.watch_clerk(self.callers.login) as clerk:
                async with clerk.watch(start=start, end=end, after=after) as watch:
                    return (await anext(watch)).revision
        finally:
            self.watch_count -= 1

    async def recent_revision(self, *, allow_stale: bool) -> int:
        """Return a recent store revision at which to start a new watch.

        The revision is cached briefly, so that a client can create thousands of watches quickly. It
        may therefore trail the leader slightly, as an etcd follower's revision can. It is never
        older than a revision that this gateway has already returned to the caller.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s - self._read_at[allow_stale] > REVISION_CACHE_S:
            revision = await self.read_revision(allow_stale=allow_stale)
            self._revision = max(self._revision, revision)
            self._read_at[allow_stale] = now_s
        return max(self._revision, self.callers.revision)  # another user may have read it

    async def read_revision(
        self, start: bytes = b"", end: bytes = b"", after: int = INTEGER_MAX, *, allow_stale: bool
    ) -> int:
        """Check that the caller may watch a range, and return the store's current revision.

        With `allow_stale`, a stale read is tried first, because it does not wait for long-running
        commands. If it fails, a linearizable read follows.
        """
        clerk = self.callers.clerk
        if allow_stale:
            with suppress(KvorumError):  # a lagging node may not know a new user or permission
                return (await clerk.call(op.changes(start, end, after, consistency="stale")))[0]
        return (await clerk.call(op.changes(start, end, after)))[0]


class WatchStream:
    """The watches that a client has created on one gRPC Watch stream, and their unsent responses.

    If the client reads too slowly, a watch stops receiving live events, so that it delays no other
    watch and buffers nothing more. Once the client has caught up, the watch reads the events that
    it missed from the store's history.

    Attributes:
        service: The service that owns the stream.
        has_news: Notified when there is a response to send, or the stream has failed.
    """

    def __init__(self, service: WatchService) -> None:
        self.service = service
        self.has_news = Wakeup()
        self._user = service.callers.login.rpartition(".")[0]
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        # The last response of each batch is paired with its watcher.
        self._unsent: deque[tuple[Response, Watcher | None]] = deque()
        self._paused: set[Watcher] = set()
        self._failure: CallFailed | None = None
        self._has_sent = Wakeup()
        self._lagging: set[Watcher] = set()  # the watchers that a progress request waits for
        self._has_caught_up = asyncio.Event()

    def has_response(self) -> bool:
        """Return whether a response is waiting to be sent.

        Raises:
            CallFailed: The stream has failed.
        """
        if self._failure is not None:
            raise self._failure
        return bool(self._unsent)

    def pop_response(self) -> Response:
        """Remove and return the next response to send."""
        response, watcher = self._unsent.popleft()
        self._has_sent.notify()
        if watcher is not None:
            watcher.unsent_batches -= 1
            if not watcher.unsent_batches and watcher in self._paused:
                self._paused.remove(watcher)
                self.service.feeds.attach(watcher)
        return response

    async def receive(self, requests: AsyncIterator[WatchRequest]) -> None:
        """Handle the client's requests in order."""
        try:
            async for request in requests:
                unsent_max = UNSENT_REPLIES_MAX + UNSENT_BATCHES_MAX * len(self._watchers)
                while len(self._unsent) > unsent_max:
                    await self._has_sent.wait()
                match request.WhichOneof("request_union"):
                    case "create_request":
                        await self._create(request.create_request)
                    case "cancel_request":
                        self._cancel(request.cancel_request.watch_id)
                    case "progress_request":
                        await self._report_progress()
        except CallFailed as failure:
            self.fail(failure)
        except KvorumError as error:
            self.fail(to_etcd_error(error))

    def send(self, response: Response) -> None:
        """Queue a response."""
        if self._failure is None:  # a progress report would claim that the dropped events were sent
            self._unsent.append((response, None))
            self.has_news.notify()

    def send_batch(self, watcher: "Watcher", response: Response) -> None:
        """Queue the last response for a batch of events, and pause the watch if the client lags."""
        self._unsent.append((response, watcher))
        self.has_news.notify()
        watcher.unsent_batches += 1
        if watcher.unsent_batches >= UNSENT_BATCHES_MAX:
            self._paused.add(watcher)
            self.service.feeds.detach(watcher)

    def on_caught_up(self, watcher: "Watcher") -> None:
        """Record that a watcher has reached the revision that a progress request is waiting for.

        The progress response is sent once all watchers on the stream have reached that revision.
        """
        self._lagging.discard(watcher)
        if not self._lagging:
            self._has_caught_up.set()

    def on_watch_error(self, watcher: "Watcher", error: KvorumError | CallFailed) -> None:
        """Handle an error from one watch.

        A permanent error cancels only that watch. A temporary error fails the whole gRPC stream.
        """
        if isinstance(error, Compacted):
            self._cancel(watcher.id, compact_revision=error.limit)
        elif isinstance(error, PermissionDenied):
            self._cancel(watcher.id, reason=str(error))
        elif isinstance(error, QuotaExceeded):
            self._cancel(watcher.id, reason=OVER_QUOTA)
        else:  # clients resume the watches of a failed stream, but never a cancelled watch
            self.fail(failed(TIMED_OUT))

    def fail(self, failure: CallFailed) -> None:
        """Stop all watches, and end the stream with an error."""
        self._failure = failure
        self.close()
        self.has_news.notify()

    def close(self) -> None:
        """Stop all watches, and drop their unsent responses."""
        for watcher in list(self._watchers.values()):
            self._remove(watcher)
        self._unsent.clear()

    async def _create(self, request: WatchCreateRequest) -> None:
        # With a start revision, the current one only goes into the header and cannot skip events.
        revision = await self.service.recent_revision(allow_stale=request.start_revision > 0)
        response = WatchResponse(header=self.service.view.header(revision), created=True)
        if reason := await self._reason_to_reject(request, revision):
            response.watch_id, response.canceled = ALL_WATCHES, True
            response.cancel_reason = reason
            self.send(response)
            return
        if self._failure is not None:
            return
        watch_id = response.watch_id = request.watch_id or self._allocate_id()
        self.send(response)
        after = max(0, request.start_revision - 1) if request.start_revision else revision
        watcher = self._watchers[watch_id] = Watcher(self, watch_id, request, after)
        self.service.watch_count += 1
        self.service.user_watch_counts[self._user] += 1
        self.service.feeds.attach(watcher)

    async def _reason_to_reject(self, request: WatchCreateRequest, revision: int) -> str:
        end, callers = request.range_end, self.service.callers
        if end not in (b"", ranges.NO_END) and end <= (request.key or ranges.NO_END):
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watchers:
            return DUPLICATE_ID
        if self.service.watch_count >= WATCHES_MAX:
            return TOO_MANY_WATCHES
        if callers.login:
            try:
                await self.service.read_revision(
                    *_watched_range(request), revision, allow_stale=request.start_revision > 0
                )
            except PermissionDenied:
                return PERMISSION_DENIED.message
        if 0 < self.service.watches_per_user <= self.service.user_watch_counts[self._user]:
            return OVER_QUOTA
        return ""

    def _allocate_id(self) -> int:
        while self._next_id in self._watchers:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _cancel(self, watch_id: int, compact_revision: int = 0, reason: str = "") -> None:
        if watcher := self._watchers.get(watch_id):
            self._remove(watcher)
            response = WatchResponse(
                header=self.service.view.header(self.service.callers.revision),
                watch_id=watch_id,
                canceled=True,
                compact_revision=compact_revision,
                cancel_reason=reason,
            )
            self.send(response)

    def _remove(self, watcher: "Watcher") -> None:
        del self._watchers[watcher.id]
        self._paused.discard(watcher)
        self.service.watch_count -= 1
        self.service.user_watch_counts[self._user] -= 1
        self.service.feeds.detach(watcher)
        self.on_caught_up(watcher)

    async def _report_progress(self) -> None:
        """Answer a progress request by sending the store's current revision to the client.

        The response is held back until every watch on the stream has sent its events up to that
        revision. If later events were sent meanwhile and no single revision suits all watches, each
        watch gets a response of its own.
        """
        revision, _ = await self.service.callers.clerk.call(op.changes())
        self._lagging = {each for each in self._watchers.values() if each.after < revision}
        for watcher in self._lagging:
            watcher.wanted_revision = revision
            if watcher.feed is not None:
                watcher.feed.request_progress(revision)
        if self._lagging:
            self._has_caught_up.clear()
            await self._has_caught_up.wait()
        # A client resumes after the last revision that it was sent, so that must never decrease.
        watchers = self._watchers.values()
        reports = {each.id: max(revision, each.sent_revision) for each in watchers}
        latest = max(reports.values(), default=revision)
        if all(each.after >= latest for each in watchers):
            reports = {ALL_WATCHES: latest}
        for watch_id, reported in reports.items():
            self.send(WatchResponse(header=self.service.view.header(reported), watch_id=watch_id))


class Watcher:
    """One etcd watch on a client's Watch stream. It forwards batches of events to the stream.

    Attributes:
        id: The watch ID, which is unique within the stream.
        unsent_batches: How many of this watch's batches are queued on the stream but not yet sent.
        sent_revision: The revision of the last batch that was queued, whether or not it was sent.
    """

    def __init__(
        self, stream: WatchStream, watch_id: int, request: WatchCreateRequest, after: int
    ) -> None:
        self.id = watch_id
        self.subscription = Subscription(
            stream.service.callers.login,
            *_watched_range(request),
            previous=request.prev_kv,
            puts=WatchCreateRequest.NOPUT not in request.filters,
            deletes=WatchCreateRequest.NODELETE not in request.filters,
            progress_s=stream.service.progress_s if request.progress_notify else None,
        )
        self.after = after
        self.wanted_revision = 0
        self.feed: Feed | None = None
        self.unsent_batches = 0
        self.sent_revision = 0
        self._stream = stream
        self._allows_fragments = request.fragment
        self._id_field = WatchResponse(watch_id=watch_id).SerializeToString()

    def on_batch(self, batch: Batch) -> None:
        """Queue a batch of events for sending to the client.

        An empty batch is sent as a progress notification if the watch has enabled those.
        """
        self.after = batch.revision
        if batch.parts or (self.subscription.progress_s and not self.wanted_revision):
            self.sent_revision = batch.revision
            head, parts = batch.header + self._id_field, batch.parts
            if self._allows_fragments:
                *others, parts = fragments(parts)
                for other in others:
                    self._stream.send(Composite(WatchResponse, head + _FRAGMENT, "events", other))
            self._stream.send_batch(self, Composite(WatchResponse, head, "events", parts))
        if 0 < self.wanted_revision <= self.after:
            self.wanted_revision = 0
            self._stream.on_caught_up(self)

    def on_error(self, error: KvorumError | CallFailed) -> None:
        """Cancel this watch on a permanent error, or fail the whole stream on a temporary one."""
        self._stream.on_watch_error(self, error)


def _watched_range(request: WatchCreateRequest) -> tuple[bytes, bytes]:
    return ranges.bounds(request.key or ranges.NO_END, request.range_end)
