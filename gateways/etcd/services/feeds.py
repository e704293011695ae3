"""Reads and encodes the events of a key range once, for all etcd watchers of that range.

A feed is one Kvorum watch and the etcd watchers that it serves. A watcher that starts at an old
revision, or whose client has fallen behind, gets a private feed until it has caught up with the
shared one. When there are many feeds, those that are receiving events share a single Kvorum watch
that spans all of their ranges (`CoveringWatch`).
"""

import asyncio
import math
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Literal, NamedTuple, Protocol, TypeVar

from ....client import (
    PAGE_BYTES,
    AsyncClerk,
    AsyncWatch,
    Compacted,
    Event,
    KvorumError,
    Request,
    op,
)
from ..calls import CallFailed
from ..composite import encode_events
from ..spool import Chunk, Spool
from .callers import Callers
from .covering import CoveringWatch, Subscription
from .view import ClusterView

Data = TypeVar("Data", bytes, bytes | Chunk)

BACKLOG_EVENTS_MAX, BACKLOG_BYTES_MAX = 1_000, 16_777_216
"""The event limit and the byte limit for one response to a watch that is catching up."""

FRAGMENT_BYTES_MAX = 1_572_864 - 128
"""The most bytes of events in one fragment of a watch response: 1.5 MiB, less room for a header."""

SPOOLED_BYTES_MIN = 65_536
"""Encoded events of at least this size go into the `Spool`, which may move them to disk."""

COVERED_FEEDS_MIN = 16
"""With fewer feeds than this, each keeps its own watch."""


class Batch(NamedTuple):
    """The encoded watch events of one or more complete revisions, or only a progress report.

    Attributes:
        first_revision: The revision of the first event, or 0 if there is none.
        revision: The batch contains all events up to this revision.
        header: A serialized WatchResponse that has only its header.
        parts: The serialized events.
    """

    first_revision: int
    revision: int
    header: bytes
    parts: Sequence[bytes | Chunk]


class Subscriber(Protocol):
    """The interface through which a watcher receives events from a shared watch (`Feed`).

    Attributes:
        subscription: The key range, login and options of the watch.
        after: The revision up to which the watcher has received all events.
        wanted_revision: The revision that the watcher must reach before the client's progress
            request can be answered, or 0 if there is no such request.
        feed: The feed that serves the watcher, if any.
    """

    subscription: Subscription
    after: int
    wanted_revision: int
    feed: "Feed | None"

    def on_batch(self, batch: Batch) -> None:
        """Deliver the next batch of events to the watcher.

        The watcher must set `self.after`, the last revision it has received, to the batch's
        revision.
        """

    def on_error(self, error: KvorumError | CallFailed) -> None:
        """End the watch with an error. The watcher receives no further events."""


class Feeds:
    """Groups etcd watchers into feeds. The watchers of a feed share one Kvorum watch.

    Attributes:
        callers: Provides the Kvorum clients.
        view: Provides the response headers.
        spool: Buffers large batches of events until they have been sent to all watchers.
    """

    def __init__(self, callers: Callers, view: ClusterView, spool: Spool) -> None:
        self.callers, self.view, self.spool = callers, view, spool
        self._by_position: dict[tuple[Subscription, int], Feed] = {}
        self._live: dict[Subscription, Feed] = {}  # the feeds that have reached the present
        self._covers: dict[Subscription, CoveringWatch] = {}  # by subscription without a range

    def attach(self, watcher: Subscriber) -> None:
        """Start delivering the events after revision `watcher.after` to an etcd watcher.

        Watchers of the same range share one underlying Kvorum watch where possible.
        """
        subscription, after = watcher.subscription, watcher.after
        feed = self._live.get(subscription)
        if feed is None or feed.read_revision > after:
            feed = self._by_position.get((subscription, after))
        if feed is None or feed.read_revision > after:
            feed = Feed(self, subscription, after)
            self._register(feed, is_live=after == self.callers.revision)
        feed.watchers[watcher] = None
        watcher.feed = feed
        if watcher.wanted_revision > after:
            feed.request_progress(watcher.wanted_revision)

    def detach(self, watcher: Subscriber) -> None:
        """Stop delivering events to a watcher. Does nothing if it is not attached."""
        feed, watcher.feed = watcher.feed, None
        if feed is not None:
            del feed.watchers[watcher]
            if not feed.watchers:
                self.close(feed)

    def publish(self, feed: "Feed", batch: Batch, *, is_live: bool, is_last: bool) -> None:
        """Deliver a batch of events to the watchers of a shared watch (feed).

        If the feed has caught up with another one for the same range, move its watchers there.

        Args:
            feed: The feed that has read the batch.
            batch: The events after `feed.after`.
            is_live: Whether the batch reaches the store's latest known revision.
            is_last: Whether the feed cannot continue, so that its watchers need another.
        """
        self._unregister_position(feed)
        feed.after = batch.revision
        twin = self._by_position.get((feed.subscription, feed.after))
        is_duplicate = twin is not None and twin.read_revision == feed.after
        if not is_duplicate:
            self._register(feed, is_live=is_live)
        for watcher in list(feed.watchers):
            if watcher.feed is not feed or watcher.after > batch.revision:
                continue
            if not batch.parts or watcher.after < batch.first_revision:
                watcher.on_batch(batch)
            elif watcher.after < batch.revision:  # it starts in the middle of this batch
                self.detach(watcher)
                self.attach(watcher)
        live = self._live.get(feed.subscription, feed)
        can_join_live = live is not feed and live.read_revision <= feed.after
        if is_last or is_duplicate or can_join_live:
            for watcher in self.close(feed):
                self.attach(watcher)

    def cover(self, feed: "Feed") -> CoveringWatch | None:
        """Serve a feed (a group of identical etcd watchers) from a watch on a wider key range.

        Many feeds can then share one Kvorum watch. Return that watch, or None if the feed needs its
        own.
        """
        if len(self._by_position) < COVERED_FEEDS_MIN or feed.subscription.progress_s:
            return None
        key = feed.subscription._replace(start=b"", end=b"")
        if key in self._covers:
            return self._covers[key] if self._covers[key].add(feed) else None
        if self._live.get(feed.subscription) is feed:
            self._covers[key] = CoveringWatch(self.callers, feed, partial(self._covers.pop, key))
        return self._covers.get(key)

    def fail(self, feed: "Feed", error: KvorumError | CallFailed) -> None:
        """Close a shared watch (feed) that has failed, and report the error to its watchers.

        After a compaction error, the watchers that need no compacted events are moved to another
        feed.
        """
        watchers = self.close(feed)
        first_available = error.limit if isinstance(error, Compacted) else float("inf")
        for watcher in watchers:
            if watcher.after + 1 >= first_available:
                self.attach(watcher)
        for watcher in watchers:
            if watcher.after + 1 < first_available:
                watcher.on_error(error)

    def close(self, feed: "Feed") -> list[Subscriber]:
        """Stop a shared watch (feed), and return the watchers that it served."""
        self._unregister_position(feed)
        if self._live.get(feed.subscription) is feed:
            del self._live[feed.subscription]
        feed.stop()
        watchers, feed.watchers = list(feed.watchers), {}
        for watcher in watchers:
            watcher.feed = None
        return watchers

    def _register(self, feed: "Feed", *, is_live: bool) -> None:
        if is_live:
            self._live.setdefault(feed.subscription, feed)
        self._by_position[feed.subscription, feed.after] = feed

    def _unregister_position(self, feed: "Feed") -> None:
        if self._by_position.get((feed.subscription, feed.after)) is feed:
            del self._by_position[feed.subscription, feed.after]


class Feed:
    """One Kvorum watch on a key range, shared by many etcd watchers.

    Each event is encoded only once for all of them.

    Attributes:
        subscription: The key range, login and options of the watch.
        after: All events up to this revision have been passed to the watchers.
        watchers: The etcd watchers that share this feed, as an ordered set.
    """

    def __init__(self, feeds: Feeds, subscription: Subscription, after: int) -> None:
        self.subscription = subscription
        self.after = after
        self.watchers: dict[Subscriber, None] = {}
        self._feeds = feeds
        self._watch: AsyncWatch | None = None
        self._cover: CoveringWatch | None = None  # set while it replaces `_watch`
        self._wanted_revision = 0
        self._resumed_after = 0  # the store has reached it, even if a new clerk has not seen that
        self._task = asyncio.create_task(self._run(after))

    @property
    def read_revision(self) -> int:
        """The last revision that this shared watch (feed) has read from the cluster.

        A watcher that needs earlier events cannot join the feed.
        """
        source = self._cover or self._watch
        return max(self.after, source.revision) if source else self.after

    def request_progress(self, revision: int) -> None:
        """Ask this shared watch to notify its watchers once it has read up to `revision`.

        If there are no events, the watchers get an empty batch.
        """
        if revision > self._wanted_revision:
            self._wanted_revision = revision
            if self._watch is not None:
                self._watch.request_progress(revision)
            elif self._cover is not None:
                self._cover.request_progress(self, revision)

    def on_events(self, events: list[Event], revision: int) -> None:
        """Send this feed's watchers the events from a wider watch that several feeds share."""
        if self._cover is not None:  # publishing to another feed may have closed this one
            try:
                self._publish(events, revision, is_live=True, is_last=False)
            except CallFailed as error:
                self._feeds.fail(self, error)

    def resume(self, after: int) -> None:
        """Go back to a dedicated watch for this key range, starting after revision `after`.

        Until now, the events came from a wider watch that is shared with other key ranges.
        """
        self._cover, self._resumed_after = None, max(after, self.after)
        self._task = asyncio.create_task(self._run(self._resumed_after))

    def stop(self) -> None:
        """Stop watching for changes."""
        self._task.cancel()
        if self._cover is not None:
            self._cover.remove(self)
            self._cover = None

    async def _run(self, after: int) -> None:
        with self._feeds.callers.watch_clerk(self.subscription.login) as clerk:
            try:
                watch = self._watch = self.subscription.watch(clerk, after)
                async with watch:
                    if self._wanted_revision:
                        watch.request_progress(self._wanted_revision)
                    while self.watchers and self._cover is None:
                        await self._publish_next(clerk, watch)
                self._watch = None
            except (KvorumError, CallFailed) as error:
                self._feeds.fail(self, error)

    async def _publish_next(self, clerk: AsyncClerk, watch: AsyncWatch) -> None:
        try:
            events = [event for event in await watch.poll_batch() if event.key]
        except op.LargeRevision as large:
            batch = await self._read_large_revision(clerk, max(large.after, watch.revision))
            self._feeds.publish(self, batch, is_live=False, is_last=True)
            return
        revision = watch.revision
        if not events and revision > max(clerk.revision, self._resumed_after):
            return  # the watch starts in the future, so it has no progress to report
        if len(events) < BACKLOG_EVENTS_MAX and _size(events) >= PAGE_BYTES:
            revision = await self._add_backlog(clerk, events, revision)
        is_live, is_last = revision >= clerk.revision, revision != watch.revision
        self._publish(events, revision, is_live=is_live, is_last=is_last)
        if events and self.watchers and self._wanted_revision <= revision:
            self._cover = self._feeds.cover(self)

    def _publish(self, events: list[Event], revision: int, *, is_live: bool, is_last: bool) -> None:
        first_revision = events[0].revision if events else 0
        batch = self._batch(first_revision, revision, self._encode(events, SPOOLED_BYTES_MIN))
        self._feeds.publish(self, batch, is_live=is_live, is_last=is_last)

    async def _add_backlog(self, clerk: AsyncClerk, events: list[Event], revision: int) -> int:
        """Append the events after `revision` to `events`, and return the last revision read.

        Reading stops at the latest revision that `clerk` has seen, or once `events` has reached
        `BACKLOG_EVENTS_MAX` events or `BACKLOG_BYTES_MAX` bytes.
        """
        size, latest = _size(events), clerk.revision
        with suppress(Compacted, op.LargeRevision):  # the next watch reports it, after these events
            while (
                revision < latest and len(events) < BACKLOG_EVENTS_MAX and size < BACKLOG_BYTES_MAX
            ):
                revision, more = await clerk.call(self._changes(revision))
                events += more
                size += _size(more)
        return revision

    async def _read_large_revision(self, clerk: AsyncClerk, revision: int) -> Batch:
        """Read the events of the first revision after `revision`, when they do not fit in one page.

        They are read page by page, so that other calls can run in between.
        """
        parts: list[bytes | Chunk] = []
        first_revision = offset = 0
        is_admitted = False
        async with AsyncExitStack() as stack:
            while True:
                # As for the watch itself, any node may respond and there is no timeout.
                request = self._changes(revision, "wait" if offset else "linearizable", math.inf)
                revision, events, offset = await clerk.call(op.changes_page(request, offset))
                if events and not parts:
                    first_revision = events[0].revision
                elif events and not is_admitted:  # a single large value need not wait for its turn
                    is_admitted = True
                    await stack.enter_async_context(self._feeds.spool.admission())
                parts += self._encode(events, 0)
                if not offset:
                    return self._batch(first_revision, revision, parts)

    def _changes(
        self,
        after: int,
        consistency: Literal["linearizable", "wait"] = "linearizable",
        timeout_s: float | None = None,
    ) -> Request[op.WatchResponse[bytes]]:
        _, start, end, previous, puts, deletes, _ = self.subscription
        return op.changes(
            start,
            end,
            after,
            previous=previous,
            puts=puts,
            deletes=deletes,
            large_revisions=False,
            consistency=consistency,
            timeout=timeout_s,
        )

    def _encode(self, events: list[Event], spooled_bytes_min: int) -> list[bytes | Chunk]:
        parts: list[bytes | Chunk] = []
        for group in fragments(encode_events(events)) if events else ():
            data = b"".join(group)
            parts.append(self._feeds.spool.store(data) if len(data) >= spooled_bytes_min else data)
        return parts

    def _batch(self, first_revision: int, revision: int, parts: list[bytes | Chunk]) -> Batch:
        return Batch(first_revision, revision, self._feeds.view.encoded_header(revision), parts)


def fragments(parts: Sequence[Data]) -> Iterator[Sequence[Data]]:
    """Split serialized events into groups of at most FRAGMENT_BYTES_MAX bytes.

    A part that exceeds the limit forms a group of its own.
    """
    start = size = 0
    if sum(map(len, parts)) > FRAGMENT_BYTES_MAX:
        for index, length in enumerate(map(len, parts)):
            if index > start and size + length > FRAGMENT_BYTES_MAX:
                yield parts[start:index]
                start, size = index, 0
            size += length
    yield parts[start:]


def _size(events: list[Event]) -> int:
    """Return the total size of the keys and values in some events."""
    return sum(
        [
            len(key)
            + len(value or b"")
            + (len(previous.key) + len(previous.value) if previous else 0)
            for key, value, _, _, previous, _, _, _ in events
        ]
    )
