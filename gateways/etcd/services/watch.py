"""The Watch service, which multiplexes many watches over one stream."""

import asyncio
import math
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Any

from ....client import (
    Compacted,
    ErrorCode,
    InternalError,
    KvorumError,
    PermissionDenied,
    QuotaExceeded,
    op,
)
from ....kv.clerk.op.requests import read_changes
from ....kv.shares import Shares, watch_bytes
from ....messages.codec import INTEGER_MAX
from ..calls import CallFailed, Context
from ..composite import Composite, Response
from ..kv import ranges
from ..protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from ..spool import Spool
from ..wakeup import Wakeup
from .callers import Callers
from .errors import COMPACTED, TIMED_OUT, TOO_MANY_REQUESTS, failed, to_etcd_error
from .view import ClusterView
from .watcher import Watcher, watched_range

PROGRESS_S = 60.0
"""The interval between progress notifications for idle watches.

etcd uses ten minutes, but by then Kvorum may have compacted the revision at which a client would
resume.
"""

WATCHES_BYTES_MAX = 117_440_512
"""The memory that the callers of a gateway share for their watches.

It is below a node's limit, because anonymous callers also share the gateway's connections.
"""

UNSENT_BYTES_MAX = 16_777_216
"""While all streams together have queued more than this, the watches of slow clients pause."""

RESPONSE_OVERHEAD_BYTES = 256
"""The approximate memory that a queued response uses in addition to its serialized size."""

REVISION_CACHE_S = 0.02
"""How long the store's current revision is cached as the starting point for new watches."""

ALL_WATCHES = -1
"""The watch ID of a response that concerns the whole stream."""

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"


class WatchService:
    """Implements etcd's Watch call.

    Attributes:
        callers: Provides a Kvorum client for the calling user.
        view: Provides the response headers.
        spool: Buffers large events until they have been sent.
        progress_s: The interval between progress notifications for idle watches.
        shares: The memory of each caller's open watches.
        unsent_bytes: The size of the responses that are queued on all streams.
    """

    def __init__(
        self, callers: Callers, view: ClusterView, spool: Spool, progress_s: float = PROGRESS_S
    ) -> None:
        self.callers = callers
        self.view = view
        self.spool = spool
        self.progress_s = progress_s
        self.shares = Shares(WATCHES_BYTES_MAX)
        self.unsent_bytes = 0
        self._revision = 0
        self._read_at: dict[tuple[bool, bool], float] = {}

    async def watch(
        self, requests: AsyncIterator[WatchRequest], context: Context
    ) -> AsyncGenerator[Response]:
        """Create and cancel watches as the client requests, and stream their events."""
        stream = WatchStream(self)
        with self.view.while_leader(context, stream.fail):
            receiver = asyncio.create_task(stream.receive(requests))
            notifier = asyncio.create_task(stream.notify_idle_watches())
            try:
                while True:
                    while stream.has_response():
                        yield stream.pop_response()
                    await stream.wait_for_response()
            finally:
                receiver.cancel()
                notifier.cancel()
                stream.close()

    async def next_change(self, key: bytes, range_end: bytes, after: int) -> int:
        """Wait for a key range to change after revision `after`, and return the new revision.

        Raises:
            Compacted: The changes that follow `after` have been compacted.
        """
        start, end = ranges.bounds(key, range_end)
        account = self.callers.account
        size = watch_bytes(start, end)
        if not self.shares.allows(account, size):
            raise failed(TOO_MANY_REQUESTS)
        self.shares.add(account, size)
        try:
            with self.callers.watch_clerk() as clerk:
                async with clerk.watch(start=start, end=end, after=after) as watch:
                    return (await anext(watch)).revision
        finally:
            self.shares.add(account, -size)

    async def recent_revision(self, *, allow_stale: bool) -> int:
        """Return a recent store revision at which to start a new watch.

        The revision is cached briefly, so that a client can create thousands of watches quickly. It
        may therefore trail the leader slightly, as an etcd follower's revision can. It is never
        older than a revision that this gateway has already returned to the caller.
        """
        loop = asyncio.get_running_loop()
        kind = allow_stale, bool(self.callers.login)  # the read also rejects anonymous callers
        if loop.time() - self._read_at.get(kind, -math.inf) > REVISION_CACHE_S:
            revision = await self.read_revision(allow_stale=allow_stale)
            self._revision = max(self._revision, revision)
            self._read_at[kind] = loop.time()  # or a slow read would expire on arrival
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
                stale = await clerk.call(read_changes(start, end, after, consistency="stale"))
                return stale.revision
        return (await clerk.call(read_changes(start, end, after))).revision

    async def lacks_previous_values(self, request: WatchCreateRequest, revision: int) -> bool:
        """Return whether a watch asks for values from before the compaction revision.

        Kvorum still has those that this revision replaced. etcd does not, and Kubernetes expects
        a missing `prev_kv` to tell it that its resourceVersion is too old.
        """
        if not request.prev_kv or not 1 < request.start_revision <= revision:
            return False
        key, _ = watched_range(request)
        before = request.start_revision - 1
        read = op.count(start=key, end=key + b"\0", revision=before, consistency="stale")
        try:
            await self.callers.clerk.call(read)
        except KvorumError as error:  # the watch itself reports any other error
            return isinstance(error, Compacted)
        return False


class WatchStream:
    """The watches that a client has created on one gRPC Watch stream, and their unsent responses.

    If the client reads too slowly, its watches pause, so that they buffer nothing more. Once it has
    caught up, they read the events that they missed from the store's history.
    """

    def __init__(self, service: WatchService) -> None:
        self.callers, self.view, self.spool = service.callers, service.view, service.spool
        self._service = service
        self._call = service.callers.call
        self._account = service.callers.account
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        self._unsent = deque[Composite[Any]]()
        self._paused: set[Watcher] = set()
        self._failure: CallFailed | None = None
        self._is_sending = False  # seen by other code only while the client holds up the sender
        self._has_news, self._is_drained = Wakeup(), Wakeup()
        self._progress_lock = asyncio.Lock()
        self._lagging: set[Watcher] = set()  # the watchers that a progress report waits for
        self._has_caught_up = Wakeup()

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
        response = self._unsent.popleft()
        self._service.unsent_bytes -= response.size + RESPONSE_OVERHEAD_BYTES
        return response

    async def wait_for_response(self) -> None:
        """Resume what has waited for the client, and wait until `has_response` may be true."""
        while self._paused:
            self._paused.pop().resume()
        self._is_drained.notify()
        self._is_sending = False
        await self._has_news.wait()
        self._is_sending = True

    async def receive(self, requests: AsyncIterator[WatchRequest]) -> None:
        """Handle the client's requests in order."""
        try:
            async for request in requests:
                if self._unsent and self._service.unsent_bytes > UNSENT_BYTES_MAX:
                    await self._is_drained.wait()
                match request.WhichOneof("request_union"):
                    case "create_request":
                        await self._create(request.create_request)
                    case "cancel_request":
                        self._cancel(request.cancel_request.watch_id)
                    case "progress_request":
                        await self._report_progress()
                del request  # decoded, it can need far more memory than it is charged for
        except CallFailed as failure:
            self.fail(failure)
        except KvorumError as error:
            self.fail(to_etcd_error(error))

    async def notify_idle_watches(self) -> None:
        """Send periodic progress notifications to the idle watches that asked for them."""
        sent: dict[Watcher, int] = {}
        while True:
            await asyncio.sleep(self._service.progress_s)
            watchers = [each for each in self._watchers.values() if each.wants_progress]
            if not watchers or self._is_lagging():
                continue
            with suppress(KvorumError):  # the watches outlast a cluster without a leader
                revision = await self._catch_up(watchers)
                for each in filter(self._is_open, watchers):
                    if each.sent_revision == sent.get(each, 0) and each.started_after <= revision:
                        self._send_progress(each.id, revision)
            sent = {each: each.sent_revision for each in watchers}

    def send_events(self, watcher: Watcher, response: Composite[Any]) -> None:
        """Queue a watcher's response, and pause the watcher if the client lags."""
        self._queue(response)
        if self._is_lagging():
            self._paused.add(watcher)
            watcher.pause()

    def on_caught_up(self, watcher: Watcher) -> None:
        """Record that a watcher has reached the revision that a progress report waits for."""
        self._lagging.discard(watcher)
        if not self._lagging:
            self._has_caught_up.notify()

    def on_watch_error(self, watcher: Watcher, error: BaseException) -> None:
        """Handle an error from one watch.

        A permanent error cancels only that watch. A temporary error fails the whole gRPC stream.
        """
        if isinstance(error, Compacted):
            self._cancel(watcher.id, compact_revision=error.limit)
        elif isinstance(error, PermissionDenied):
            self.callers.report_denial(self._call, error.code or ErrorCode.PERMISSION_DENIED)
            self._cancel(watcher.id, reason=_denial_reason(error))
        elif isinstance(error, QuotaExceeded):
            self._cancel(watcher.id, reason=(error.code or ErrorCode.SHARE_EXCEEDED).message)
        elif isinstance(error, InternalError):
            self.fail(to_etcd_error(error))
        else:  # clients resume the watches of a failed stream, but never a cancelled watch
            self.fail(failed(TIMED_OUT))

    def fail(self, failure: CallFailed) -> None:
        """Stop all watches, and end the stream with an error."""
        self._failure = failure
        self.close()
        self._has_news.notify()

    def close(self) -> None:
        """Stop all watches, and drop their unsent responses."""
        for watcher in list(self._watchers.values()):
            self._remove(watcher)
        while self._unsent:
            self.pop_response()

    def _is_open(self, watcher: Watcher) -> bool:
        return self._watchers.get(watcher.id) is watcher

    def _is_lagging(self) -> bool:
        """Return whether the client is behind, and must get no more responses until it catches up.

        If only some of its watches paused, the others could keep them waiting for ever.
        """
        return self._is_sending and (
            bool(self._paused) or self._service.unsent_bytes > UNSENT_BYTES_MAX
        )

    def _queue(self, response: Composite[Any]) -> None:
        if not self._unsent:
            self._has_news.notify()
        self._unsent.append(response)
        self._service.unsent_bytes += response.size + RESPONSE_OVERHEAD_BYTES

    def _send(self, response: WatchResponse) -> None:
        if self._failure is None:  # a progress report would claim that the dropped events were sent
            self._queue(Composite(WatchResponse, response.SerializeToString()))

    def _send_progress(self, watch_id: int, revision: int) -> None:
        self._send(WatchResponse(header=self.view.header(revision), watch_id=watch_id))

    async def _create(self, request: WatchCreateRequest) -> None:
        # With a start revision, the current one only goes into the header and cannot skip events.
        allow_stale, revision = request.start_revision > 0, self.callers.revision
        try:
            revision = await self._service.recent_revision(allow_stale=allow_stale)
            if self.callers.login:
                start, end = watched_range(request)
                await self._service.read_revision(start, end, revision, allow_stale=allow_stale)
            lacks_previous = await self._service.lacks_previous_values(request, revision)
            reason = self._reason_to_reject(request)
        except PermissionDenied as error:
            await self.callers.report_denial(self._call, error.code or ErrorCode.PERMISSION_DENIED)
            reason, lacks_previous = _denial_reason(error), False
        response = WatchResponse(header=self.view.header(revision), created=True)
        if reason:
            response.watch_id, response.canceled = ALL_WATCHES, True
            response.cancel_reason = reason
            self._send(response)
            return
        if self._failure is not None:
            return
        watch_id = response.watch_id = request.watch_id or self._allocate_id()
        self._send(response)
        self._watchers[watch_id] = Watcher(
            self, watch_id, request, revision, lacks_previous=lacks_previous
        )
        self._service.shares.add(self._account, self._watchers[watch_id].size)

    def _reason_to_reject(self, request: WatchCreateRequest) -> str:
        if request.start_revision < 0:
            return COMPACTED.message
        end = request.range_end
        if end not in (b"", ranges.NO_END) and end <= (request.key or ranges.NO_END):
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watchers:
            return DUPLICATE_ID
        if not self._service.shares.allows(self._account, watch_bytes(*watched_range(request))):
            return ErrorCode.SHARE_EXCEEDED.message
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
                header=self.view.header(self.callers.revision),
                watch_id=watch_id,
                canceled=True,
                compact_revision=compact_revision,
                cancel_reason=reason,
            )
            self._send(response)

    def _remove(self, watcher: Watcher) -> None:
        del self._watchers[watcher.id]
        self._paused.discard(watcher)
        self._service.shares.add(self._account, -watcher.size)
        watcher.close()
        self.on_caught_up(watcher)

    async def _report_progress(self) -> None:
        """Answer a progress request by sending the store's current revision to the client.

        The response is held back until every watch on the stream has sent its events up to that
        revision. If later events were sent meanwhile and no single revision suits all watches, each
        watch gets a response of its own. A watch that starts in the future gets none.
        """
        revision = await self._catch_up(list(self._watchers.values()))
        # A client resumes after the last revision that it was sent, so that must never decrease.
        watchers = [each for each in self._watchers.values() if each.started_after <= revision]
        reports = {each.id: max(revision, each.sent_revision) for each in watchers}
        latest = max(reports.values(), default=revision)
        if len(watchers) == len(self._watchers) and all(each.after >= latest for each in watchers):
            reports = {ALL_WATCHES: latest}
        for watch_id, reported in reports.items():
            self._send_progress(watch_id, reported)

    async def _catch_up(self, watchers: list[Watcher]) -> int:
        """Return the store's current revision, once `watchers` have queued all events up to it."""
        async with self._progress_lock:
            revision = (await self.callers.clerk.call(read_changes())).revision
            for watcher in filter(self._is_open, watchers):
                if watcher.after < revision:
                    self._lagging.add(watcher)
                    watcher.catch_up(revision)
            if self._lagging:
                await self._has_caught_up.wait()
            return revision


def _denial_reason(error: PermissionDenied) -> str:
    """Format an error as gRPC for Go does. The Go client matches this text to log in again."""
    failure = to_etcd_error(error)
    code = failure.code.name.title().replace("_", "")
    return f"rpc error: code = {code} desc = {failure.message}"
