"""etcd's Watch service: many watches over one connection."""

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from typing import Any, Literal

from ....client.errors import Compacted, KvorumError, PermissionDenied, TooLarge
from ....kv.client import op
from ....kv.client.op import Item, Request, WithRevision
from ..calls import CallFailed, Context
from ..kv import ranges
from ..protobuf.etcdserverpb_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from ..protobuf.mvccpb_pb2 import Event, KeyValue
from .callers import CallerClerk
from .errors import PERMISSION_DENIED, TIMED_OUT, failed, failure_of
from .view import ClusterView

PROGRESS_S = 60.0
"""How often a quiet watch hears how far the store is, if its client wants that. etcd's ten minutes
are too long: no more history is kept, and a client goes on from what it has heard."""

WATCHES_MAX = 50_000
"""The most watches of a gateway, since a node limits its waiting reads."""

OF_CLERK_MAX = 8_000
"""The watches that one clerk serves; further ones get another clerk. A node limits the waiting
reads of a clerk, and a read may wait for a minute after its watch has ended."""

RESPONSES_MAX = 16
"""The most responses that wait for the client of one connection; then its watches pause."""

RECENT_S = 0.02
"""A new watch may take a revision of this age for the current one."""

TOGETHER_BYTES_MAX = 16_777_216
"""A watch that is behind gets events of several revisions in one response, up to so much."""

FRAGMENT_BYTES_MAX = 1_572_864
"""Where a client allows to split a response, no part is longer."""

FRAGMENT_OVERHEAD_BYTES, EVENT_OVERHEAD_BYTES = 128, 8
"""The bytes that a response, and each event in it, add to the keys and values."""

ALL_WATCHES = -1
"""The watch id of a response that concerns all watches of a stream."""

EMPTY_RANGE = "mvcc: watcher range is empty"
DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
TOO_MANY = f"a gateway has at most {WATCHES_MAX} watches"


class WaitingClerk:
    """A clerk whose reads wait for events; those of other calls are quick."""

    def __init__(self, clerk: CallerClerk) -> None:
        self.login = clerk.login
        self.clerk = clerk.another()
        self.begun = 0  # watches that this clerk has begun
        self.left = 0  # watches that have not ended yet


class WatchService:
    """Watch."""

    def __init__(
        self, clerk: CallerClerk, view: ClusterView, progress_s: float = PROGRESS_S
    ) -> None:
        self.clerk = clerk
        self.view = view
        self.progress_s = progress_s
        self.watches = 0
        self._waiting: dict[str, WaitingClerk] = {}  # by the logins of their users
        self._asked_at = float("-inf")

    async def watch(
        self, requests: AsyncIterator[WatchRequest], context: Context
    ) -> AsyncGenerator[WatchResponse, None]:
        """Begin and end watches as the client asks, and tell it all of their events."""
        stream = WatchStream(self)
        listening = asyncio.ensure_future(
            stream.listen(self.view.unless_leaderless(requests, context))
        )
        try:
            while True:
                response = await stream.responses.get()
                if isinstance(response, CallFailed):
                    raise response
                yield response
        finally:
            listening.cancel()
            stream.close()

    def begin(self) -> WaitingClerk:
        """The clerk for one more watch."""
        waiting = full = self._waiting.get(self.clerk.login)
        if waiting is None or waiting.begun >= OF_CLERK_MAX:
            waiting = self._waiting[self.clerk.login] = WaitingClerk(self.clerk)
            if full is not None:
                self._close_unless_used(full)
        waiting.begun += 1
        waiting.left += 1
        self.watches += 1
        return waiting

    def end(self, waiting: WaitingClerk) -> None:
        """A watch of this clerk has ended."""
        waiting.left -= 1
        self.watches -= 1
        if waiting.login and not waiting.left and self._waiting.get(waiting.login) is waiting:
            del self._waiting[waiting.login]  # the anonymous clerk stays: most calls use it
        if self._waiting.get(waiting.login) is not waiting:
            self._close_unless_used(waiting)

    def close(self) -> None:
        """There are no more watches."""
        for waiting in self._waiting.values():
            waiting.clerk.close()

    def _close_unless_used(self, waiting: WaitingClerk) -> None:
        if not waiting.left:
            waiting.clerk.close()

    async def recent_revision(self) -> int:
        """A recent revision of the store, never older than this gateway's last answer.

        Clients begin thousands of watches one after the other, and a member of etcd lags as well.
        """
        now_s = asyncio.get_running_loop().time()
        if now_s - self._asked_at > RECENT_S:
            await self.clerk.call(op.changes())
            self._asked_at = now_s
        return self.clerk.revision

    async def refusal(self, request: WatchCreateRequest, now: int) -> str:
        """Why this user may not watch that range, or nothing."""
        if self.clerk.login:
            try:
                await self.clerk.call(op.changes(*_range_of(request), now))
            except PermissionDenied:
                return PERMISSION_DENIED.sentence
        return ""


class WatchStream:
    """The watches of one connection."""

    def __init__(self, service: WatchService) -> None:
        self.service = service
        self.responses: asyncio.Queue[WatchResponse | CallFailed] = asyncio.Queue(RESPONSES_MAX)
        self._watches: dict[int, OneWatch] = {}
        self._next_id = 0

    async def listen(self, requests: AsyncIterator[WatchRequest]) -> None:
        """Do what the client asks, one after the other."""
        try:
            async for request in requests:
                kind = request.WhichOneof("request_union")
                if kind == "create_request":
                    await self._create(request.create_request)
                elif kind == "cancel_request":
                    await self._cancel(request.cancel_request.watch_id)
                elif kind == "progress_request":
                    await self._tell_progress()
        except CallFailed as failure:
            self.fail(failure)
        except KvorumError as error:
            self.fail(failure_of(error))

    def fail(self, failure: CallFailed) -> None:
        """End the connection, now."""
        while not self.responses.empty():
            self.responses.get_nowait()
        self.responses.put_nowait(failure)

    def forget(self, watch: "OneWatch") -> bool:
        """Forget a watch that has ended; False if it was forgotten already."""
        if self._watches.get(watch.watch_id) is not watch:
            return False
        del self._watches[watch.watch_id]
        self.service.end(watch.waiting)
        return True

    def close(self) -> None:
        """End all watches."""
        for watch in list(self._watches.values()):
            watch.end()
            self.forget(watch)

    async def _create(self, request: WatchCreateRequest) -> None:
        """Create a watch: it reports all changes after the revision of its first response."""
        now = await self.service.recent_revision()
        response = WatchResponse(header=self.service.view.header(now), created=True)
        reason = self._reason_against(request) or await self.service.refusal(request, now)
        if reason:
            response.watch_id, response.canceled = ALL_WATCHES, True
            response.cancel_reason = reason
            await self.responses.put(response)
            return
        response.watch_id = request.watch_id or self._free_id()
        await self.responses.put(response)
        after = max(0, request.start_revision - 1) if request.start_revision else now
        watch = OneWatch(self, response.watch_id, request, after)
        self._watches[watch.watch_id] = watch
        watch.begin()

    def _reason_against(self, request: WatchCreateRequest) -> str:
        end = request.range_end
        if end not in (b"", ranges.NO_END) and end <= (request.key or ranges.NO_END):
            return EMPTY_RANGE
        if request.watch_id in self._watches and request.watch_id:
            return DUPLICATE_ID
        return TOO_MANY if self.service.watches >= WATCHES_MAX else ""

    def _free_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _cancel(self, watch_id: int) -> None:
        watch = self._watches.get(watch_id)
        if watch is None:
            return
        watch.end()
        self.forget(watch)
        header = self.service.view.header(self.service.clerk.revision)
        await self.responses.put(WatchResponse(header=header, watch_id=watch_id, canceled=True))

    async def _tell_progress(self) -> None:
        """Promise that everything up to a revision was sent, once it was."""
        now, _ = await self.service.clerk.call(op.changes())
        await asyncio.gather(*(watch.catch_up(now) for watch in list(self._watches.values())))
        header = self.service.view.header(now)
        await self.responses.put(WatchResponse(header=header, watch_id=ALL_WATCHES))


class OneWatch:
    """A watch asks for the next events when its client has taken the last ones."""

    def __init__(
        self, stream: WatchStream, watch_id: int, request: WatchCreateRequest, after: int
    ) -> None:
        self.watch_id = watch_id
        self.waiting = stream.service.begin()
        self._stream = stream
        self._request = request
        self._range = _range_of(request)
        self._told = after  # everything up to here was sent
        self._has_sent = False  # since it was last asked whether to tell the progress
        self._telling = asyncio.Lock()
        self._running: asyncio.Future[None] | None = None

    def begin(self) -> None:
        """Tell events from now on."""
        self._running = asyncio.ensure_future(self._run())

    def end(self) -> None:
        """Tell nothing more."""
        if self._running is not None:
            self._running.cancel()

    async def catch_up(self, revision: int) -> None:
        """Return when everything up to that revision was sent, or the watch has ended."""
        try:
            while self._told < revision:
                await self._take(await self._call(self._ask("linearizable")))
        except KvorumError as error:
            await self._fail(error)
            self.end()

    async def _run(self) -> None:
        try:
            await self._tell_events()
        except KvorumError as error:
            await self._fail(error)

    async def _tell_events(self) -> None:
        loop, interval_s = asyncio.get_running_loop(), self._stream.service.progress_s
        progress_at = loop.time() + interval_s if self._request.progress_notify else math.inf
        news = self._wait()
        try:
            while True:
                left_s = None if progress_at == math.inf else max(0.0, progress_at - loop.time())
                done, _ = await asyncio.wait({news}, timeout=left_s)
                if done:
                    await self._take(news.result())
                    news = self._wait()
                if loop.time() >= progress_at:
                    await self._tell_progress()
                    progress_at = loop.time() + interval_s
        finally:
            news.cancel()

    async def _tell_progress(self) -> None:
        """Tell the client of a quiet watch up to which revision nothing has changed."""
        has_sent, self._has_sent = self._has_sent, False
        if has_sent:
            return
        now, _ = await self._stream.service.clerk.call(op.changes())
        await self.catch_up(now)
        if self._told == now and not self._has_sent:
            header = self._stream.service.view.header(now)
            await self._stream.responses.put(WatchResponse(header=header, watch_id=self.watch_id))

    def _ask(
        self, level: Literal["linearizable", "wait"], after: int | None = None
    ) -> Request[Any]:
        """The request for the next changes; with the level "wait" it waits until there is one."""
        filters = self._request.filters
        request: Request[Any] = op.changes(
            *self._range,
            self._told if after is None else after,
            previous=self._request.prev_kv,
            puts=WatchCreateRequest.NOPUT not in filters,
            deletes=WatchCreateRequest.NODELETE not in filters,
            consistency=level,
            timeout=math.inf if level == "wait" else None,
        )
        return request._replace(parse=None)  # etcd tells more of a key than Kvorum's events

    def _wait(self) -> asyncio.Future[WithRevision[Any]]:
        return self.waiting.clerk.submit(op.with_revision(self._ask("wait")))

    def _call(self, request: Request[Any]) -> asyncio.Future[WithRevision[Any]]:
        return self._stream.service.clerk.submit(op.with_revision(request))

    async def _take(self, found: WithRevision[Any]) -> None:
        """Send what was not sent yet; two questions may have overlapped."""
        async with self._telling:
            now, (told, changes) = found
            if told <= self._told:
                return
            events = [_event(*change) for change in changes if change[0] > self._told]
            size = sum(event.ByteSize() for event in events)
            while told < now and size < TOGETHER_BYTES_MAX:
                now, (told, changes) = await self._call(self._ask("linearizable", told))
                more = [_event(*change) for change in changes]
                size += sum(event.ByteSize() for event in more)
                events += more
            if events:
                await self._send(events, told)
            self._told = told

    async def _send(self, events: list[Event], revision: int) -> None:
        self._has_sent = True
        parts = list(_fragments(events)) if self._request.fragment else [events]
        header = self._stream.service.view.header(revision)
        for place, part in enumerate(parts, 1):
            await self._stream.responses.put(
                WatchResponse(
                    header=header,
                    watch_id=self.watch_id,
                    events=part,
                    fragment=place < len(parts),
                )
            )

    async def _fail(self, error: KvorumError) -> None:
        """Say why the watch has ended, once."""
        if not self._stream.forget(self):
            return
        if not isinstance(error, Compacted | PermissionDenied | TooLarge):
            # Clients resume the watches of a stream that has failed, but never a cancelled watch.
            self._stream.fail(failed(TIMED_OUT))
            return
        service = self._stream.service
        response = WatchResponse(
            header=service.view.header(service.clerk.revision),
            watch_id=self.watch_id,
            canceled=True,
        )
        if isinstance(error, Compacted):
            response.compact_revision = error.limit
        else:
            response.cancel_reason = str(error)
        await self._stream.responses.put(response)


def _range_of(request: WatchCreateRequest) -> tuple[bytes, bytes]:
    return ranges.bounds(request.key or ranges.NO_END, request.range_end)


def _fragments(events: list[Event]) -> Iterator[list[Event]]:
    """As many events together as one response may have."""
    part: list[Event] = []
    size = 0
    for event in events:
        length = event.ByteSize()
        if part and size + length > FRAGMENT_BYTES_MAX - FRAGMENT_OVERHEAD_BYTES:
            yield part
            part, size = [], 0
        part.append(event)
        size += length + EVENT_OVERHEAD_BYTES
    yield part


def _event(
    revision: int, key: bytes, record: tuple[Any, ...] | None, before: tuple[Any, ...] | None
) -> Event:
    previous = None if before is None else _key_value(key, before)
    if record is None:
        deleted = KeyValue(key=key, mod_revision=revision)
        return Event(type=Event.DELETE, kv=deleted, prev_kv=previous)
    return Event(type=Event.PUT, kv=_key_value(key, record), prev_kv=previous)


def _key_value(key: bytes, record: tuple[Any, ...]) -> KeyValue:
    create_revision, mod_revision, version, value, expiry = record
    lease = max(0, expiry)
    return ranges.key_value(Item(key, value, version, create_revision, mod_revision, lease))
