"""The client's watch loop: repeated long-poll reads, each resuming where the last one ended.

As in etcd, a progress notification tells the caller that all changes up to a revision have been
delivered. To produce one, the loop reads the current revision and then the changes up to it, while
the long poll stays in flight. An event can therefore arrive twice, and the loop drops the
duplicate.
"""

import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from ..commands.watch import ESTABLISHED, NOW, Changes
from .op import Event, Request, Text, WatchResponse, changes, key_range, to_bytes

WatchRequest = Request[WatchResponse]

Position = tuple[bytes, bytes, int]
"""A key range, and the revision up to which its events have been delivered."""


class WatchLoop:
    """The client-side state of one watch. It delivers each event exactly once and in order.

    It does no I/O. The caller sends what `requests` returns, reports the results with `on_response`
    and `on_compacted`, and consumes `events`. The arguments are those of `Clerk.watch`.

    Attributes:
        events: The received events that the application has not consumed yet.
        after: The revision up to which all events have been received.
        progress_at: When the next periodic progress notification is due.
        progress_s: The interval between those notifications, in seconds.
    """

    def __init__(  # noqa: PLR0913
        self,
        prefix: Text | None = None,
        *,
        key: Text | None = None,
        start: Text = b"",
        end: Text = b"",
        after: int | None = None,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress: float | None = None,
        large_revisions: bool = True,
    ) -> None:
        if key is not None:
            if prefix is not None or start or end:
                raise ValueError("watch either a key, a prefix or a range, not several")
            start, end = key, to_bytes(key) + b"\0"
        if progress is not None and not progress > 0:
            raise ValueError(f"progress must be a positive number of seconds, not {progress}")
        self.range = key_range(prefix, start, end)
        self.events: deque[Event] = deque()
        self.after = NOW if after is None else after
        self.progress_at = math.inf
        self._options: dict[str, Any] = {
            "previous": previous,
            "puts": puts,
            "deletes": deletes,
            "large_revisions": large_revisions,
        }
        self._changes: Callable[..., WatchRequest] = partial(changes, *self.range, **self._options)
        self._poll_template = self._changes(consistency="wait", timeout=math.inf)
        self.progress_s = progress or math.inf
        self._waiting_request: WatchRequest | None = None
        self._progress_request: WatchRequest | None = None
        self.is_progress_requested = False
        self._requested_revision = 0  # from request_progress, which any thread may call
        self._progress_revision = 0  # the next notification must reach it; 0 if not yet known
        self._is_established = False  # a server has accepted the starting revision
        self._is_compacted = False  # only the waiting read can still report what changed

    @property
    def has_started(self) -> bool:
        """Whether the revision that the watch starts from is known.

        A watch that starts from "now" must first learn the current revision from a server.
        """
        return self.after != NOW

    @property
    def is_simple(self) -> bool:
        """Whether the caller may use the fast path, `next` and `take`, to get this watch's events.

        The fast path only sends one long poll after another. It requires that the watch knows its
        start revision, has no request in flight, and needs no progress notifications.
        """
        in_flight = self._waiting_request or self._progress_request
        needs_progress = (
            self.is_progress_requested or self._requested_revision or self._progress_revision
        )
        return (
            self.after != NOW and not (in_flight or needs_progress) and self.progress_s == math.inf
        )

    @property
    def revision(self) -> int:
        """The revision up to which all events have been consumed; 0 before the watch starts."""
        if self.events and not self.events[0].is_progress:
            return self.events[0].revision - 1
        if self.events:
            return self.events[0].revision
        return self.after if self.has_started else 0

    @property
    def positions(self) -> list[Position]:
        """Where to resume this watch, as `[(start, end, last consumed revision)]`.

        The list has one item here. A watch on a sharded space can return several.
        """
        return [(*self.range, self.revision if self.has_started else NOW)]

    checkpoint = positions

    def for_range(self, start: bytes, end: bytes, after: int) -> "WatchLoop":
        """Return a copy of this watch that covers `[start, end)` and starts after revision `after`.

        The copy keeps the event filters, but produces no periodic progress notifications.
        """
        return WatchLoop(start=start, end=end, after=after, **self._options)

    def next(self) -> WatchRequest:
        """Return the watch's next request.

        This is normally a long poll for new events. If the watch has no starting revision yet, the
        request reads the store's current revision instead.
        """
        if self.after == NOW:
            return self._changes(NOW)
        start, end, _, options, *_ = self._poll_template.command
        options |= ESTABLISHED * self._is_established
        return Request(Changes(start, end, self.after, options), *self._poll_template[1:])

    def take(self, response: WatchResponse) -> list[Event]:
        """Return the new events in a response, and move the watch past the response's revision.

        Events that an earlier response already contained are left out.
        """
        after, events, self._is_established = self.after, response.events, True
        if response.revision > after or after == NOW:
            self.after = response.revision
        if events and events[0].revision <= after:
            return [event for event in events if event.revision > after]
        return events

    def request_progress(self, revision: int = 0) -> None:
        """Request a progress notification, to be delivered once the watch has reached `revision`.

        A `revision` of 0 stands for the store's current revision.
        """
        if revision:
            self._requested_revision = max(self._requested_revision, revision)
        else:
            self.is_progress_requested = True

    def requests(self, now: float) -> list[WatchRequest]:
        """Return the watch requests that should be sent now.

        Call this only after consuming all buffered events in `self.events`. The call may append a
        progress notification to that buffer.
        """
        requests = []
        if self._waiting_request is None:
            self._waiting_request = self.next()
            requests.append(self._waiting_request)
        if self._progress_request is None and self.after != NOW and not self._is_compacted:
            self._progress_request = self._next_progress_request(now)
            if self._progress_request is not None:
                self.progress_at = math.inf
                requests.append(self._progress_request)
        return requests

    def on_response(self, request: WatchRequest, response: WatchResponse) -> None:
        """Buffer the response's events, followed by a progress notification if one is now due."""
        if request is self._waiting_request:
            self._waiting_request, self._is_compacted = None, False
            self.events += self.take(response)
            if self.events:
                self.progress_at = math.inf
            return
        self._progress_request = None
        if self._progress_revision:
            self.events += self.take(response)
        else:
            self._progress_revision = response.revision
        self._add_progress_if_reached()

    def on_compacted(self, request: WatchRequest, first_available: int) -> bool:
        """Handle a COMPACTED error for `request`, and return whether the watch can continue.

        `first_available` is the oldest revision whose events remain. The watch must end if it still
        needs older events, or if it asked for a revision far in the future, which servers report
        with the same error. Only a failed long poll ends the watch, not a failed progress request.
        """
        assert isinstance(request.command, Changes)
        is_ahead = first_available <= request.command.after + 1
        has_gap = is_ahead or first_available > self.after + 1
        if request is self._waiting_request:
            self._waiting_request = None
            return not has_gap
        self._progress_request, self._is_compacted = None, has_gap
        return True

    def forget_requests(self) -> None:
        """Treat the watch's requests in flight as lost, so that they are sent again.

        Call this when their responses can no longer arrive, such as after a fork.
        """
        self.is_progress_requested |= (
            self._progress_request is not None and not self._progress_revision
        )
        self._waiting_request = self._progress_request = None

    def rewind(self, positions: list[Position]) -> None:
        """Drop the buffered events, and resume the watch from an earlier revision.

        `positions` must hold exactly one `(start key, end key, revision)` tuple. The keys are
        ignored, and the watch continues after the revision.
        """
        self.events.clear()
        ((_, _, self.after),) = positions

    def _next_progress_request(self, now: float) -> WatchRequest | None:
        if self._requested_revision and not self._progress_revision:
            self._progress_revision, self._requested_revision = self._requested_revision, 0
            self._add_progress_if_reached()
        if self._progress_revision:
            return self._changes(self.after, timeout=math.inf)
        if self.is_progress_requested or now >= self.progress_at:
            self.is_progress_requested = False
            return self._changes(NOW, timeout=math.inf)
        if self.progress_at == math.inf:
            self.progress_at = now + self.progress_s
        return None

    def _add_progress_if_reached(self) -> None:
        if self.after >= self._progress_revision:
            self._progress_revision = 0
            self.events.append(Event(b"", None, self.after, 0))
