# Generated from client/recipes/cache.py by `make generate`. Do not edit.
"""A local, read-only copy of a key prefix that a watch keeps up to date."""

import logging
import math
import time
from contextlib import suppress
from typing import Self

from ....concurrency.groups import Group
from ....kv.clerk.op import Text
from ....kv.clerk.watch import encode_cursor
from ..._sync.link import drive
from ...errors import (
    ClerkClosed,
    Compacted,
    KvorumError,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    UsageError,
)
from ..cache_contents import BaseCache, BaseMirror, CacheSnapshot
from .base import ClerkLike, check_clerk

logger = logging.getLogger("kvorum")

RETRY_S = 0.1
"""The pause before a cache tries again to follow changes."""

RELOAD_S = 1.0
"""How long a forked child waits for the cluster, before it serves the keys that it inherited."""

_TEMPORARY = Compacted, OutcomeUnknown, Overloaded, Unavailable


class _Mirror(BaseMirror):
    """Keeps a snapshot up to date with a watch."""

    def __init__(
        self, clerk: ClerkLike[bytes], prefix: Text, inherited: CacheSnapshot | None = None
    ) -> None:
        super().__init__(clerk._link, prefix, inherited)  # noqa: SLF001 - not for applications
        self._clerk = clerk

    def start(self) -> Self:
        drive(self.contents.load(), self._clerk.call)
        Group().spawn(self._follow, "kvorum-cache")
        return self

    def successor(self) -> _Mirror:
        """Start the mirror that replaces this outdated one."""
        if self.is_redirected or self.stop_reason:
            self.stop()
            return _Mirror(self._clerk, self._prefix).start()
        return _Mirror(self._clerk, self._prefix, self.contents.snapshot).resume()

    def resume(self) -> Self:
        """Like `start`, but keep the inherited keys if the cluster is unavailable."""
        with suppress(*_TEMPORARY):
            drive(self.contents.load(RELOAD_S), self._clerk.call)
        Group().spawn(self._follow, "kvorum-cache")
        return self

    def _follow(self) -> None:
        try:
            while not self.stop_reason:
                try:
                    with suppress(Compacted):  # the watch fell behind
                        self._apply_events()
                        return
                    drive(self.contents.load(math.inf), self._clerk.call)
                except _TEMPORARY:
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
                positions = watch._loop.positions  # noqa: SLF001 - not for applications
                self.contents.publish(positions, events)


class Cache[V = bytes](BaseCache[V]):
    """A local, read-only mapping of the keys under a prefix, kept up to date by a watch.

    Keys include the prefix. Reading after the watch has stopped raises `ClerkClosed`, instead of
    returning stale data. A cache that nothing refers to closes itself, as a file does.

    With a blocking clerk, the first use opens the cache. If that fails, as with `Unavailable`, the
    next use tries again. With asyncio, a read cannot wait, so it raises `UsageError` before `open`.
    """

    _mirror: _Mirror | None

    def __init__(self, clerk: ClerkLike[V], prefix: Text = "") -> None:
        check_clerk(clerk, "Cache")
        super().__init__(clerk.codec, prefix)
        self._clerk = clerk.with_codec("bytes")
        self._was_open_called = False

    def open(self) -> Self:
        """Load the keys, start following changes, and return the cache.

        A `with` block does this for you.

        Raises:
            UsageError: `open` has succeeded before, or the cache is closed.
        """
        if self._was_open_called or self._is_closed:
            raise UsageError("a cache can be opened only once")
        if self._mirror is None:
            self._load()
        self._was_open_called = True
        return self

    def refresh(self) -> None:
        """Wait until the cache reflects every write that completed before this call."""
        drive(self._current().contents.refresh(), self._clerk.call)

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def _current(self) -> BaseMirror:
        mirror = self._mirror
        if self._is_closed:
            raise ClerkClosed("the cache is closed")
        if mirror is None:
            return _require_running(self._load())
        if mirror.is_outdated:
            return _require_running(self._adopt(mirror.successor()))
        return _require_running(mirror)

    def _load(self) -> BaseMirror:
        return self._adopt(_Mirror(self._clerk, self._prefix).start())


def _require_running(mirror: BaseMirror) -> BaseMirror:
    if mirror.stop_reason:
        raise ClerkClosed(mirror.stop_reason)
    return mirror
