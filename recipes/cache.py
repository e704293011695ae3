"""A dict of the keys with a prefix, which follows what is changed there."""

import math
import threading
from collections.abc import ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import Any, Literal, NamedTuple, Self

from ..client import op
from ..client.errors import ClerkClosed, Compacted, KvorumError, TooLarge
from ..kv.client.op import Event, Text, key_range, to_bytes
from .both_clerks import AnyClerk, Recipe, Steps, for_both_clerks


class State(NamedTuple):
    """All keys of the range as they were at one revision; it is replaced, and never changed."""

    revision: int
    values: dict[bytes, bytes]


class Cache(Recipe[AnyClerk], Mapping[Any, bytes]):
    """Keys and values as they were a moment ago, without a request, in a `with` block."""

    def __init__(self, clerk: AnyClerk, prefix: Text = "") -> None:
        super().__init__(clerk)
        self._range = key_range(prefix)
        self._state = State(0, {})
        self._is_changing = threading.Lock()
        self._end = "the cache was not opened"

    @property
    def revision(self) -> int:
        """The cache has every change up to this revision, and none after it."""
        return self._current.revision

    @for_both_clerks
    def refresh(self) -> Steps[None]:
        """Have all that was written before this call."""
        revision, _ = yield self.clerk.call(op.changes())
        while self.revision < revision:
            yield from self._catch_up("linearizable")

    def __getitem__(self, key: Text) -> bytes:
        return self._current.values[to_bytes(key)]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._current.values)

    def __len__(self) -> int:
        return len(self._current.values)

    def items(self) -> ItemsView[bytes, bytes]:
        """All of one revision."""
        return self._current.values.items()

    def values(self) -> ValuesView[bytes]:
        """All of one revision."""
        return self._current.values.values()

    @for_both_clerks
    def __enter__(self) -> Steps[Self]:
        yield from self._load()
        self._end = ""
        self._in_background(self._follow())
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __exit__(self, *_: object) -> None:
        self.close()

    __aenter__ = __enter__

    def close(self) -> None:
        """Follow no longer; the clerk goes on."""
        self._end = "the cache was closed"

    @property
    def _current(self) -> State:
        if self._end:
            raise ClerkClosed(self._end)  # the state may be old
        return self._state

    def _follow(self) -> Steps[None]:
        try:
            while True:
                yield from self._catch_up("wait", math.inf)
        except KvorumError as error:
            self._end = error.message

    def _catch_up(
        self, level: Literal["linearizable", "wait"], timeout: float | None = None
    ) -> Steps[None]:
        """Take the next changes."""
        before, values = self._current
        try:
            revision, events = yield self.clerk.call(
                op.changes(*self._range, before, consistency=level, timeout=timeout)
            )
        except (Compacted, TooLarge):  # it was away for too long, or this is too much at a time
            yield from self._load(timeout)
        else:
            self._take(State(revision, _changed(values, events)))

    def _load(self, timeout: float | None = None) -> Steps[None]:
        """Read all keys, as of one revision."""
        revision, rest = 0, self._range
        values: dict[bytes, bytes] = {}
        while rest:
            revision, items, rest = yield self.clerk.call(
                op.page(*rest, revision=revision, timeout=timeout)
            )
            values |= {item.key: item.value for item in items}
        self._take(State(revision, values))

    def _take(self, state: State) -> None:
        with self._is_changing:  # refresh() runs on other threads
            if state.revision > self._state.revision:
                self._state = state


def _changed(values: dict[bytes, bytes], events: Iterable[Event]) -> dict[bytes, bytes]:
    """They and the changes; readers may still look at the old ones."""
    if not events:
        return values
    after = dict(values)
    for event in events:
        if event.value is None:
            after.pop(event.key, None)
        else:
            after[event.key] = event.value
    return after
