"""The client-side watch loop for a key range that may span several regions (Raft groups).

Each region counts its own revisions, so the range is divided into segments, each with its own
`WatchLoop`. When a response covers only part of a segment, the region has split, and the segment is
divided too. Both parts resume from the same revision, because the new regions continue the old
region's numbering.
"""

import math
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections import deque
from collections.abc import Iterable

import msgpack

from ...messages.history import KeyRange
from ..commands.scan import PINNED
from ..commands.watch import NOW, Changes
from .op import Event, ScopedWatchResponse, WatchResponse, to_bytes
from .watch import Position, WatchLoop, WatchRequest


def encode_cursor(space: bytes, positions: Iterable[Position]) -> str:
    """Encode a watch's resume points, `(start, end, revision)` for each range, as a cursor."""
    return urlsafe_b64encode(msgpack.packb((space, list(positions)))).decode()


def decode_cursor(cursor: str, space: bytes, keys: KeyRange) -> list[Position]:
    """Decode the cursor of a watch on `keys` in `space`, or raise ValueError."""
    try:
        origin, rows = msgpack.unpackb(urlsafe_b64decode(cursor))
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
    return positions


def _describe(space: bytes) -> str:
    return f"the space {space.decode(errors='replace')!r}" if space else "the default space"


class ShardedWatchLoop:
    """Builds the requests and buffers the events of a watch that may span several regions.

    It has the interface of `WatchLoop`, but events are ordered only among keys with the same shard
    key (the key prefix that keeps keys in one region).

    Args:
        template: A `WatchLoop` that supplies the key range and the options.
        positions: The `positions` of an earlier watch to resume. By default, the watch starts with
            the next change.
    """

    def __init__(self, template: WatchLoop, positions: list[Position] | None = None) -> None:
        self.range = template.range
        self.events: deque[Event] = template.events
        self.progress_at = math.inf
        self._template = template
        self._owners: dict[int, tuple[WatchLoop, WatchRequest, WatchRequest]] = {}  # by request
        self._lagging: list[WatchLoop] | None = None  # the segments that a notification waits for
        self._is_progress_requested = template.is_progress_requested
        self.rewind(positions or [(*template.range, NOW)])

    @property
    def has_started(self) -> bool:
        """Whether the watch knows its starting revision in every region that it covers."""
        return all(segment.has_started for segment in self._segments)

    @property
    def after(self) -> int:
        """The revision after which the watch resumes; always 0 for a watch on several regions.

        Each region has its own revisions, so use `positions` instead.
        """
        return 0

    revision = after

    @property
    def positions(self) -> list[Position]:
        """The points from which to resume this watch, one for each part of its key range.

        Each is `(start, end, last consumed revision)`.
        """
        positions = []
        for segment in self._segments:
            start, end = segment.range
            waiting = (each for each in self.events if each.key and start <= each.key)
            event = next((each for each in waiting if not end or each.key < end), None)
            positions.append((start, end, event.revision - 1 if event else segment.after))
        return positions

    def request_progress(self, revision: int = 0) -> None:
        """Request a progress notification once all writes completed so far have been reported.

        A nonzero `revision` raises ValueError, because the watch can span several regions and each
        counts its own revisions.
        """
        if revision:
            raise ValueError("cannot wait for a revision: each watched region counts its own")
        self._is_progress_requested = True

    def requests(self, now: float) -> list[WatchRequest]:
        """Return the requests that should be sent now. Call this only when `events` is empty."""
        self.checkpoint = self.positions
        if self._lagging is None and (self._is_progress_requested or now >= self.progress_at):
            self._lagging, self._is_progress_requested = list(self._segments), False
            self.progress_at = math.inf
            for segment in self._segments:
                segment.request_progress()
        elif self._lagging is None and self.progress_at == math.inf:
            self.progress_at = now + self._template.progress_s
        requests = []
        has_started = self.has_started
        for segment in self._segments:
            # Poll only once all segments have started: buffered events would delay the others.
            for request in segment.requests(now) if has_started or not segment.has_started else ():
                assert isinstance(request.command, Changes)
                command = request.command._replace(options=request.command.options | PINNED)
                requests.append(pinned := request._replace(command=command))
                self._owners[id(pinned)] = segment, request, pinned
        return requests

    def on_response(self, request: WatchRequest, response: WatchResponse) -> None:
        """Append the events of one region's response to `self.events`.

        If a progress notification is pending, append that too once every region has reported
        progress.
        """
        segment, original, _ = self._owners.pop(id(request), (None, request, request))
        if segment is None or segment not in self._segments:
            return
        if isinstance(response, ScopedWatchResponse) and response.scope != segment.range:
            self._divide(segment, response.scope[1])
            return
        segment.on_response(original, response)
        for event in segment.events:
            if not event.is_progress:
                self.events.append(event)
                self.progress_at = math.inf
            elif self._lagging and segment in self._lagging:
                self._lagging.remove(segment)
        segment.events.clear()
        if self._lagging == []:
            self._lagging = None
            self.events.append(Event(b"", None, 0, 0))

    def on_compacted(self, request: WatchRequest, first_available: int) -> bool:
        """Handle a COMPACTED error for `request`, and return whether the watch can continue.

        `first_available` is the oldest revision whose events remain. The watch cannot continue if
        events that it still needs were compacted.
        """
        segment, original, _ = self._owners.pop(id(request), (None, request, request))
        is_current = segment is not None and segment in self._segments
        return not (segment and is_current) or segment.on_compacted(original, first_available)

    def forget_requests(self) -> None:
        """Treat the watch's requests in flight as lost, so that they are sent again."""
        self._owners.clear()
        for segment in self._segments:
            segment.forget_requests()

    def rewind(self, positions: list[Position]) -> None:
        """Drop the buffered events, and resume the watch from an earlier point.

        Each position is `(start, end, revision)`. That key range continues after that revision.
        """
        self.events.clear()
        self.checkpoint = positions
        self._segments = [self._template.for_range(*position) for position in positions]
        self._is_progress_requested |= self._lagging is not None
        self._lagging = None

    def _divide(self, segment: WatchLoop, key: bytes) -> None:
        (start, end), after = segment.range, segment.after
        halves = [self._template.for_range(*keys, after) for keys in ((start, key), (key, end))]
        index = self._segments.index(segment)
        self._segments[index : index + 1] = halves
        if self._lagging and segment in self._lagging:
            self._lagging.remove(segment)
            self._lagging += halves
            for half in halves:
                half.request_progress()
