# Generated from client/recipes/async_cache.py by `python -m tests.unasync`. Do not edit.
"""A local, read-only copy of a key prefix that a watch keeps up to date."""

import logging
import math
import time
from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from contextlib import suppress
from typing import Any, Self

from ...actors.clerk.forks import current_process
from ...kv.clerk.op import Text
from ...kv.clerk.op.values import V, decode_value, to_bytes
from ...kv.clerk.watch import encode_cursor
from ..errors import (
    ClerkClosed,
    Compacted,
    KvorumError,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    UsageError,
)
from ..hints import ProcessLocal
from ..link import drive
from ..watch import Watch
from .background import Group
from .base import ClerkLike, check_clerk
from .snapshot import Contents

logger = logging.getLogger("kvorum")

RETRY_S = 0.1
"""The pause before a cache tries again to follow changes."""


class _Mirror:
    """Keeps a snapshot up to date, in one process and from one cluster."""

    def __init__(self, clerk: ClerkLike[bytes], prefix: Text) -> None:
        self.contents = Contents(prefix)
        self.stop_reason = ""
        self._clerk = clerk
        self._prefix = prefix
        self._watch: Watch | None = None
        self._process = current_process()
        self._link = clerk._link  # noqa: SLF001
        self._generation = self._link.generation

    @property
    def is_outdated(self) -> bool:
        """Whether the process has forked, or a pytest fixture has redirected the clerk."""
        return not self._process.is_current or self._generation != self._link.generation

    def start(self) -> Self:
        drive(self.contents.load(), self._clerk.call)
        Group().spawn(self._follow, "kvorum-cache")
        return self

    def refresh(self) -> None:
        drive(self.contents.refresh(), self._clerk.call)

    def stop(self) -> None:
        self.stop_reason = self.stop_reason or "the cache is closed"
        if self._watch is not None and self._process.is_current:
            self._watch.close()

    def _follow(self) -> None:
        try:
            while not self.stop_reason:
                try:
                    with suppress(Compacted):  # the watch fell behind
                        self._apply_events()
                        return
                    drive(self.contents.load(math.inf), self._clerk.call)
                except (Compacted, OutcomeUnknown, Overloaded, Unavailable):
                    time.sleep(RETRY_S)
        except KvorumError as error:
            if not isinstance(error, ClerkClosed):
                logger.error("the cache of %r has stopped: %s", self._prefix, error)  # noqa: TRY400 - expected
            self.stop_reason = self.stop_reason or error.message
        finally:
            self.stop_reason = self.stop_reason or "the cache has stopped following changes"

    def _apply_events(self) -> None:
        cursor = encode_cursor(self._clerk.target.space, self.contents.snapshot.positions)
        with self._clerk.watch(self._prefix, cursor=cursor) as watch:
            self._watch = watch
            while not self.stop_reason and (events := watch.poll_batch()):
                self.contents.publish(watch._loop.positions, events)  # noqa: SLF001


class Cache(ProcessLocal, Mapping[Any, V]):
    """A local, read-only mapping of the keys under a prefix, kept up to date by a watch.

    Keys include the prefix. Reading before `open` raises `UsageError`. Reading after the watch has
    stopped raises `ClerkClosed`, instead of returning stale data.
    """

    def __init__(self, clerk: ClerkLike[V], prefix: Text = "") -> None:
        check_clerk(clerk, "cache")
        self._clerk = clerk.with_codec("bytes")
        self._codec = clerk.codec
        self._prefix = prefix
        self._mirror: _Mirror | None = None
        self._is_closed = False

    @property
    def revision(self) -> int:
        """The cache reflects every change up to this revision, and none after it.

        It is 0 if the keys are in several regions, which are at different revisions.
        """
        return self._current().contents.snapshot.revision

    def open(self) -> Self:
        """Load the keys, start following changes, and return the cache.

        A `with` block does this for you.

        Raises:
            UsageError: The cache has been opened before.
        """
        if self._mirror or self._is_closed:
            raise UsageError("a cache can be opened only once")
        self._mirror = _Mirror(self._clerk, self._prefix).start()
        if self._is_closed:  # while it was loading
            self._mirror.stop()
        return self

    def refresh(self) -> None:
        """Wait until the cache reflects every write that completed before this call."""
        self._current().refresh()

    def close(self) -> None:
        """Stop following changes. The clerk stays open."""
        self._is_closed = True
        if self._mirror is not None:
            self._mirror.stop()

    def items(self) -> ItemsView[bytes, V]:
        """Return the cached keys and values, as of one revision per region."""
        return self._decode_all().items()

    def values(self) -> ValuesView[V]:
        """Return the cached values, as of one revision per region."""
        return self._decode_all().values()

    def __getitem__(self, key: Text) -> V:
        encoded = to_bytes(key)
        return decode_value(self._codec, encoded, self._current().contents.snapshot.values[encoded])

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._current().contents.snapshot.values)

    def __len__(self) -> int:
        return len(self._current().contents.snapshot.values)

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        mirror = self._mirror
        contents = mirror.contents if mirror else Contents(self._prefix)
        revision, values = contents.snapshot.revision, contents.snapshot.values
        state = " closed" if self._is_closed or (mirror and mirror.stop_reason) else ""
        name = type(self).__name__
        return f"<{name} {self._prefix!r} keys={len(values)} revision={revision}{state}>"

    def _current(self) -> _Mirror:
        mirror = self._mirror
        if self._is_closed:
            raise ClerkClosed("the cache is closed")
        if mirror is None:
            raise UsageError("the cache is not open; use it in a `with` block or call open()")
        if mirror.is_outdated:
            mirror.stop()
            mirror = _Mirror(self._clerk, self._prefix).start()
            if self._mirror and not self._mirror.is_outdated:  # another thread won
                mirror.stop()
                return self._mirror
            self._mirror = mirror
        if mirror.stop_reason:
            raise ClerkClosed(mirror.stop_reason)
        return mirror

    def _decode_all(self) -> dict[bytes, V]:
        values = self._current().contents.snapshot.values
        return {key: decode_value(self._codec, key, value) for key, value in values.items()}
