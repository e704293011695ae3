"""The application's end of a watch: turns streams into events and progress notifications.

A watch normally has one stream. In a sharded space, each region counts its own revisions, so the
range is divided into *segments* with one stream each. When a region splits, its segment is divided
too. Both parts resume from the same revision, because the new regions continue the old numbering.

As in etcd, a progress notification tells the caller that all changes up to a revision have been
delivered. To produce one, the loop reads the current revision and waits for the stream to reach it.
"""

import math
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from ...messages.client import WAIT
from ...messages.history import KeyRange
from ..commands.command import Bound
from ..commands.scan import PINNED
from ..commands.watch import ESTABLISHED, NOW, Changes
from .op import Request, Text
from .op.requests import read_changes
from .op.results import Event, ScopedWatchResponse, WatchResponse, make_events
from .op.values import Duration, key_range, to_bytes, to_seconds
from .stream import Stream

Position = tuple[bytes, bytes, int]
"""A key range, and the revision up to which its events have been delivered."""


@dataclass(slots=True, eq=False)
class Segment:
    """The part of a watch that one region serves."""

    start: bytes
    end: bytes
    after: int  # all events up to this revision have been taken from the stream
    wanted_revision: int = 0  # for a progress notification; NOW until it has been read
    is_reading: bool = False  # the current revision has been requested
    is_established: bool = False  # `after` comes from a server
    stream: Stream | None = None
    incomplete: list[Event] = field(default_factory=list)  # the first events of a large revision

    @property
    def awaited_revision(self) -> int:
        """The known revision that the stream has yet to reach, or 0."""
        return self.wanted_revision if self.after < self.wanted_revision < NOW else 0


class WatchCall(NamedTuple):
    """A request that opens a segment's stream or, without a stream, reads its current revision."""

    segment: Segment
    request: Request[WatchResponse]
    stream: Stream | None


class WatchLoop:
    """The state of one watch. It delivers each event exactly once and in order.

    It does no I/O. Whenever `events` is empty, the caller runs `receive` and sends `calls`. It
    passes their results to `on_response`. The arguments are those of `Clerk.watch`.

    Attributes:
        events: The received events that the application has not consumed yet.
        progress_at: When the next periodic progress notification is due.
        is_divided: Whether the watch may have several segments, and so has no single revision.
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
        progress: Duration | None = None,
    ) -> None:
        if key is not None:
            if prefix is not None or start or end:
                raise ValueError("watch either a key, a prefix or a range, not several")
            start, end = key, to_bytes(key) + b"\0"
        progress_s = math.inf if progress is None else to_seconds(progress, "progress")
        if not progress_s > 0:
            raise ValueError(f"progress must be a positive number of seconds, not {progress}")
        self.range = key_range(prefix, start, end)
        self.events: deque[Event] = deque()
        self.progress_at = math.inf
        self.is_divided = False
        self._is_pinned = False  # its revisions come from the regions that serve it
        self._template = read_changes(previous=previous, puts=puts, deletes=deletes)
        self._progress_s = progress_s
        self._segments = [Segment(*self.range, NOW if after is None else after)]
        self._requested: deque[int] = deque()  # by `request_progress`, which any thread may call
        self._is_notifying = False  # the segments have a wanted revision

    @property
    def has_started(self) -> bool:
        """Whether the starting revision is known. Without `after`, it comes from a server."""
        return all(segment.after != NOW for segment in self._segments)

    @property
    def has_deferred_work(self) -> bool:
        """Whether `receive` may have more to do once `events` is empty, even if nothing arrives."""
        return bool(self._requested) or self._progress_s < math.inf

    @property
    def revision(self) -> int:
        """The revision up to which all events have been consumed; 0 if there is none."""
        after = self._segments[0].after
        if self.is_divided or after == NOW:
            return 0
        return self.events[0].revision - (not self.events[0].is_progress) if self.events else after

    @property
    def positions(self) -> list[Position]:
        """Where to resume each segment, as `(start, end, last consumed revision)`."""
        positions = []
        for segment in self._segments:
            start, end, after = segment.start, segment.end, segment.after
            waiting = (each for each in self.events if each.key and start <= each.key)
            event = next((each for each in waiting if not end or each.key < end), None)
            positions.append((start, end, event.revision - 1 if event else after))
        return positions

    def cursor(self, space: bytes) -> str:
        """Return a marker of `positions`, for a watch in `space`."""
        return encode_cursor(space, self.positions, is_divided=self.is_divided)

    def resume(self, cursor: str, space: bytes) -> None:
        """Continue from the cursor of an earlier watch on the same keys, or raise ValueError."""
        positions, self.is_divided = _decode_cursor(cursor, space, self.range)
        self.rewind(positions)
        self._is_pinned = self.is_divided or self.has_started

    def divide(self) -> None:
        """Let the watch span several regions."""
        self.is_divided = self._is_pinned = True
        self.rewind(self.positions)

    def rewind(self, positions: list[Position]) -> None:
        """Drop the buffered events and forget the calls in flight, and resume at `positions`."""
        self.events.clear()
        wanted = NOW if self._is_notifying else 0
        self._segments = [Segment(*position, wanted) for position in positions]

    def request_progress(self, revision: int = 0) -> None:
        """Request a progress notification at `revision`, or by default at the current revision."""
        if revision and self.is_divided:
            raise ValueError("cannot wait for a revision: each watched region counts its own")
        self._requested.append(revision or NOW)

    def receive(self, now: float) -> list[Stream]:
        """Move what has arrived into `events`, and return the streams that must be resumed."""
        if not self._is_notifying and (self._requested or now >= self.progress_at):
            requested = [self._requested.popleft() for _ in range(len(self._requested))]
            self._is_notifying, self.progress_at = True, math.inf
            for segment in self._segments:
                segment.wanted_revision = max(requested, default=NOW)
        resumed, is_lagging = [], False
        for segment in self._segments:
            self._take(segment)
            is_lagging |= segment.after < segment.wanted_revision or segment.after == NOW
            if segment.stream and segment.stream.needs_resume(segment.awaited_revision):
                resumed.append(segment.stream)
        if self._is_notifying and not is_lagging:
            self._is_notifying = False
            self.events.append(
                Event(b"", None, 0 if self.is_divided else self._segments[0].after, 0)
            )
        if self.events:
            self.progress_at = math.inf
        elif self.progress_at == math.inf and not self._is_notifying:
            self.progress_at = now + self._progress_s
        return resumed

    def skip_idle(self) -> None:
        """Move past the revisions in which the streams have reported no events."""
        for segment in self._segments:
            if segment.stream and not (segment.stream.batches or segment.incomplete):
                self._take(segment)

    def calls(self, notify: Callable[[bool], object]) -> list[WatchCall]:
        """Return the calls to send. A new stream will report its deliveries to `notify`."""
        calls = []
        for segment in self._segments:
            if NOW in (segment.after, segment.wanted_revision) and not segment.is_reading:
                segment.is_reading = True
                timeout = None if segment.after == NOW else math.inf
                calls.append(WatchCall(segment, self._request(segment, NOW, timeout), None))
            # Open only once all segments have started: buffered events would delay the others.
            if segment.stream is None and self.has_started:
                segment.stream = Stream(segment.after, 0, notify)
                segment.stream.needs_resume(segment.awaited_revision)
                request = self._request(segment, segment.after, math.inf)._replace(consistency=WAIT)
                calls.append(WatchCall(segment, request, segment.stream))
        return calls

    def on_response(self, call: WatchCall, response: WatchResponse) -> Stream | None:
        """Handle the result of a call. Return a stream that is no longer needed, if any."""
        segment = call.segment
        if segment not in self._segments:
            return None
        keys = segment.start, segment.end
        if isinstance(response, ScopedWatchResponse) and response.scope != keys:
            self._take(segment)
            (_, middle), wanted = response.scope, NOW if self._is_notifying else 0
            self.is_divided = True
            halves = (segment.start, middle), (middle, segment.end)
            index = self._segments.index(segment)
            self._segments[index : index + 1] = [
                Segment(*each, segment.after, wanted) for each in halves
            ]
            return segment.stream
        segment.is_reading = False
        if segment.after == NOW:
            segment.after, segment.is_established = response.revision, True
        else:
            segment.wanted_revision = response.revision
        return None

    def _request(
        self, segment: Segment, after: int, timeout: Duration | None
    ) -> Request[WatchResponse]:
        template = self._template.command
        assert isinstance(template, Changes)
        options = template.options | PINNED * self._is_pinned | ESTABLISHED * segment.is_established
        command = Changes(Bound(segment.start), Bound(segment.end), after, options)
        return self._template._replace(command=command, timeout=timeout)

    def _take(self, segment: Segment) -> None:
        """Move the complete revisions of a segment's stream into `events`."""
        stream = segment.stream
        if stream is None:
            return
        reached, _ = stream.position  # read first, so that no batch before it can be missed
        while stream.batches:
            batch, revision = stream.take()
            batch.events = batch.events or make_events(batch.changes)  # once for all watches
            segment.incomplete += batch.events
            if segment.incomplete and segment.incomplete[-1].revision <= revision:
                self.events += segment.incomplete
                segment.incomplete.clear()
            if revision > reached:  # the batch has arrived during this loop
                reached = revision
        if reached > segment.after:
            segment.after = reached


def encode_cursor(space: bytes, positions: list[Position], *, is_divided: bool = False) -> str:
    """Return the cursor with which a watch in `space` starts at `positions`."""
    return urlsafe_b64encode(msgpack.packb((space, positions, is_divided))).decode()


def _decode_cursor(cursor: str, space: bytes, keys: KeyRange) -> tuple[list[Position], bool]:
    try:
        origin, rows, is_divided = msgpack.unpackb(urlsafe_b64decode(cursor))
        origin = to_bytes(origin)
        positions = [(start, end, after) for start, end, after in rows]
    except (ValueError, TypeError) as error:
        raise ValueError(f"{cursor!r} is not the cursor of a watch") from error
    # With another space's revisions, the watch would skip events or wait forever.
    if origin != space:
        raise ValueError(
            f"the cursor belongs to a watch in {_describe(origin)}, not in {_describe(space)};"
            " resume it there, or start a new watch without a cursor"
        )
    starts, ends = [each[0] for each in positions], [each[1] for each in positions]
    is_valid = all(list(map(type, each)) == [bytes, bytes, int] for each in positions)
    if not (positions and is_valid) or [*starts, keys[1]] != [keys[0], *ends]:
        raise ValueError("the cursor belongs to a watch on other keys")
    return positions, bool(is_divided) or len(positions) > 1


def _describe(space: bytes) -> str:
    return f"the space {space.decode(errors='replace')!r}" if space else "the default space"
