"""The contents of a cache, and how they are read.

In a sharded space, each part of its range has a revision of its own.
"""

import threading
import weakref
from bisect import bisect_right
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from contextlib import suppress
from operator import itemgetter
from typing import Any, NamedTuple

from ...concurrency.forks import PerProcess, current_process
from ...kv.clerk.op import Text
from ...kv.clerk.op.pagination import Paginator
from ...kv.clerk.op.requests import read_changes
from ...kv.clerk.op.results import Event, ScopedWatchResponse
from ...kv.clerk.op.values import Codec, decode_value, key_range, to_bytes
from ...kv.clerk.txn_buffer import RequestProcedure
from ...kv.clerk.watch import Position
from ...kv.commands.scan import PINNED, Scan
from ...kv.commands.watch import NOW, Changes
from ..base import AnyLink
from ..errors import Compacted, KvorumError
from ..hints import ProcessLocal
from ..watch import BaseWatch

LOAD_ATTEMPTS = 10
"""How often a load starts over because the revision that it reads has been compacted."""

_START = itemgetter(0)

# It guards each cache's choice of a mirror. It is reentrant, because a signal handler may use one.
_mirror_lock = PerProcess(threading.RLock)


class CacheSnapshot(NamedTuple):
    """The cached keys. It is never modified, so readers need no lock.

    A refresh runs concurrently with the watch, so each update skips what is already known.
    """

    positions: list[Position]  # they cover the cache's range, in order
    values: dict[bytes, bytes]

    @property
    def revision(self) -> int:
        """The revision of all keys, or 0 if they have no common one."""
        (_, _, revision), *others = self.positions
        return 0 if others else revision

    def with_events(self, positions: list[Position], events: list[Event]) -> CacheSnapshot:
        """Apply the changes that lead up to `positions`."""
        values = dict(self.values) if events else self.values
        for event in events:
            if event.revision <= _revision_of(event.key, self.positions):
                continue
            if event.value is None:
                values.pop(event.key, None)
            else:
                values[event.key] = event.value
        return CacheSnapshot(self._advanced(positions), values)

    def with_scan(self, positions: list[Position], scanned: dict[bytes, bytes]) -> CacheSnapshot:
        """Replace the keys with those that were read at `positions`."""

        def is_newer(key: bytes) -> bool:
            return _revision_of(key, positions) > _revision_of(key, self.positions)

        values = {key: value for key, value in self.values.items() if not is_newer(key)}
        values |= {key: value for key, value in scanned.items() if is_newer(key)}
        return CacheSnapshot(self._advanced(positions), values)

    def _advanced(self, positions: list[Position]) -> list[Position]:
        """Give each key the later of its two revisions, and join the neighbors that then agree."""
        _, last, _ = self.positions[-1]
        bounds = {start for start, _, _ in self.positions + positions}
        starts = sorted(bounds | {end for _, end, _ in positions if end != last})
        advanced: list[Position] = []
        for start, end in zip(starts, [*starts[1:], last], strict=True):
            revision = max(_revision_of(start, self.positions), _revision_of(start, positions))
            if advanced:
                previous_start, _, previous_revision = advanced[-1]
                if previous_revision == revision:
                    advanced[-1] = previous_start, end, revision
                    continue
            advanced.append((start, end, revision))
        return advanced


class Contents:
    """Holds the latest snapshot of a prefix, and produces the reads that load and refresh it."""

    def __init__(self, prefix: Text, inherited: CacheSnapshot | None = None) -> None:
        self._empty = CacheSnapshot([(*key_range(prefix), 0)], {})
        self.snapshot = inherited or self._empty
        self._prefix = prefix
        self._publishing = threading.RLock()  # a signal handler may refresh during a refresh

    def refresh(self) -> RequestProcedure[None]:
        behind = list(self.snapshot.positions)
        try:
            while behind:
                behind += yield from self._catch_up(*behind.pop())
        except Compacted:
            yield from self.load()

    def _catch_up(self, start: bytes, end: bytes, after: int) -> RequestProcedure[list[Position]]:
        """Apply a range's changes so far. If it spans regions, return its parts instead."""
        latest = NOW
        while after < latest:
            request = read_changes(start, end, NOW if latest == NOW else after)
            assert isinstance(request.command, Changes)
            pinned = request.command._replace(options=PINNED)
            response = yield request._replace(command=pinned)
            if isinstance(response, ScopedWatchResponse) and response.scope != (start, end):
                _, middle = response.scope
                return [(start, middle, after), (middle, end, after)]
            if latest == NOW:
                latest = response.revision
            else:
                after = response.revision
                self.publish([(start, end, after)], response.events)
        return []

    def load(self, timeout: float | None = None) -> RequestProcedure[None]:
        for _ in range(LOAD_ATTEMPTS - 1):
            with suppress(Compacted):
                return (yield from self._load_once(timeout))
        return (yield from self._load_once(timeout))

    def _load_once(self, timeout: float | None) -> RequestProcedure[None]:
        paginator = Paginator(self._prefix, timeout=timeout)
        before = self.snapshot
        _, end = key_range(self._prefix)
        values = dict[bytes, bytes]()
        revisions: dict[bytes, int] = {}  # by the start of each page
        while request := paginator.next():
            assert isinstance(request.command, Scan)
            page = yield request
            revisions[request.command.start] = page.revision
            values.update((item.key, item.value) for item in paginator.take(page))
        starts = list(revisions)
        ends = [*starts[1:], end]
        positions = list(zip(starts, ends, revisions.values(), strict=True))

        def with_scan(current: CacheSnapshot) -> CacheSnapshot:
            # The scan is newer than `before`, even if a restore has lowered the space's revision.
            known = self._empty if current is before else current
            return known.with_scan(positions, values)

        self._update(with_scan)

    def publish(self, positions: list[Position], events: list[Event]) -> None:
        self._update(lambda current: current.with_events(positions, events))

    def _update(self, change: Callable[[CacheSnapshot], CacheSnapshot]) -> None:
        with self._publishing:
            while True:
                current = self.snapshot
                changed = change(current)
                if self.snapshot is current:  # otherwise a signal handler has published meanwhile
                    self.snapshot = changed
                    return


class BaseMirror:
    """The state of a snapshot that is kept up to date, in one process and from one cluster.

    Attributes:
        stop_reason: Why the mirror has ended for good, or "" while it runs.
        refusal: The error with which the cluster refuses it, until it has reloaded its keys.
    """

    def __init__(self, link: AnyLink, prefix: Text, inherited: CacheSnapshot | None) -> None:
        self.contents = Contents(prefix, inherited)
        self.stop_reason = ""
        self.refusal: KvorumError | None = None
        self._prefix = prefix
        self._watch: BaseWatch | None = None
        self._finalizer: weakref.finalize[[], object] | None = None
        self._process = current_process()
        self._link = link
        self._generation = link.generation

    @property
    def is_outdated(self) -> bool:
        """Whether the process has forked, or the clerk has been redirected."""
        return not self._process.is_current or self.is_redirected

    @property
    def is_redirected(self) -> bool:
        """Whether a pytest fixture has pointed the clerk at another cluster."""
        return self._generation != self._link.generation

    def stop(self) -> None:
        self.stop_reason = self.stop_reason or "the cache is closed"
        if self._watch is not None and self._process.is_current:
            self._watch.close()
        if self._finalizer is not None:
            self._finalizer.detach()

    def stop_when_dropped(self, cache: object) -> None:
        """Stop once nothing refers to `cache`."""
        self._finalizer = weakref.finalize(cache, self._stop_from_finalizer)
        self._finalizer.atexit = False  # the application's exit handlers may still read the cache

    def _stop_from_finalizer(self) -> None:
        """Like `stop`, but safe in any thread, whichever locks it holds."""
        self.stop_reason = self.stop_reason or "the cache is closed"
        if self._watch is not None and self._process.is_current:
            self._watch._close_from_finalizer()  # noqa: SLF001 - not for applications


class BaseCache[V = bytes](ProcessLocal, Mapping[Any, V]):
    """The mapping interface of `Cache` and `AsyncCache`."""

    def __init__(self, codec: Codec[V], prefix: Text) -> None:
        self._codec = codec
        self._prefix = prefix
        self._mirror: BaseMirror | None = None
        self._is_closed = False

    @property
    def revision(self) -> int:
        """The cache reflects every change up to this revision, and none after it.

        It is 0 if the keys are in several regions, which are at different revisions.
        """
        return self._current().contents.snapshot.revision

    def close(self) -> None:
        """Stop following changes. The clerk stays open."""
        with _mirror_lock.get():
            self._is_closed = True
            mirror = self._mirror
        if mirror is not None:
            mirror.stop()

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

    def __repr__(self) -> str:
        mirror = self._mirror
        contents = mirror.contents if mirror else Contents(self._prefix)
        revision = contents.snapshot.revision
        values = contents.snapshot.values
        state = " closed" if self._is_closed or (mirror and mirror.stop_reason) else ""
        name = type(self).__name__
        return f"<{name} {self._prefix!r} keys={len(values)} revision={revision}{state}>"

    def _decode_all(self) -> dict[bytes, V]:
        values = self._current().contents.snapshot.values
        return {key: decode_value(self._codec, key, value) for key, value in values.items()}

    def _adopt(self, started: BaseMirror) -> BaseMirror:
        """Use a new mirror, unless another thread was faster. Return the one that is in use.

        Each thread loads its own, so that none waits for another's timeout during an outage.
        """
        started.stop_when_dropped(self)
        with _mirror_lock.get():
            if self._mirror is None or self._mirror.is_outdated:
                self._mirror = started
            mirror = self._mirror
            was_closed_meanwhile = self._is_closed
        if mirror is not started or was_closed_meanwhile:
            started.stop()
        return mirror

    def _current(self) -> BaseMirror:
        """Return the mirror, or raise the reason why it cannot be read."""
        raise NotImplementedError


def _revision_of(key: bytes, positions: list[Position]) -> int:
    start, end, revision = positions[bisect_right(positions, key, key=_START) - 1]
    return revision if start <= key and (not end or key < end) else 0
