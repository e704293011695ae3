"""Reads the events of many watches, and packs them into messages, without repeating work."""

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from itertools import zip_longest

from msgspec import Struct

from ...messages.client import Change, WatchEvents, WatchUpdate
from ...messages.history import rows_bytes
from ..commands.command import STEP_BYTES, Bound, Rejected
from ..commands.watch import PAGE_BYTES, Changes
from ..state.view import ReadView

CHANGE_OVERHEAD_BYTES = 64
"""The credit that a change uses in addition to its keys and values."""

_UNBOUNDED = Bound(b"")


class EventPage(Struct, eq=False):
    """The changes that follow a watch's position, and the position after them."""

    revision: int
    offset: int
    changes: Sequence[Change]
    size: int


EMPTY_PAGE = EventPage(0, 0, (), 0)


class PageReader:
    """Reads pages from one state, which must not change meanwhile.

    Identical watches share a page. Watches of different ranges at one position share a read of the
    whole space, if that fits in a page.
    """

    def __init__(self, view: ReadView) -> None:
        self.view = view
        self._pages: dict[Changes, EventPage] = {}
        self._positions: set[Changes] = set()
        self._by_key: dict[EventPage, list[tuple[bytes, int]]] = {}  # each change's key and index

    def read(self, command: Changes) -> EventPage:
        """Return the result of a command, without checking permissions, or raise Rejected."""
        if page := self._pages.get(command):
            return page
        start, end, after, options, offset, space = command
        everything = Changes(_UNBOUNDED, _UNBOUNDED, after, options, offset, space)
        if everything in self._positions:
            with suppress(Rejected):  # after a merge, only a part of the range may have the history
                whole = self._pages.get(everything) or self._read_history(everything)
                if whole.revision == self.view.keys(space).revision:
                    page = self._pages[command] = self._select(whole, start, end)
                    return page
        self._positions.add(everything)
        return self._read_history(command)

    def _read_history(self, command: Changes) -> EventPage:
        result = command.apply(self.view)
        changes = list(zip_longest(result.rows, result.previous))
        page = self._pages[command] = _page(result.revision, result.offset, changes)
        return page

    def _select(self, whole: EventPage, start: bytes, end: bytes) -> EventPage:
        if whole not in self._by_key:
            numbered = enumerate(whole.changes)
            self._by_key[whole] = sorted([(key, index) for index, ((key, *_), _) in numbered])
        keys = self._by_key[whole]
        inside = keys[bisect_left(keys, (start,)) : bisect_left(keys, (end,)) if end else None]
        indexes = sorted([index for _, index in inside])
        return _page(whole.revision, 0, [whole.changes[index] for index in indexes])


class MessageBuilder:
    """Collects the updates for one connection, possibly in response to a `CheckWatches`.

    Attributes:
        size: The approximate size of the message.
        steps: The work that building and sending the message takes.
    """

    def __init__(self, check_id: int = 0) -> None:
        self._check_id = check_id
        self.updates: list[WatchUpdate] = []
        self.size = self.steps = 0
        self._changes: dict[Change, int] = {}  # with their indexes
        self._pages: list[tuple[int, ...]] = []
        self._page_indexes: dict[EventPage, int] = {}

    def has_room_for(self, page: EventPage) -> bool:
        """Return whether the message is still small, or has the page already."""
        return self.size < PAGE_BYTES or page in self._page_indexes

    def index_of(self, page: EventPage) -> int:
        """Add a page unless the message has it already, and return its index."""
        if page not in self._page_indexes:
            changes = self._changes
            indexes = [changes.setdefault(change, len(changes)) for change in page.changes]
            self._page_indexes[page] = len(self._pages)
            self._pages.append((page.size, *indexes))
            self.size += page.size
            self.steps += len(indexes) + page.size // STEP_BYTES
        return self._page_indexes[page]

    def build(self, region: int, revision: int) -> WatchEvents:
        """Return the message."""
        contents = tuple(self._changes), tuple(self._pages), tuple(self.updates)
        return WatchEvents(self._check_id, region, revision, *contents)


def _page(revision: int, offset: int, changes: Sequence[Change]) -> EventPage:
    size = rows_bytes([row for change in changes for row in change if row])
    return EventPage(revision, offset, changes, size + CHANGE_OVERHEAD_BYTES * len(changes))
