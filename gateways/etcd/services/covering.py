"""Serves many disjoint watched key ranges from one Kvorum watch that covers them all.

Normally each range has a *feed*: a Kvorum watch of its own, shared by the etcd clients that watch
that range. A watch costs one long-poll request per batch of events. When writes are spread over
many ranges, that is one request per write, whereas a covering watch fetches them all with one.

A covering watch is only an optimization, and uses the same credentials as its feeds. If it fails,
or reads too many events that nobody watches, the feeds go back to their own watches. A feed also
goes back when its range has had no events for a while.
"""

import asyncio
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple, Protocol

from ....client import AsyncClerk, AsyncWatch, Event, KvorumError, op
from .callers import Callers

CREDIT_MAX = 100.0
"""How many long polls' worth of work a covering watch may waste before it is given up."""

EVENTS_PER_POLL, BYTES_PER_POLL = 20, 65_536
"""How many unwatched events, or how many bytes of their values, cost as much as one long poll."""

RETRY_S = 30.0
"""How long feeds keep their own watches after a covering watch was given up."""

QUIET_S = 10.0
"""A feed resumes its own watch after a whole interval of this length without events.

A quiet range then does not depend on a covering watch that other ranges may overload.
"""


class Subscription(NamedTuple):
    """The properties that etcd watchers must have in common to share one Kvorum watch (`Feed`)."""

    login: str
    start: bytes
    end: bytes
    previous: bool
    puts: bool
    deletes: bool
    progress_s: float | None

    def watch(self, clerk: AsyncClerk, after: int) -> AsyncWatch:
        """Start a Kvorum watch for the events after a revision."""
        return clerk.watch(
            start=self.start,
            end=self.end,
            after=after,
            previous=self.previous,
            puts=self.puts,
            deletes=self.deletes,
            progress=self.progress_s,
            large_revisions=False,
        )


class Member(Protocol):
    """One of the feeds that share a `CoveringWatch`, a single watch over all their key ranges.

    A feed delivers the events of one key range to the etcd clients that watch it.

    Attributes:
        subscription: The feed's key range, credentials and watch options.
        after: The revision up to which the feed has delivered all events.
    """

    subscription: Subscription
    after: int

    def on_events(self, events: list[Event], revision: int) -> None:
        """Pass new events in this object's key range on to its etcd watchers.

        After this call, the range has no unreported events up to and including `revision`.
        """

    def resume(self, after: int) -> None:
        """Leave the shared watch, and start a dedicated watch for this feed's key range.

        All of the range's events up to revision `after` have already been published.
        """


class CoveringWatch:
    """One Kvorum watch that serves several key ranges by watching a range that spans them all.

    Each range belongs to a feed: a group of etcd watchers with the same range, user and options.
    The feeds served here differ only in their ranges.

    Args:
        callers: Provides the Kvorum client.
        first: The first feed to serve.
        on_end: Called when this object is no longer needed, so that another may be created.
    """

    def __init__(self, callers: Callers, first: Member, on_end: Callable[[], object]) -> None:
        self._callers, self._on_end = callers, on_end
        self._subscription = first.subscription  # its range grows to cover every member's
        self._members = [first]  # in key order
        self._starts = [first.subscription.start]
        self._awaited: dict[Member, int] = {}  # the revisions of requested progress reports
        self._active = {first}  # the members that have had events in the current `QUIET_S`
        self._revision = first.after
        self._watch: AsyncWatch | None = None
        self._credit = CREDIT_MAX
        self._task = asyncio.create_task(self._run())
        asyncio.get_running_loop().call_later(QUIET_S, self._release_quiet_members)

    @property
    def revision(self) -> int:
        """The revision up to which events have been read for every key range of this watch."""
        self._update_revision()
        return self._revision

    def add(self, feed: Member) -> bool:
        """Start serving a feed (the shared event stream of one key range) from this watch.

        Return False if the feed is behind this watch's revision, if its range overlaps another
        feed's, or if this watch has stopped. As an exception, a feed that lies within a wider
        feed's range may replace that feed, which goes back to a watch of its own.
        """
        self._update_revision()
        if not self._members or feed.after < self._revision:
            return False
        start, end = feed.subscription.start, feed.subscription.end
        index = bisect_right(self._starts, start)
        if index < len(self._starts) and _is_below(self._starts[index], end):
            return False
        if index and _is_below(start, self._members[index - 1].subscription.end):
            wider = self._members[index - 1]
            if not end or not _is_below(end, wider.subscription.end):
                return False
            index -= 1  # otherwise one wide range would keep out all the ranges within it
            self._discard(index).resume(self._revision)
        self._members.insert(index, feed)
        self._starts.insert(index, start)
        self._active.add(feed)
        self._cover_members()
        return True

    def remove(self, feed: Member) -> None:
        """Stop sending events to `feed`, a group of etcd watchers of one key range.

        The shared watch ends when its last feed is removed.
        """
        self._discard(bisect_right(self._starts, feed.subscription.start) - 1)
        if not self._members:
            self._task.cancel()
            self._on_end()

    def request_progress(self, feed: Member, revision: int) -> None:
        """Request a progress report for `feed`, one of the subscribers that share this watch.

        Once the watch has reached `revision`, the feed's `on_events` is called even if it has no
        new events.
        """
        revision = self._awaited[feed] = max(revision, feed.after)
        if self._watch is not None:
            self._watch.request_progress(revision)

    def _discard(self, index: int) -> Member:
        del self._starts[index]
        self._awaited.pop(self._members[index], None)
        return self._members.pop(index)

    def _release_quiet_members(self) -> None:
        self._update_revision()
        for feed in [feed for feed in self._members if feed not in self._active]:
            self.remove(feed)
            feed.resume(self._revision)
        self._active.clear()
        if self._members:
            asyncio.get_running_loop().call_later(QUIET_S, self._release_quiet_members)

    def _update_revision(self) -> None:
        if self._watch is not None:  # it also advances while there are no events
            self._revision = max(self._revision, self._watch.revision)

    def _cover_members(self) -> None:
        start, end, current = (
            self._starts[0],
            self._members[-1].subscription.end,
            self._subscription,
        )
        if start < current.start or (current.end and _is_below(current.end, end)):
            self._subscription = current._replace(start=start, end=end)
            if self._watch is not None:
                self._watch.close()  # `_run` opens the next one
                self._watch = None

    async def _run(self) -> None:
        with (
            self._callers.watch_clerk(self._subscription.login) as clerk,
            suppress(KvorumError, op.LargeRevision),  # left to the feeds' own watches
        ):
            while self._members and self._credit > 0:
                await self._follow(clerk)
        if self._members:
            self._update_revision()
            while self._members:
                self._discard(-1).resume(self._revision)
            asyncio.get_running_loop().call_later(RETRY_S, self._on_end)

    async def _follow(self, clerk: AsyncClerk) -> None:
        """Run the shared Kvorum watch, and pass each event to the feed that watches its key.

        Return when the watched range changes, no feeds are left, or the watch has wasted too much
        work on keys that nobody watches.
        """
        watch = self._watch = self._subscription.watch(clerk, self._revision)
        async with watch:
            if self._awaited:
                watch.request_progress(max(self._awaited.values()))
            while watch is self._watch and self._members and self._credit > 0:
                events = await watch.poll_batch()
                if watch is self._watch:
                    self._distribute(events, watch.revision)

    def _distribute(self, events: list[Event], revision: int) -> None:
        batches = defaultdict[Member, list[Event]](list)
        cost = 1.0  # in long polls
        for event in events:
            feed = self._member_for(event.key)
            if feed is None:
                cost += 1 / EVENTS_PER_POLL + len(event.value or b"") / BYTES_PER_POLL
            elif event.revision > feed.after:
                batches[feed].append(event)
        self._active.update(batches)
        for feed in [feed for feed, awaited in self._awaited.items() if awaited <= revision]:
            del self._awaited[feed]
            batches.setdefault(feed, [])
        self._credit = min(CREDIT_MAX, self._credit + len(batches) - cost)
        for feed, batch in batches.items():
            feed.on_events(batch, revision)

    def _member_for(self, key: bytes) -> Member | None:
        index = bisect_right(self._starts, key)
        if index and _is_below(key, self._members[index - 1].subscription.end):
            return self._members[index - 1]
        return None


def _is_below(key: bytes, end: bytes) -> bool:
    return not end or key < end
