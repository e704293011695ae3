"""Finds the queues and schedulers of a space.

They may be under any prefix, so a search lists keys. It jumps over the keys of each queue and
scheduler, but must read all others, which takes seconds per million. It therefore proceeds in
steps, and leaves large groups of similar keys for last. For example, it finds the queue `webhooks`
right after the first thousand keys under `users/`.
"""

import re
import threading
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from ...client._sync.clerk import Clerk
from ...kv.clerk import op
from ...kv.clerk.op.values import key_range
from ...kv.commands.scan import PAGE_KEYS

STEP_KEYS = 20_000
"""About how many unrelated keys one step of a search reads."""

SHORT_PAGE_KEYS = 10
"""The page size where a queue's jobs may come next. One of their keys identifies the queue."""

_OWNED_KEY = re.compile(
    rb"queue/(waiting-+|dead-+|taken|id|start|wake)/.* | job/.+//state | history/.+//\d+",
    re.DOTALL | re.VERBOSE,
)
"""Matches a queue's or scheduler's key after `NAME//`, but not a key such as `http://queue/7`."""


class Names(NamedTuple):
    """The queues and the schedulers of a space."""

    queues: list[bytes]
    schedulers: list[bytes]
    is_complete: bool = True  # False while some keys have never been searched


class _Owner(NamedTuple):
    name: bytes
    kind: bytes


class _Range(NamedTuple):
    start: bytes
    end: bytes  # empty for no upper bound
    shared_bytes: int  # the length of the prefix that all of its keys have
    page_keys: int


class Search:
    """Searches the keys with a prefix again and again, one step at a time. It is thread-safe."""

    def __init__(self, clerk: Clerk, prefix: bytes = b"") -> None:
        self._clerk = clerk
        self._everything = _Range(*key_range(prefix), len(prefix), SHORT_PAGE_KEYS)
        self._lock = threading.Lock()
        self._unread = deque([self._everything])
        self._found: set[_Owner] = set()
        self._found_in_last_pass: set[_Owner] = set()
        self._is_complete = False

    def step(self) -> Names:
        """Continue the search, and return what this pass and the previous one have found."""
        with self._lock:
            unrelated_keys = 0
            while self._unread and unrelated_keys < STEP_KEYS:
                unrelated_keys += self._read_page()
            if not self._unread:
                self._end_pass()
            owners = sorted(self._found | self._found_in_last_pass)
            return Names(
                queues=[each.name for each in owners if each.kind == b"queue"],
                schedulers=[each.name for each in owners if each.kind == b"job"],
                is_complete=self._is_complete,
            )

    def finish(self) -> Names:
        """Continue until every key has been searched."""
        names = self.step()
        while not names.is_complete:
            names = self.step()
        return names

    def _end_pass(self) -> None:
        self._is_complete = True
        self._found_in_last_pass = self._found
        self._found = set()
        self._unread.append(self._everything)

    def _read_page(self) -> int:
        """Search one page, and return how many of its keys were unrelated."""
        keys = self._unread[0]  # it stays there if the request fails
        page = self._clerk.call(op.page(keys.start, keys.end, limit=keys.page_keys, keys_only=True))
        self._unread.popleft()
        owners = [_owner_of(item.key) for item in page.items]
        self._found.update(owner for owner in owners if owner)
        if page.rest is None:
            return owners.count(None)

        next_start, _ = page.rest
        rest = keys._replace(start=next_start, page_keys=PAGE_KEYS)
        last_owner = owners[-1] if owners else None
        if last_owner:
            owner_prefix = b"%s//%s/" % (last_owner.name, last_owner.kind)
            self._unread.extendleft(_beyond(owner_prefix, rest))
        elif len(owners) == PAGE_KEYS and len(rest.start) > rest.shared_bytes:
            self._postpone_similar_keys(rest)
        else:
            self._unread.appendleft(rest)
        return owners.count(None)

    def _postpone_similar_keys(self, keys: _Range) -> None:
        prefix = keys.start[: keys.shared_bytes + 1]
        _, end = key_range(prefix)
        self._unread.append(keys._replace(end=end, shared_bytes=len(prefix)))
        self._unread.extendleft(_beyond(prefix, keys))


def as_text(name: bytes) -> str:
    """Decode a name, which need not be valid UTF-8."""
    return name.decode(errors="backslashreplace")


def _owner_of(key: bytes) -> _Owner | None:
    name, _, rest = key.partition(b"//")
    if not _OWNED_KEY.fullmatch(rest):
        return None
    return _Owner(name, kind=rest.partition(b"/")[0])


def _beyond(prefix: bytes, keys: _Range) -> Iterator[_Range]:
    """Yield the part of a range that follows all keys with a prefix, if there is one."""
    _, start = key_range(prefix)
    if start and (start < keys.end or not keys.end):
        yield keys._replace(start=max(start, keys.start), page_keys=SHORT_PAGE_KEYS)
