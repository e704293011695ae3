"""The server side of watches, which are streams with credit.

The server keeps only a position and a credit for each watch, and reads its events from the history.
It therefore buffers nothing for a slow client, and a client that reopens a watch on another node
misses nothing.
"""

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import islice

from ...messages.access import OPERATOR, READ, USERS
from ...messages.client import (
    WATCHES_PER_CLIENT_MAX,
    CheckWatches,
    ContinueWatch,
    OpenWatch,
    WatchedRange,
    WatchUpdate,
)
from ...messages.errors import ErrorCode
from ...messages.history import KeyRange, position_of
from ...messages.peer import SYSTEM_REGION
from ..commands import decode, encode
from ..commands.command import Rejected
from ..commands.scan import PINNED
from ..commands.watch import ESTABLISHED, Changes
from ..shares import watch_bytes
from ..state.txn import LAG_REVISIONS_MAX, ReadView
from .host import Host
from .range_index import RangeIndex
from .replica import Replica
from .scheduler import Job, Lane, Scheduler
from .watch_pages import EMPTY_PAGE, EventPage, MessageBuilder, PageReader

LISTED_PER_MS = 20
"""A connection's `CheckWatches` are answered at no more than this rate of watches."""

SILENCE_MS_MAX = 30_000
"""A connection's watches are dropped after this long without `OpenWatch` or `CheckWatches`."""

LEADERLESS_MS_MAX = 1_000
"""After this long without a known leader, a node redirects its watch clients to other nodes.

The node may be partitioned from the cluster, in which case its watches would get no events.
"""

UPDATE_BYTES = 32
"""The approximate size of an update without its events."""

SAMPLED_MAX, RANGES_MAX = 10_000, 100
"""`top_ranges` examines at most SAMPLED_MAX watches and returns at most RANGES_MAX ranges."""


class WatchState(Enum):
    """What a watch is waiting for."""

    OPENING = auto()  # its first turn in the scheduler
    QUEUED = auto()  # a later turn
    IDLE = auto()  # a change to its range
    BLOCKED = auto()  # credit
    CLOSED = auto()


@dataclass(slots=True, eq=False)
class ServedWatch:
    """One open watch."""

    client: bytes
    id: int
    user: bytes | None  # whose quota it counts against
    account: bytes
    size: int  # what that account is charged
    space: bytes
    command: Changes  # the range and options that it was opened with
    credit: int
    position: tuple[int, int]  # the revision and offset up to which it has no unsent events
    sent: tuple[int, int]  # the position that the client knows of
    report_revision: int = 0  # if set, the client gets an update there even without events
    state: WatchState = WatchState.OPENING

    @property
    def trigger(self) -> KeyRange:
        """The range whose changes wake it. The empty key stands for every revision."""
        return (b"", b"") if self.report_revision else (self.command.start, self.command.end)


@dataclass(slots=True)
class Watcher:
    """The watches of one client."""

    account: bytes
    checked_ms: int
    next_list_ms: int = 0
    check_id: int = 0  # of the `CheckWatches` that waits for its turn
    watches: dict[int, ServedWatch] = field(default_factory=dict)


@dataclass(slots=True)
class IdleWatches:
    """The watches of one space that have no unsent events up to `revision`."""

    revision: int
    index: RangeIndex[ServedWatch] = field(default_factory=RangeIndex)


class Watches:
    """The watches of one region.

    Call `wake` between a change of the state and the scheduler's turn, and `send` after that turn.
    """

    def __init__(self, replica: Replica, host: Host, scheduler: Scheduler) -> None:
        self.count = 0
        self.connections: dict[bytes, Watcher] = {}  # least recently checked first
        self._replica = replica
        self._host = host
        self._scheduler = scheduler
        self._count_by_user = Counter[bytes | None]()
        self._idle: dict[bytes, IdleWatches] = {}  # by space
        self._users_revision = host.system.machine.users_revision  # as of the last `wake`
        self._compacted = 0  # likewise
        self._leaderless_since_ms: int | None = None
        # These last for one turn.
        self._reader: PageReader | None = None
        self._views: dict[bytes, ReadView | None] = {}  # by connection
        self._messages: dict[bytes, list[MessageBuilder]] = {}

    def open(self, client: bytes, request: OpenWatch) -> None:
        """Open a watch from a validated request, replacing any with the same ID."""
        command = decode(request.operations[0])
        assert isinstance(command, Changes)
        self.close(client, request.request_id)
        connection, user = self._keep_alive(client), self._host.user_of(client)
        space, start = command.space or b"", (command.after, command.offset)
        account = connection.account
        size = watch_bytes(command.start, command.end)
        watch = ServedWatch(
            client,
            request.request_id,
            user,
            account,
            size,
            space,
            command,
            request.credit,
            start,
            start,
        )
        if command.offset:  # the client holds back the first part of that revision
            watch.report_revision = command.after + 1
        has_room = self._host.watch_budget.allows(account, size)
        self._host.watch_budget.add(account, size)
        connection.watches[watch.id] = watch
        self.count += 1
        self._count_by_user[user] += 1
        quota = self._host.limits.watches_per_user
        if user != OPERATOR and 0 < quota < self._count_by_user[user]:
            self._end(watch, ErrorCode.WATCH_QUOTA_EXCEEDED, quota)
        elif not has_room or len(connection.watches) > WATCHES_PER_CLIENT_MAX:
            self._end(watch, ErrorCode.SHARE_EXCEEDED)
        elif not self._host.job_budget.allows((Lane.WATCH, account), size):
            self._end(watch, ErrorCode.OVERLOADED)  # closed watches keep their place in the queue
        elif self._is_in_named_space(watch) or self._is_far_ahead(watch):
            # A lagging node may lack the space, still have an older one of the same name, or not
            # know that the region has merged with one whose revisions are much higher.
            self._scheduler.add_linearizable(self._job(watch))
        else:
            self._scheduler.add(self._job(watch))

    def resume(self, client: bytes, request: ContinueWatch) -> None:
        """Give a watch more credit, or a revision to report."""
        if watch := self._find(client, request.request_id):
            watch.credit += request.credit
            self._queue(watch)
            watch.report_revision = request.report_revision or watch.report_revision

    def close(self, client: bytes, watch_id: int) -> None:
        """Remove a watch if it is open, without telling its client."""
        if watch := self._find(client, watch_id):
            if watch.state is WatchState.IDLE:
                self._idle[watch.space].index.remove(watch.trigger, watch)
            watch.state = WatchState.CLOSED
            del self.connections[client].watches[watch_id]
            self._host.watch_budget.add(watch.account, -watch.size)
            self.count -= 1
            self._count_by_user[watch.user] -= 1

    def check(self, client: bytes, request: CheckWatches) -> None:
        """Keep a connection's watches alive, and queue a job that lists them."""
        if client not in self.connections:  # it may not have logged in, so nothing is kept for it
            if request.request_id:
                self._send(client, MessageBuilder(request.request_id))
            return
        connection = self._keep_alive(client)
        if request.request_id and connection.checked_ms < connection.next_list_ms:
            self._replica.refuse(client, 0, request.request_id, ErrorCode.OVERLOADED)
            return
        if request.request_id and not connection.check_id:
            job = Job(Lane.WATCH, connection.account, client, 0, self._list, connection)
            self._scheduler.add(job)
        connection.check_id = request.request_id or connection.check_id

    def wake(self) -> None:
        """Queue the idle watches that the entries applied since the last turn may affect."""
        machine, system = self._replica.machine, self._host.system
        if self._replica.id != SYSTEM_REGION and not system.may_authorize:
            self.redirect_all()
        affects_all = machine.is_sealed or system.machine.users_revision != self._users_revision
        self._users_revision = system.machine.users_revision
        for name, idle in self._idle.items():
            revision = self._revision_of(name)
            if revision != idle.revision or affects_all:
                for watch in idle.index.all() if affects_all else self._affected(name, idle):
                    self._queue(watch)
                idle.revision = revision
        if machine.compacted != self._compacted:
            self._compacted = machine.compacted
            for watch in self._all():  # each client needs a position at which it can reopen
                if watch.sent < (machine.compacted, 0) and watch.space != USERS:
                    self._queue(watch)
                    watch.report_revision = watch.report_revision or machine.compacted

    def send(self) -> None:
        """Send one message to each connection that has updates, or several if they are large."""
        self._reader, self._views = None, {}
        unsent, self._messages = self._messages, {}
        for client, messages in unsent.items():
            for message in messages:
                self._send(client, message)

    def expire(self, now_ms: int) -> None:
        """Drop the watches of silent clients, and all watches if there has long been no leader."""
        replica = self._replica
        is_current = replica.is_leader or replica.leader_endpoint or replica.machine.is_sealed
        if is_current or not self.count:
            self._leaderless_since_ms = None
        elif self._leaderless_since_ms is None:
            self._leaderless_since_ms = now_ms
        elif now_ms - self._leaderless_since_ms >= LEADERLESS_MS_MAX:
            self._leaderless_since_ms = None
            self.redirect_all()
        while self.connections:
            client, connection = next(iter(self.connections.items()))
            if now_ms - connection.checked_ms < SILENCE_MS_MAX:
                break
            for watch_id in list(connection.watches):
                self.close(client, watch_id)
            del self.connections[client]
        self._idle = {name: idle for name, idle in self._idle.items() if idle.index}

    def redirect_all(self) -> None:
        """End all watches, so that their clients reopen them on another node."""
        for watch in self._all():
            self._end(watch, ErrorCode.NOT_LEADER)
        self.send()

    def top_ranges(self) -> tuple[WatchedRange, ...]:
        """Return the most watched ranges, based on a sample if there are very many watches."""
        sample = islice(self._all(), SAMPLED_MAX)
        counts = Counter([(each.space, each.command.start, each.command.end) for each in sample])
        return tuple([WatchedRange(*key, count) for key, count in counts.most_common(RANGES_MAX)])

    def _all(self) -> list[ServedWatch]:
        return [watch for each in self.connections.values() for watch in each.watches.values()]

    def _find(self, client: bytes, watch_id: int) -> ServedWatch | None:
        connection = self.connections.get(client)
        return connection.watches.get(watch_id) if connection else None

    def _keep_alive(self, client: bytes) -> Watcher:
        account, now_ms = self._host.account_of(client), self._host.timers.now_ms
        connection = self.connections.pop(client, None) or Watcher(account, now_ms)
        connection.account = account  # the client may have logged in since
        connection.checked_ms = now_ms
        self.connections[client] = connection
        return connection

    def _is_in_named_space(self, watch: ServedWatch) -> bool:
        return bool(watch.space) and self._replica.id == SYSTEM_REGION

    def _is_far_ahead(self, watch: ServedWatch) -> bool:
        machine = self._replica.machine
        is_serving = machine.shard is not None and not machine.is_sealed
        return is_serving and watch.command.after > machine.revision + LAG_REVISIONS_MAX

    def _revision_of(self, space: bytes) -> int:
        machine = self._replica.machine
        return machine.users_revision if space == USERS else machine.revision

    def _affected(self, name: bytes, idle: IdleWatches) -> list[ServedWatch]:
        machine = self._replica.machine
        space = machine.catalog.spaces.get(name)
        if space is None or not machine.has_events(space, idle.revision):
            return idle.index.all()
        keys = machine.keyspaces[space.database].changed_keys(position_of(idle.revision + 1, 0))
        return idle.index.all() if keys is None else idle.index.matching([b"", *keys])

    def _job(self, watch: ServedWatch) -> Job:
        return Job(
            Lane.WATCH, watch.account, watch.client, watch.id, self._serve, watch, watch.size
        )

    def _queue(self, watch: ServedWatch) -> None:
        if watch.state is WatchState.IDLE:
            idle = self._idle[watch.space]
            idle.index.remove(watch.trigger, watch)
            watch.position = max(watch.position, (idle.revision, 0))
        elif watch.state is not WatchState.BLOCKED:
            return
        watch.state = WatchState.QUEUED
        self._scheduler.add(self._job(watch))

    def _serve(self, _client: bytes, watch: ServedWatch) -> int:
        """Send a watch its next page, decide what it waits for next, and return the work done."""
        if watch.state is WatchState.CLOSED:
            return 0
        machine = self._replica.machine
        reader = self._reader = self._reader or PageReader(ReadView(machine, None, 0))
        reader.view.reset_steps()
        try:
            page = self._read(watch, reader)
        except Rejected as rejected:
            user = self._host.user_of(watch.client)
            self._host.audit.on_rejected(watch.client, user, encode(watch.command), rejected.code)
            self._end(watch, rejected.code, rejected.limit)
            return reader.view.steps
        steps, revision = reader.view.steps, self._revision_of(watch.space)
        if page.changes and watch.credit <= 0:
            watch.state = WatchState.BLOCKED
            return steps
        watch.position = page.revision, page.offset
        if is_reported := 0 < watch.report_revision <= page.revision:
            watch.report_revision = 0
        _, sent_offset = watch.sent
        if page.changes or is_reported or (sent_offset and not page.offset):
            steps += self._update(watch, page)
        if page.revision < revision or machine.is_sealed:
            watch.state = WatchState.QUEUED
            self._scheduler.add(self._job(watch))
        else:
            watch.state = WatchState.IDLE
            if watch.space not in self._idle:
                self._idle[watch.space] = IdleWatches(revision)
            self._idle[watch.space].index.add(watch.trigger, watch)
        return steps

    def _read(self, watch: ServedWatch, reader: PageReader) -> EventPage:
        """Return a watch's next page, or raise Rejected with the error that ends the watch."""
        replica, client, is_new = self._replica, watch.client, watch.state is WatchState.OPENING
        start, end, _, options, _, space = watch.command
        after, offset = watch.position
        command = Changes(start, end, after, options | ESTABLISHED * (not is_new), offset, space)
        if client not in self._views:
            self._views[client] = replica.read_view(self._host.user_of(client))
        if (view := self._views[client]) is None:
            raise Rejected(ErrorCode.UNAUTHENTICATED)
        if replica.machine.shard and (code := replica.machine.read_error(encode(command))):
            raise Rejected(code)
        if view.guard is not None:
            view.guard.check(READ, watch.space, start, end)
        try:
            return reader.read(command)
        except Rejected as rejected:
            if rejected.code != ErrorCode.FUTURE_REVISION:
                raise
            if is_new and options & (ESTABLISHED | PINNED) and self._is_in_named_space(watch):
                # This node is not lagging, so the revision is from a dropped sharded space.
                oldest = replica.machine.oldest_retained(view.catalog.spaces[watch.space])
                raise Rejected(ErrorCode.COMPACTED, oldest + 1) from None
            return EventPage(after, offset, (), 0)

    def _list(self, client: bytes, connection: Watcher) -> int:
        """Answer a connection's `CheckWatches`."""
        if self.connections.get(client) is not connection:
            return 0
        self._messages.setdefault(client, []).append(MessageBuilder(connection.check_id))
        for watch in list(connection.watches.values()):
            if watch.state is WatchState.BLOCKED:
                # Its credit may have been lost, so have it reopened.
                self.close(client, watch.id)
                continue
            if watch.state is WatchState.IDLE:
                watch.position = max(watch.position, (self._idle[watch.space].revision, 0))
            self._update(watch, EMPTY_PAGE)
        connection.check_id = 0
        connection.next_list_ms = (
            self._host.timers.now_ms + len(connection.watches) // LISTED_PER_MS
        )
        return 2 * len(connection.watches)

    def _end(self, watch: ServedWatch, code: int, limit: int = 0) -> None:
        self._update(watch, EMPTY_PAGE, code, limit)
        self.close(watch.client, watch.id)

    def _update(self, watch: ServedWatch, page: EventPage, code: int = 0, limit: int = 0) -> int:
        """Tell the client a watch's position and the events before it. Return the work done."""
        messages = self._messages.setdefault(watch.client, [])
        if not (messages and messages[-1].has_room_for(page)):
            messages.append(MessageBuilder())
        message = messages[-1]
        steps_before, index = message.steps, message.index_of(page)
        message.updates.append(
            WatchUpdate(watch.id, *watch.sent, *watch.position, index, code, limit)
        )
        watch.sent = watch.position
        watch.credit -= page.size
        return message.steps - steps_before

    def _send(self, client: bytes, message: MessageBuilder) -> None:
        budget = self._host.response_budget
        size = message.size + UPDATE_BYTES * len(message.updates)
        if budget.has_capacity(client, size):
            events = message.build(self._replica.id, self._replica.machine.revision)
            self._host.outbox.replies.append((client, budget.reserve(client, events, size)))
            return
        for update in message.updates:
            self.close(client, update.watch)
            self._replica.refuse(client, 0, update.watch, ErrorCode.OVERLOADED)
