"""A watch as its client sees it: the same question again and again, from where the answer ended.

A progress mark takes reads that do not wait: one for the revision of the store, and others for the
changes up to it. The waiting read stays on its way meanwhile, or each mark would leave one behind
at the node. So two answers may hold the same events, and the watch drops those that it has.
"""

import math
from collections import deque
from functools import partial

from ..commands.watch import NOW
from .op import Event, Request, Text, WatchResponse, changes, range_of, value_of


class Watching:
    """All that is changed in a range, in order, none twice, whichever server answers."""

    def __init__(  # noqa: PLR0913 - each is a choice of the caller's
        self,
        prefix: Text | None = None,
        first: Text = b"",
        last: Text = b"",
        *,
        key: Text | None = None,
        after: int | None = None,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress: float | None = None,
    ) -> None:
        """One key, the keys with a prefix, or those from `first` up to `last`; by default: all.

        What was changed after that revision, or from now on; with the previous values, if wanted,
        and with a progress mark after `progress` seconds without an event.
        """
        if key is not None:
            if prefix is not None or first or last:
                raise ValueError("a watch takes a key, a prefix or a range, and only one of them")
            first, last = key, value_of(key) + b"\0"
        if progress is not None and not progress > 0:
            raise ValueError("progress is a number of seconds above 0")
        self.events: deque[Event] = deque()  # of two answers at most; the program takes them
        self.mark_at = math.inf  # when to ask for a progress mark
        self._changes = partial(
            changes, *range_of(prefix, first, last), previous=previous, puts=puts, deletes=deletes
        )
        self.after = NOW if after is None else after  # all is heard up to this revision
        self._progress_s = progress or math.inf
        self._waiting: Request[WatchResponse] | None = None
        self._for_mark: Request[WatchResponse] | None = None
        self._is_mark_wanted = False
        self._mark_revision = 0  # the next mark names at least this one; 0: not known
        self._is_forgotten = False  # only the waiting read can still tell what was changed

    @property
    def is_begun(self) -> bool:
        """Whether the revision is known after which all is told."""
        return self.after != NOW

    @property
    def is_plain(self) -> bool:
        """Whether `next` and `take` are enough: no question is on its way, and no mark is due."""
        is_busy = self._waiting or self._for_mark or self._is_mark_wanted or self._mark_revision
        return not is_busy and self._progress_s == math.inf

    @property
    def revision(self) -> int:
        """The program has taken all events up to this revision; 0 before the watch has begun."""
        if self.events and not self.events[0].is_progress:
            return self.events[0].revision - 1
        if self.events:
            return self.events[0].revision
        return self.after if self.is_begun else 0

    def next(self) -> Request[WatchResponse]:
        """What asks for the next events; the first one of a watch from now on only for the time."""
        if self.after == NOW:
            return self._changes(NOW)
        return self._changes(self.after, level="wait", timeout=math.inf)

    def take(self, news: WatchResponse) -> list[Event]:
        """The events of an answer that no other answer had."""
        after, events = self.after, news.events
        if news.revision > after or after == NOW:
            self.after = news.revision
        if events and events[0].revision <= after:
            return [event for event in events if event.revision > after]
        return events

    def want_mark(self) -> None:
        """A mark shall follow all changes that are done by now."""
        self._is_mark_wanted = True

    def questions(self, now: float) -> list[Request[WatchResponse]]:
        """What to ask, now that the program has taken all events and waits for more."""
        found = []
        if self._waiting is None:
            self._waiting = self.next()
            found.append(self._waiting)
        if self._for_mark is None and self.after != NOW and not self._is_forgotten:
            self._for_mark = self._question_for_mark(now)
            if self._for_mark is not None:
                self.mark_at = math.inf
                found.append(self._for_mark)
        return found

    def on_answer(self, question: Request[WatchResponse], news: WatchResponse) -> None:
        """Add the answer's events to `events`, and a progress mark if one is complete."""
        if question is self._waiting:
            self._waiting, self._is_forgotten = None, False
            self.events += self.take(news)
            if self.events:
                self.mark_at = math.inf
            return
        self._for_mark = None
        if self._mark_revision:
            self.events += self.take(news)
        else:
            self._mark_revision = news.revision
        if self.after >= self._mark_revision:
            self._mark_revision = 0
            self.events.append(Event(b"", None, self.after, 0, None))

    def on_compacted(self, question: Request[WatchResponse], oldest: int) -> bool:
        """The revision of a question is forgotten; False if that ends the watch."""
        if question is self._waiting:
            self._waiting = None
            return oldest <= self.after + 1
        self._for_mark, self._is_forgotten = None, oldest > self.after + 1
        return True

    def _question_for_mark(self, now: float) -> Request[WatchResponse] | None:
        if self._mark_revision:
            return self._changes(self.after, timeout=math.inf)
        if self._is_mark_wanted or now >= self.mark_at:
            self._is_mark_wanted = False
            return self._changes(NOW, timeout=math.inf)
        if self.mark_at == math.inf:
            self.mark_at = now + self._progress_s
        return None
