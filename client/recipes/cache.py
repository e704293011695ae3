"""A local, read-only copy of a key prefix that a watch keeps up to date."""

import asyncio
import logging
import math
from contextlib import suppress
from copy import copy
from typing import Self

from ...concurrency.errors import copy_error
from ...concurrency.groups import AsyncGroup
from ...kv.clerk.op import Text
from ...kv.clerk.watch import encode_cursor
from ...platforms.clocks import monotonic
from ..errors import (
    ClerkClosed,
    Compacted,
    KvorumError,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
    UsageError,
)
from ..link import drive
from ..watch import AsyncWatch
from .base import AsyncClerkLike, check_clerk
from .cache_contents import BaseCache, BaseMirror, CacheSnapshot

logger = logging.getLogger("kvorum")

RETRY_S = 0.1
"""The pause before a cache tries again to follow changes."""

REFUSED_RETRY_S = 1.0
"""Replaces `RETRY_S` while the cluster refuses the cache. A refusal can last for hours."""

TRIAL_S = 0.5
"""How long a refused cache waits for a new watch to fail. A node does not acknowledge a watch.

If the watch's error arrives later than that, the cache reloads and briefly serves current keys.
"""

RELOAD_S = 1.0
"""How long a forked child waits for the cluster, before it serves the keys that it inherited."""

_TEMPORARY = Compacted, OutcomeUnknown, Overloaded, Unavailable


class _Mirror(BaseMirror):
    """Keeps a snapshot up to date with a watch."""

    def __init__(
        self, clerk: AsyncClerkLike[bytes], prefix: Text, inherited: CacheSnapshot | None = None
    ) -> None:
        super().__init__(clerk._link, prefix, inherited)  # noqa: SLF001 - not for applications
        self._clerk = clerk

    async def start(self) -> Self:
        await drive(self.contents.load(), self._clerk.call)
        AsyncGroup().spawn(self._follow, "kvorum-cache")
        return self

    async def successor(self) -> _Mirror:
        """Start the mirror that replaces this one after a fork, or in another cluster."""
        if self.is_redirected or self.stop_reason or self.refusal is not None:
            self.stop()
            return await _Mirror(self._clerk, self._prefix).start()
        try:
            return await _Mirror(self._clerk, self._prefix, self.contents.snapshot).resume()
        except KvorumError:
            # The child is refused. Its next read must start afresh, or an outage would make it
            # serve the inherited keys.
            self.stop()
            raise

    async def resume(self) -> Self:
        """Like `start`, but keep the inherited keys if the cluster is unavailable."""
        with suppress(*_TEMPORARY):
            await drive(self.contents.load(RELOAD_S), self._clerk.call)
        AsyncGroup().spawn(self._follow, "kvorum-cache")
        return self

    async def _follow(self) -> None:
        try:
            # When a test ends, its clerk returns to the real cluster, which must not be contacted.
            while not (self.stop_reason or self.is_redirected):
                try:
                    with suppress(Compacted):  # the watch fell behind
                        await self._apply_events()
                        return
                    await drive(self.contents.load(math.inf), self._clerk.call)
                except ClerkClosed:
                    raise
                except KvorumError as error:
                    if not isinstance(error, _TEMPORARY):
                        self._on_refused(error)
                    await asyncio.sleep(RETRY_S if self.refusal is None else REFUSED_RETRY_S)
        except ClerkClosed as error:
            self.stop_reason = self.stop_reason or error.message
        finally:
            self.stop_reason = self.stop_reason or "the cache has stopped following changes"

    def _on_refused(self, error: KvorumError) -> None:
        is_new = self.refusal is None
        self.refusal = copy(error)  # without its traceback
        if is_new:
            logger.warning("the cache of %r was refused, and will retry: %s", self._prefix, error)

    async def _apply_events(self) -> None:
        # After a refusal, the positions may be those of a space that has been dropped.
        cursor = None
        if self.refusal is None:
            cursor = encode_cursor(self._clerk.target.space, self.contents.snapshot.positions)
        async with self._clerk.watch(self._prefix, cursor=cursor) as watch:
            self._watch = watch
            if self.refusal is not None:
                await self._recover(watch)
            while not self.stop_reason and (events := await watch.poll_batch()):
                positions = watch._loop.positions  # noqa: SLF001 - not for applications
                self.contents.publish(positions, events)

    async def _recover(self, watch: AsyncWatch) -> None:
        """Reload the keys and end the refusal, unless a new watch is refused too.

        The watch comes first, because a load succeeds even at the quota of watches.
        """
        deadline = monotonic() + TRIAL_S
        while not self.stop_reason and monotonic() < deadline:
            await watch.poll_batch(deadline - monotonic())  # the load includes these events
        if not self.stop_reason:
            await drive(self.contents.load(), self._clerk.call)
            self.refusal = None
            logger.info("the cache of %r has recovered", self._prefix)


class AsyncCache[V = bytes](BaseCache[V]):
    """A local, read-only mapping of the keys under a prefix, kept up to date by a watch.

    Keys include the prefix. Once the cache or its clerk is closed, reading raises `ClerkClosed`. A
    cache that nothing refers to closes itself, as a file does.

    While the cluster refuses the cache, reading raises that error instead of returning stale data:
    for example `PermissionDenied`, `NoSuchSpace` or `QuotaExceeded`. The cache tries again every
    second, and recovers by itself.

    With a blocking clerk, the first use opens the cache. If that fails, as with `Unavailable`, the
    next use tries again. With asyncio, a read cannot wait, so it raises `UsageError` before `open`.
    """

    _mirror: _Mirror | None

    def __init__(self, clerk: AsyncClerkLike[V], prefix: Text = "") -> None:
        check_clerk(clerk, "AsyncCache")
        super().__init__(clerk.codec, prefix)
        self._clerk = clerk.with_codec("bytes")
        self._was_open_called = False

    async def open(self) -> Self:
        """Load the keys, start following changes, and return the cache.

        An `async with` block does this for you.

        Raises:
            UsageError: `open` has succeeded before, or the cache is closed.
        """
        if self._was_open_called or self._is_closed:
            raise UsageError("a cache can be opened only once")
        if self._mirror is None:
            await self._load()
        self._was_open_called = True
        return self

    async def refresh(self) -> None:
        """Wait until the cache reflects every write that completed before this call."""
        await drive(self._current().contents.refresh(), self._clerk.call)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _current(self) -> BaseMirror:
        mirror = self._mirror
        if self._is_closed:
            raise ClerkClosed("the cache is closed")
        if mirror is None:
            # async-only: begin
            raise UsageError(
                "the cache is not open; use it in an `async with` block or call open()"
            )
            # async-only: end
            # sync-only: return _require_running(self._load())
        if mirror.is_outdated:
            # async-only: begin
            raise UsageError(
                "this cache belongs to the parent process or to another cluster; open a new one"
            )
            # async-only: end
            # sync-only: return _require_running(self._adopt(mirror.successor()))
        return _require_running(mirror)

    async def _load(self) -> BaseMirror:
        return self._adopt(await _Mirror(self._clerk, self._prefix).start())


def _require_running(mirror: BaseMirror) -> BaseMirror:
    if mirror.stop_reason:
        raise ClerkClosed(mirror.stop_reason)
    refusal = mirror.refusal
    if refusal is not None:
        raise copy_error(refusal)
    return mirror
