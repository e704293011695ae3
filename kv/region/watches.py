"""The server side of watches, which are long polls: reads that wait until their range changes.

After each response, the client polls again from the revision it has reached. A node therefore never
buffers events for a slow client, and a client that switches to another node misses none. To save
round trips, a client can let the node repeat its poll a few times (decision 0060).
"""

from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain, islice, takewhile
from typing import TypeVar

from ...messages.access import USERS
from ...messages.client import ReadRequest, WatchedRange
from ...messages.codec import CodecError
from ...messages.history import KeyRange, position_of
from ...messages.meta import Space
from ..commands import OPCODES, decode
from ..commands.scan import PINNED
from ..commands.watch import ESTABLISHED, Changes
from ..state.machine import StateMachine
from ..state.system import Revisions

T = TypeVar("T")

WATCHES_MAX = 65_536
"""The most polls that may wait in one region. Further ones are refused as OVERLOADED."""

WATCHES_PER_CLIENT_MAX = 8_192

POLL_MS_MAX = 60_000
"""A poll is answered after this long even without events, because its client may be gone."""

REPEAT_MS = 2_000
"""A poll is repeated only this long after it has arrived, so a quiet watch uses plain polls."""

UPDATES_MAX, UPDATES_PER_CLIENT = 32, 256
"""A poll gets at most UPDATES_MAX responses, and at most its share of UPDATES_PER_CLIENT.

This limits what a client that has stopped reading leaves in the socket's queue.
"""

UPDATE_BYTES_MAX = 16_384
"""A poll is not repeated after a result of this size."""

WATCHES_PER_TURN = 1_000
"""The most watch requests run in one event loop iteration, so that others are not starved."""

PREFIX_LOOKUPS_PER_RANGE = 5
"""Checking one watched range costs about as much as looking up this many prefixes of a key."""

SAMPLED_MAX, RANGES_MAX = 10_000, 100
"""`top_ranges` examines at most SAMPLED_MAX watches and returns at most RANGES_MAX ranges."""


@dataclass(slots=True, eq=False)
class WaitingWatch:
    """One long-poll request of a watch."""

    client: bytes
    request_id: int
    command: Changes  # its `after` advances past revisions that did not touch the range
    deadline_ms: int
    requested_after: int  # the revision that the client would resume from
    stem: bytes  # a prefix of every key in its range
    account: bytes  # whose share of the node it uses
    user: bytes | None = None  # whose quota it counts against
    repeats: int = 0  # how often it has been kept open after a response
    has_found_space: bool = False  # it has been suspended, so a space of that name existed
    is_confirmed: bool = False  # the node has applied a read index that it requested for this poll

    @property
    def space(self) -> bytes:
        """The name of the watched keyspace."""
        return self.command.space or b""

    @property
    def may_predate_space(self) -> bool:
        """Whether its revision may have come from an earlier space with the same name."""
        is_resumed = self.command.options & (ESTABLISHED | PINNED)
        return bool(is_resumed) and self.space not in (b"", USERS)


OrderedSet = dict[WaitingWatch, None]
"""A set that iterates in insertion order, which keeps simulations deterministic.

The order of a built-in `set` would depend on memory addresses.
"""

OrderedQueue = OrderedDict[WaitingWatch, None]
"""An ordered set from which the oldest element can be removed in constant time."""


class Watches:
    """The long-poll requests of a region's watches.

    A poll is due, suspended or confirming. A due poll is queued to be checked for new events. A
    suspended poll found no events, and waits for a watched key to change. A confirming poll did not
    find its space or revision, and waits for a read index. Due polls are served round-robin by user
    or connection, so a client with thousands of watches does not delay others.
    """

    def __init__(self) -> None:
        self._by_request = OrderedDict[tuple[bytes, int], WaitingWatch]()  # in deadline order
        self._due: OrderedDict[bytes, OrderedQueue] = OrderedDict()  # by account
        self._suspended: OrderedQueue = OrderedDict()  # oldest first
        self._confirming: dict[WaitingWatch, ReadRequest] = {}  # with their placeholders
        self._indexes: dict[bytes, RangeIndex] = {}  # of the suspended polls, by space
        self._count_by_client = Counter[bytes]()
        self._count_by_user = Counter[bytes | None]()

    def __len__(self) -> int:
        return len(self._by_request)

    @property
    def has_due(self) -> bool:
        """Whether any long poll is queued to be checked for new events."""
        return bool(self._due)

    @property
    def only_due_account(self) -> bytes | None:
        """The user or connection that owns all the long polls that are ready to run.

        The value is None if no poll is ready, or if the ready polls have several owners.
        """
        return next(iter(self._due)) if len(self._due) == 1 else None

    def has_capacity(self, client: bytes) -> bool:
        """Return whether this client may add another long poll."""
        return len(self) < WATCHES_MAX and self._count_by_client[client] < WATCHES_PER_CLIENT_MAX

    def count_of(self, user: bytes | None) -> int:
        """Return the number of a user's pending long polls."""
        return self._count_by_user[user]

    def add(
        self, client: bytes, request: ReadRequest, now_ms: int, account: bytes, user: bytes | None
    ) -> None:
        """Add a long poll, replacing the client's earlier one with the same ID.

        Raises:
            CodecError: The request does not consist of exactly one `Changes` command.
        """
        if len(request.operations) != 1 or request.operations[0][0] != OPCODES[Changes]:
            raise CodecError("a watch request must contain exactly one operation, of type Changes")
        command = decode(request.operations[0])
        assert isinstance(command, Changes)
        self.cancel(client, request.request_id)
        deadline_ms, stem = now_ms + POLL_MS_MAX, _stem(command.start, command.end)
        watch = WaitingWatch(
            client, request.request_id, command, deadline_ms, command.after, stem, account, user
        )
        self._by_request[client, request.request_id] = watch
        self._add_due(watch)
        self._count_by_client[client] += 1
        self._count_by_user[user] += 1

    def cancel(self, client: bytes, request_id: int) -> None:
        """Remove a watch's long-poll request without responding, if it is still pending."""
        if watch := self._by_request.get((client, request_id)):
            self.remove(watch)

    def remove(self, watch: WaitingWatch) -> None:
        """Remove a watch's long-poll request."""
        del self._by_request[watch.client, watch.request_id]
        if watch in self._due.get(watch.account, ()):
            _discard(self._due, watch.account, watch)
        if watch in self._suspended:
            del self._suspended[watch]
            self._unindex(watch)
        self._confirming.pop(watch, None)
        self._count_by_user[watch.user] -= 1
        self._count_by_client[watch.client] -= 1
        if not self._count_by_client[watch.client]:
            del self._count_by_client[watch.client]

    def pop_due(self, skipped: bytes | None = None) -> WaitingWatch | None:
        """Dequeue the next watch request (a long poll) to check for new events, or return None.

        The requests of `skipped`, a user or connection that is being throttled, stay queued. The
        caller must pass the returned request to `suspend`, `start_confirming`, `repeat` or
        `remove`.
        """
        for account, watches in self._due.items():
            if account != skipped:
                watch, _ = watches.popitem(last=False)
                if watches:
                    self._due.move_to_end(account)
                else:
                    del self._due[account]
                return watch
        return None

    def suspend(self, watch: WaitingWatch, revision: int) -> None:
        """Suspend a long poll that found no events, until a key that it watches changes.

        `revision` is the store's current revision.
        """
        self._suspended[watch], watch.has_found_space = None, True
        if (space := watch.space) not in self._indexes:
            self._indexes[space] = RangeIndex(revision)
        self._indexes[space].add(watch)

    def start_confirming(self, watch: WaitingWatch, placeholder: ReadRequest) -> None:
        """Set a long poll aside while `placeholder` waits for a read index on its behalf."""
        self._confirming[watch] = placeholder

    def confirming(self, client: bytes, placeholder: ReadRequest) -> WaitingWatch | None:
        """Return the long poll of a placeholder, or None if it has been removed or replaced."""
        watch = self._by_request.get((client, placeholder.request_id))
        return watch if watch and self._confirming.get(watch) is placeholder else None

    def confirm(self, watch: WaitingWatch) -> None:
        """Queue a long poll again, because its read index has been applied."""
        del self._confirming[watch]
        watch.is_confirmed = True
        self._add_due(watch)

    def overdue(self, now_ms: int) -> list[WaitingWatch]:
        """Return the long polls that are still confirming after their deadline."""
        return [watch for watch in self._expired(now_ms) if watch in self._confirming]

    def may_repeat(self, watch: WaitingWatch, now_ms: int) -> bool:
        """Return whether a watch's long-poll request may stay open after its next response.

        The client then receives further events without sending a new request. The number of
        responses to one request and the request's age are limited.
        """
        if not watch.command.options & ESTABLISHED or watch.command.offset:
            return False
        share = UPDATES_PER_CLIENT // self._count_by_client[watch.client]
        arrived_ms = watch.deadline_ms - POLL_MS_MAX
        return watch.repeats + 1 < min(UPDATES_MAX, share) and now_ms - arrived_ms < REPEAT_MS

    def repeat(self, watch: WaitingWatch, after: int, revision: int) -> None:
        """Keep a long poll open after a response, so that the client need not send it again.

        The poll continues with the events after revision `after`. `revision` is the store's current
        revision.
        """
        watch.command, watch.requested_after = _starting_after(watch.command, after), after
        watch.repeats += 1
        if after == revision:
            self.suspend(watch, revision)
        else:
            self._add_due(watch)

    def wake(self, machine: StateMachine, now_ms: int) -> None:
        """Wake the suspended long polls that may now need a response.

        A poll wakes when a key that it watches was written or deleted, when the poll times out, or
        when its start revision was compacted. `pop_due` then returns the poll.
        """
        for name, index in list(self._indexes.items()) if self._indexes else ():
            self._wake_space(index, machine.catalog.spaces.get(name), machine)
        self._resume([watch for watch in self._expired(now_ms) if watch in self._suspended])
        while self._suspended:
            watch = next(iter(self._suspended))
            is_compacted = watch.requested_after < machine.compacted and watch.space != USERS
            if not is_compacted:
                break
            # After a compaction, respond now so that the client has a revision it can resume from.
            watch.deadline_ms = min(watch.deadline_ms, now_ms)
            self._resume([watch])

    def oldest(self, count: int) -> list[WaitingWatch]:
        """Return up to `count` pending watch requests (long polls), without removing them.

        Those that are due to be checked for new events are listed first.
        """
        return list(islice(chain(*self._due.values(), self._confirming, self._suspended), count))

    def top_ranges(self) -> tuple[WatchedRange, ...]:
        """Return the most watched ranges, based on a sample if there are very many watches."""
        sample = islice(self._by_request.values(), SAMPLED_MAX)
        counts = Counter([(each.space, each.command.start, each.command.end) for each in sample])
        return tuple([WatchedRange(*key, count) for key, count in counts.most_common(RANGES_MAX)])

    def _expired(self, now_ms: int) -> Iterator[WaitingWatch]:
        return takewhile(lambda watch: watch.deadline_ms <= now_ms, self._by_request.values())

    def _wake_space(self, index: "RangeIndex", space: Space | None, machine: StateMachine) -> None:
        """Wake the idle watches on `space` for which a watched key has changed.

        `index` holds those watches. All of them are woken if the changed keys cannot be determined
        quickly.
        """
        if space is None or space.create_revision > index.revision or machine.is_sealed:
            self._resume(list(index.all()))  # the keys have been dropped, or have moved elsewhere
            return
        revision = machine.last_revision(Revisions.of(space))
        if revision != index.revision:
            keys = machine.keyspaces[space.database].changed_keys(
                position_of(index.revision + 1, 0)
            )
            self._resume(list(index.all() if keys is None else index.matching(keys)))
            index.revision = revision

    def _resume(self, watches: list[WaitingWatch]) -> None:
        for watch in watches:
            # Skip the revisions already examined: they have no events, and may be compacted by now.
            examined = self._indexes[watch.space].revision
            if watch.command.after < examined and not watch.command.offset:
                watch.command = _starting_after(watch.command, examined)
            del self._suspended[watch]
            self._unindex(watch)
            self._add_due(watch)

    def _add_due(self, watch: WaitingWatch) -> None:
        if watch.account not in self._due:
            self._due[watch.account] = OrderedDict()
        self._due[watch.account][watch] = None

    def _unindex(self, watch: WaitingWatch) -> None:
        index = self._indexes[watch.space]
        index.remove(watch)
        if index.is_empty:
            del self._indexes[watch.space]


class RangeIndex:
    """Finds the watch requests whose key ranges contain any of a set of changed keys.

    Ranges are indexed by their *stem*, the common prefix of their start and end. Every key in a
    range starts with its stem, so a changed key need not be compared with all ranges.

    Attributes:
        revision: The last revision whose changed keys have been matched against these watches.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self._by_stem: dict[bytes, dict[KeyRange, OrderedSet]] = {}
        self._stem_lengths = Counter[int]()

    @property
    def is_empty(self) -> bool:
        return not self._by_stem

    def add(self, watch: WaitingWatch) -> None:
        if watch.stem not in self._by_stem:
            self._by_stem[watch.stem] = {}
            self._stem_lengths[len(watch.stem)] += 1
        self._by_stem[watch.stem].setdefault(watch.command[:2], {})[watch] = None

    def remove(self, watch: WaitingWatch) -> None:
        ranges = self._by_stem[watch.stem]
        _discard(ranges, watch.command[:2], watch)
        if not ranges:
            del self._by_stem[watch.stem]
            self._stem_lengths[length := len(watch.stem)] -= 1
            if not self._stem_lengths[length]:
                del self._stem_lengths[length]

    def matching(self, keys: Iterable[bytes]) -> Iterator[WaitingWatch]:
        """Yield each watch request whose range contains at least one of the keys."""
        changed = sorted(set(keys))
        stems: Iterable[bytes] = self._by_stem
        if len(changed) * len(self._stem_lengths) < PREFIX_LOOKUPS_PER_RANGE * len(self._by_stem):
            prefixes = {key[:length] for length in self._stem_lengths for key in changed}
            stems = sorted(prefixes & self._by_stem.keys())
        for stem in stems:
            for (start, end), watches in self._by_stem[stem].items():
                index = bisect_left(changed, start)
                if index < len(changed) and (not end or changed[index] < end):
                    yield from watches

    def all(self) -> Iterator[WaitingWatch]:
        return chain(*(each for ranges in self._by_stem.values() for each in ranges.values()))


def _starting_after(command: Changes, after: int) -> Changes:
    return tuple.__new__(Changes, (*command[:2], after, *command[3:]))  # `_replace` is slower


def _stem(start: bytes, end: bytes) -> bytes:
    """Return the longest common prefix of `start` and `end`.

    Every key in `[start, end)` has this prefix.
    """
    length = min(len(start), len(end))
    difference = int.from_bytes(start[:length]) ^ int.from_bytes(end[:length])
    return start[: length - (difference.bit_length() + 7) // 8]


def _discard(
    groups: dict[T, OrderedSet] | dict[T, OrderedQueue], key: T, watch: WaitingWatch
) -> None:
    del groups[key][watch]
    if not groups[key]:
        del groups[key]
